//! Applies a host's prices and its figures for energy to consumption.

use alloc::vec::Vec;

use specs::id::{GpuClass, SiteId};
use specs::signals::{CostFigure, PUE_MIN, Price, SiteCosts, Weights, price_of};
use specs::unit::{MicroEuro, Millis, Timestamp};
use specs::usage::{BilledAttempt, Efficiency, EnergyRates, TimeSpan, UsageRecord, scale};
use specs::version::ClusterVersion;

use super::energy::{EnergyDraw, MILLION, RatedEnergy, mean_step};
use crate::state::State;
use crate::state::metering::{MeteredDay, Tariff, TariffStep};

impl Tariff {
    pub(crate) fn new(costs: &SiteCosts, gpu_watts: Option<u32>, since: Timestamp) -> Self {
        let prices = costs.prices.iter().map(|price| Price {
            class: price.class.clone(),
            signal: CostFigure { set_at: Timestamp(0), age: Millis::ZERO, ..price.signal },
        });
        let rates = EnergyRates {
            price: costs.energy.map(|it| it.value),
            carbon: costs.carbon.map(|it| it.value.saturating_mul(1_000)),
            water: costs.water.map(|it| it.value.saturating_mul(1_000)),
        };
        let pue = costs.pue.map_or(PUE_MIN, |it| it.value).saturating_mul(1_000);
        Self {
            prices: prices.collect(),
            gpu_watts,
            history: Vec::from([TariffStep { since, rates, pue, former_watts: None }]),
        }
    }

    /// That of a peer between this site's upgrade and the peer's next report.
    pub(crate) fn unreported() -> Self {
        Self { prices: Vec::new(), gpu_watts: None, history: Vec::new() }
    }

    /// True if it has these figures now.
    pub fn is_current(&self, costs: &SiteCosts, gpu_watts: Option<u32>) -> bool {
        let last = self.history.last();
        let other = Self::new(costs, gpu_watts, last.map_or(Timestamp(0), |step| step.since));
        self.prices == other.prices && self.gpu_watts == gpu_watts && last == other.history.last()
    }
}

impl Default for Tariff {
    fn default() -> Self {
        Self::new(&SiteCosts::default(), Some(Weights::default().gpu_watts), Timestamp(0))
    }
}

/// The current price of a GPU-hour at the site.
pub fn price(state: &State, site: &SiteId, class: &GpuClass) -> Option<MicroEuro> {
    Some(MicroEuro(price_of(&state.tariffs.get(site)?.prices, class)?.signal.value))
}

pub fn own_gpu_watts(state: &State) -> u32 {
    state.weights.as_ref().map_or(Weights::default().gpu_watts, |weights| weights.gpu_watts)
}

/// The power with which a peer estimates energy. None if it sends no records.
pub(crate) fn peer_gpu_watts(state: &State, peer: &SiteId) -> Option<u32> {
    state.tariffs.get(peer).map_or(Some(Weights::default().gpu_watts), |tariff| tariff.gpu_watts)
}

/// The record of one day of an attempt.
pub fn record_of(
    state: &State,
    attempt: &BilledAttempt,
    day: MeteredDay,
    efficiency: Efficiency,
) -> UsageRecord {
    let MeteredDay { period, consumption } = day;
    let used = consumption.gpu_micros.saturating_sub(consumption.unused_micros);
    let unmetered = used.saturating_sub(consumption.metered_micros);
    let draw = EnergyDraw {
        period,
        metered_millijoules: consumption.millijoules,
        unmetered_micros: unmetered,
    };
    let energy = energy_at(state, &attempt.host, draw);
    UsageRecord {
        attempt: attempt.clone(),
        period,
        gpu_micros: consumption.gpu_micros,
        millijoules: energy.millijoules,
        estimated_millijoules: energy.estimated_millijoules,
        rates: energy.rates,
        sampled_micros: consumption.sampled_micros,
        busy_micros: consumption.busy_micros,
        efficiency,
        is_last: false,
        unused_micros: consumption.unused_micros,
        lost_micros: 0,
    }
}

fn energy_at(state: &State, host: &SiteId, draw: EnergyDraw) -> RatedEnergy {
    let period = draw.period;
    let history = history_of(state, host);
    let watts = watts_at(state, host, period);
    if state.version >= ClusterVersion::BILLING {
        return draw.rated(history, watts);
    }
    let pue = mean(history, period, |step| Some(step.pue)).unwrap_or(MILLION);
    let estimated = scale(scale(draw.unmetered_micros, watts.into(), 1_000), pue, MILLION);
    RatedEnergy {
        millijoules: scale(draw.metered_millijoules, pue, MILLION).saturating_add(estimated),
        estimated_millijoules: estimated,
        rates: EnergyRates {
            price: mean(history, period, |step| step.rates.price),
            carbon: mean(history, period, |step| step.rates.carbon),
            water: mean(history, period, |step| step.rates.water),
        },
    }
}

/// The host's current estimate of power. If it reports none, this site's during the period.
fn watts_at(state: &State, host: &SiteId, period: TimeSpan) -> u32 {
    let watts = own_gpu_watts(state);
    let Some(own) = state.own().filter(|own| *own != host) else { return watts };
    peer_gpu_watts(state, host)
        .or_else(|| mean_step(history_of(state, own), period, watts).former_watts)
        .unwrap_or(watts)
}

fn history_of<'a>(state: &'a State, site: &SiteId) -> &'a [TariffStep] {
    state.tariffs.get(site).map_or(&[][..], |tariff| &tariff.history)
}

/// The time-weighted mean of a figure over the part of the period in which it was set.
fn mean(
    history: &[TariffStep],
    period: TimeSpan,
    figure: fn(&TariffStep) -> Option<u64>,
) -> Option<u64> {
    let first = history.partition_point(|step| step.since <= period.start).saturating_sub(1);
    let mut start = period.start;
    let mut sum = 0;
    let mut length = 0;
    for (index, step) in history.iter().enumerate().skip(first) {
        let end = history.get(index + 1).map_or(period.end, |next| next.since.min(period.end));
        if let Some(value) = figure(step) {
            sum += u128::from(value) * u128::from(end.since(start).0);
            length += u128::from(end.since(start).0);
        }
        if end == period.end {
            break;
        }
        start = end;
    }
    u64::try_from(sum.checked_div(length)?).ok()
}
