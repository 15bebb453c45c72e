//! Keeps the history of what this site and its hosts charge.

use alloc::vec::Vec;

use specs::id::SiteId;
use specs::unit::Timestamp;
use specs::usage::TimeSpan;
use specs::version::ClusterVersion;

use crate::command::{RecordTariff, Reply};
use crate::rules::metering::energy::mean_step;
use crate::rules::metering::tariffs::{own_gpu_watts, price};
use crate::state::State;
use crate::state::metering::{Tariff, TariffStep};

/// Two weeks of a change every five minutes. A record needs only those of its day.
const STEPS_MAX: usize = 4_096;

pub(crate) fn record(state: &mut State, command: &RecordTariff) -> Reply {
    let RecordTariff { host, costs, gpu_watts, at } = command;
    let is_first = state.tariffs.get(host) == Some(&Tariff::unreported());
    let before = state.agreed.tariffs.take(host).unwrap_or_default();
    let mut history = before.history;
    let keeps_past = state.version >= ClusterVersion::BILLING;
    if keeps_past && !state.is_own(host) && before.gpu_watts != *gpu_watts {
        end_watts(&mut history, before.gpu_watts.unwrap_or_else(|| own_gpu_watts(state)), *at);
    }
    let tariff = Tariff::new(costs, *gpu_watts, *at);
    for step in &tariff.history {
        // An earlier leader's clock may have been ahead.
        history.retain(|earlier| earlier.since < *at);
        if history.last().is_none_or(|last| TariffStep { since: *at, ..*last } != *step) {
            history.push(*step);
        }
    }
    if keeps_past {
        merge_oldest(&mut history, gpu_watts.unwrap_or_else(|| own_gpu_watts(state)));
    }
    history.drain(..history.len().saturating_sub(STEPS_MAX));
    state.agreed.tariffs.insert(host.clone(), Tariff { history, ..tariff });
    if is_first {
        price_inherited_loans(state, host);
    }
    Reply::Done
}

/// Precedes a change of this site's estimate of power.
pub(crate) fn change_own_watts(state: &mut State, watts: u32, at: Timestamp) {
    let before = own_gpu_watts(state);
    let Some(host) = state.own().filter(|_| before != watts).cloned() else { return };
    let mut tariff = state.agreed.tariffs.take(&host).unwrap_or_default();
    let history = &mut tariff.history;
    end_watts(history, before, at);
    merge_oldest(history, watts);
    history.drain(..history.len().saturating_sub(STEPS_MAX));
    state.agreed.tariffs.insert(host, tariff);
}

/// Keeps that power for all earlier time.
fn end_watts(history: &mut Vec<TariffStep>, watts: u32, at: Timestamp) {
    let Some(last) = history.last().copied() else { return };
    let since = at.max(last.since);
    history.retain(|step| step.since < since);
    for step in history.iter_mut() {
        step.former_watts.get_or_insert(watts);
    }
    history.push(TariffStep { since, ..last });
}

/// Shortens a full history by joining the oldest two steps within one day. The means of that day
/// stay. If the oldest step were dropped, a later one would apply to its time.
fn merge_oldest(history: &mut Vec<TariffStep>, watts: u32) {
    if history.len() <= STEPS_MAX {
        return;
    }
    let pairs = history.windows(3).map(|it| TimeSpan { start: it[0].since, end: it[2].since });
    let oldest = pairs.enumerate().find(|(_, it)| it.end <= TimeSpan::day_of(it.start).end);
    let Some((index, period)) = oldest else { return };
    let merged = mean_step(history, period, watts);
    history.remove(index);
    history[index] = merged;
}

/// The loans from before the upgrade get the first prices that their host reports.
fn price_inherited_loans(state: &mut State, host: &SiteId) {
    for (key, loan) in
        state.unbilled.clone().iter().filter(|(key, it)| key.host == *host && !it.is_signed)
    {
        let mut loan = loan.clone();
        loan.attempt.price = price(state, host, &loan.attempt.class);
        state.agreed.unbilled.insert(key.clone(), loan);
    }
}

pub(crate) fn record_own(state: &mut State, at: Timestamp) {
    let Some(host) = state.own().filter(|_| state.version >= ClusterVersion::USAGE).cloned() else {
        return;
    };
    let costs = state.signals.as_deref().cloned().unwrap_or_default();
    record(state, &RecordTariff { host, costs, gpu_watts: None, at });
}
