//! Keeps the history of what this site and its hosts charge.

use specs::id::SiteId;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;

use crate::command::{RecordTariff, Reply};
use crate::rules::metering::tariffs::price;
use crate::state::State;
use crate::state::metering::{Tariff, TariffStep};

/// Two weeks of a change every five minutes. A record needs only those of its day.
const STEPS_MAX: usize = 4_096;

pub(crate) fn record(state: &mut State, command: &RecordTariff) -> Reply {
    let RecordTariff { host, costs, gpu_watts, at } = command;
    let is_first = state.tariffs.get(host) == Some(&Tariff::unreported());
    let mut history = state.agreed.tariffs.take(host).unwrap_or_default().history;
    let tariff = Tariff::new(costs, *gpu_watts, *at);
    for step in &tariff.history {
        // An earlier leader's clock may have been ahead.
        history.retain(|earlier| earlier.since < *at);
        if history.last().is_none_or(|last| TariffStep { since: *at, ..*last } != *step) {
            history.push(*step);
        }
    }
    history.drain(..history.len().saturating_sub(STEPS_MAX));
    state.agreed.tariffs.insert(host.clone(), Tariff { history, ..tariff });
    if is_first {
        price_inherited_loans(state, host);
    }
    Reply::Done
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
