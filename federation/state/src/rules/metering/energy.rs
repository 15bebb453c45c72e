//! Applies each step of a tariff to its own part of a period, so that no setting changes the cost
//! of earlier time. Since `ClusterVersion::BILLING`.

use specs::unit::{Millis, Timestamp};
use specs::usage::{EnergyRates, TimeSpan, scale};

use crate::state::metering::TariffStep;

pub(super) const MILLION: u64 = 1_000_000;

/// The energy of a period, with PUE.
pub(super) struct RatedEnergy {
    pub millijoules: u64,
    pub estimated_millijoules: u64,
    pub rates: EnergyRates,
}

/// What the GPUs of a record have drawn, evenly over its period.
#[derive(Clone, Copy)]
pub(super) struct EnergyDraw {
    pub period: TimeSpan,
    pub metered_millijoules: u64,
    /// The GPU time whose energy is estimated.
    pub unmetered_micros: u64,
}

impl EnergyDraw {
    /// `watts` is the current estimate of power.
    pub(super) fn rated(self, history: &[TariffStep], watts: u32) -> RatedEnergy {
        let parts = steps_in(history, self.period).map(move |(step, span)| {
            let watts = step.former_watts.unwrap_or(watts);
            let estimated =
                self.share(scale(self.unmetered_micros, watts.into(), 1_000), step, span);
            let metered = self.share(self.metered_millijoules, step, span);
            RatedEnergy {
                millijoules: metered.saturating_add(estimated),
                estimated_millijoules: estimated,
                rates: step.rates,
            }
        });
        RatedEnergy {
            millijoules: parts.clone().map(|it| it.millijoules).fold(0, u64::saturating_add),
            estimated_millijoules: parts
                .clone()
                .map(|it| it.estimated_millijoules)
                .fold(0, u64::saturating_add),
            // A record without energy still states the rates.
            rates: mean_rates(parts.map(|it| (it.rates, it.millijoules.max(1)))),
        }
    }

    fn share(self, millijoules: u64, step: TariffStep, span: u64) -> u64 {
        scale(scale(millijoules, step.pue, MILLION), span, self.period.length().0)
    }
}

/// One step with the time-weighted means of the period. `watts` is the current estimate of power.
pub(crate) fn mean_step(history: &[TariffStep], period: TimeSpan, watts: u32) -> TariffStep {
    let steps = steps_in(history, period);
    let powers =
        steps.clone().map(|(step, span)| (Some(step.former_watts.unwrap_or(watts).into()), span));
    TariffStep {
        since: period.start,
        former_watts: weighted_mean(powers).and_then(|mean| u32::try_from(mean).ok()),
        pue: weighted_mean(steps.clone().map(|(step, span)| (Some(step.pue), span)))
            .unwrap_or(MILLION),
        rates: mean_rates(steps.map(|(step, span)| (step.rates, span))),
    }
}

/// The steps that apply during the period, each with its milliseconds.
fn steps_in(
    history: &[TariffStep],
    period: TimeSpan,
) -> impl Iterator<Item = (TariffStep, u64)> + Clone {
    let first = history.partition_point(|step| step.since <= period.start).saturating_sub(1);
    let unset = TariffStep {
        since: Timestamp(0),
        rates: EnergyRates::default(),
        pue: MILLION,
        former_watts: None,
    };
    (first..history.len().max(1)).map_while(move |index| {
        let step = history.get(index).copied().unwrap_or(unset);
        let start = if index == first { period.start } else { step.since };
        let end = history.get(index + 1).map_or(period.end, |next| next.since.min(period.end));
        let Millis(span) = end.since(start);
        (span > 0).then_some((step, span))
    })
}

fn mean_rates(parts: impl Iterator<Item = (EnergyRates, u64)> + Clone) -> EnergyRates {
    EnergyRates {
        price: weighted_mean(parts.clone().map(|(rates, weight)| (rates.price, weight))),
        carbon: weighted_mean(parts.clone().map(|(rates, weight)| (rates.carbon, weight))),
        water: weighted_mean(parts.map(|(rates, weight)| (rates.water, weight))),
    }
}

/// An absent value counts as zero. None if all are absent.
fn weighted_mean(parts: impl Iterator<Item = (Option<u64>, u64)>) -> Option<u64> {
    let mut sum: Option<u128> = None;
    let mut weights = 0;
    for (value, weight) in parts {
        weights += u128::from(weight);
        if let Some(value) = value {
            sum = Some(sum.unwrap_or(0).saturating_add(u128::from(value) * u128::from(weight)));
        }
    }
    u64::try_from(sum?.checked_div(weights)?).ok()
}
