//! The cost of running at a site, in money, from the sites' own figures.
//!
//! A figure that is missing or outdated is replaced by the median of the other sites' figures, so
//! that it counts neither for nor against the site.
//!
//! # Invariants
//! * All arithmetic is on integers and cannot overflow, so every machine computes the same result.

use alloc::string::String;
use alloc::vec::Vec;

use specs::id::GpuClass;
use specs::signals::{
    CARBON_MAX, CostFigure, PRICE_MAX, PUE_MAX, PUE_MIN, SiteCosts, WATER_MAX, Weights, price_of,
};
use specs::unit::{MicroEuro, Millis, Timestamp};

const HOUR: u128 = 3_600_000;

/// A site's cost figures, and the age of the report that contained them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AgedSignals<'a> {
    pub signals: Option<&'a SiteCosts>,
    /// The time since that report arrived.
    pub since: Millis,
}

/// The rates of one site as known now.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SiteRates {
    pub price: Option<u64>,
    pub energy: Option<u64>,
    pub pue: Option<u64>,
    pub carbon: Option<u64>,
    pub water: Option<u64>,
    /// Describes the figures that are outdated.
    pub stale: Vec<String>,
}

/// All signals of a site.
pub(crate) fn signals_of(signals: &mut SiteCosts) -> impl Iterator<Item = &mut CostFigure> {
    let others = [&mut signals.energy, &mut signals.pue, &mut signals.carbon, &mut signals.water];
    let prices = signals.prices.iter_mut().map(|price| &mut price.signal);
    prices.chain(others.into_iter().flatten())
}

/// A site's figures, with their age by the site's own clock.
pub(crate) fn aged(costs: &SiteCosts, at: Timestamp) -> SiteCosts {
    let mut signals = costs.clone();
    for signal in signals_of(&mut signals) {
        signal.age = Millis(at.0.saturating_sub(signal.set_at.0));
    }
    signals
}

impl AgedSignals<'_> {
    /// `stale_after` applies only to measurements: prices and PUE are long-lived settings.
    pub(crate) fn rates(self, class: &GpuClass, weights: &Weights) -> SiteRates {
        let Some(signals) = self.signals else { return SiteRates::default() };
        let price = price_of(&signals.prices, class);
        let mut stale = Vec::new();
        let figures = [
            ("price", price.map(|price| price.signal), Millis::ZERO, PRICE_MAX.0),
            ("PUE", signals.pue, Millis::ZERO, PUE_MAX),
            ("energy", signals.energy, weights.stale_after, PRICE_MAX.0),
            ("carbon", signals.carbon, weights.stale_after, CARBON_MAX),
            ("water", signals.water, weights.stale_after, WATER_MAX),
        ];
        let [price, pue, energy, carbon, water] =
            figures.map(|(name, figure, stale_after, max)| {
                let mut figure = figure?;
                figure.age = figure.age.plus(self.since);
                if figure.is_expired(stale_after) {
                    stale
                        .push(alloc::format!("{name}, reported {} min ago", figure.age.0 / 60_000));
                    return None;
                }
                // A peer's figures are clamped to plausible values.
                Some(figure.value.min(max))
            });
        SiteRates { price, energy, pue: pue.map(|it| it.max(PUE_MIN)), carbon, water, stale }
    }
}

/// The median of a figure over the sites that report it.
fn median(sites: &[SiteRates], figure: impl Fn(&SiteRates) -> Option<u64>) -> Option<u64> {
    let mut values: Vec<u64> = sites.iter().filter_map(figure).collect();
    values.sort_unstable();
    let lower = values.get(values.len().saturating_sub(1) / 2)?;
    Some(lower.midpoint(values[values.len() / 2]))
}

/// The rate of a GPU-hour at each site, all costs included.
pub(crate) fn rates(sites: &[SiteRates], weights: &Weights) -> Vec<MicroEuro> {
    let price = median(sites, |site| site.price).unwrap_or(0);
    let energy = median(sites, |site| site.energy).unwrap_or(0);
    let carbon = median(sites, |site| site.carbon).unwrap_or(0);
    let water = median(sites, |site| site.water).unwrap_or(0);
    let pue = median(sites, |site| site.pue).unwrap_or(PUE_MIN);
    let rates = sites.iter().map(|site| {
        let price = u128::from(site.price.unwrap_or(price)) * u128::from(weights.price_permille);
        // Watts times thousandths: millionths of a kilowatt-hour in an hour.
        let drawn = u128::from(weights.gpu_watts) * u128::from(site.pue.unwrap_or(pue));
        let energy = weighted(site.energy.unwrap_or(energy), drawn, weights.energy_permille.into());
        let carbon = weighted(site.carbon.unwrap_or(carbon), drawn, weights.carbon.0);
        let water = weighted(site.water.unwrap_or(water), drawn, weights.water.0);
        money((price + energy) / 1_000 + carbon / 1_000 + water / 1_000)
    });
    rates.collect()
}

/// Multiplies a figure per kilowatt-hour by `drawn` millionths of a kilowatt-hour, and by a weight.
fn weighted(figure: u64, drawn: u128, weight: u64) -> u128 {
    u128::from(figure) * drawn / 1_000_000 * u128::from(weight)
}

fn money(micro: u128) -> MicroEuro {
    MicroEuro(u64::try_from(micro).unwrap_or(u64::MAX))
}

/// The cost of a duration at an hourly rate.
pub(crate) fn over(rate: MicroEuro, span: Millis) -> MicroEuro {
    money(u128::from(rate.0) * u128::from(span.0) / HOUR)
}

/// The time after which an hourly rate adds up to `sum`; unlimited if the rate is zero.
pub(crate) fn until(rate: MicroEuro, sum: MicroEuro) -> Millis {
    let span = (u128::from(sum.0) * HOUR).checked_div(u128::from(rate.0));
    match span {
        None if sum == MicroEuro::ZERO => Millis::ZERO,
        Some(span) => Millis(u64::try_from(span).unwrap_or(u64::MAX)),
        None => Millis(u64::MAX),
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use specs::id::Revision;
    use specs::signals::Price;

    use super::*;

    fn signal(value: u64, age: u64) -> CostFigure {
        CostFigure { value, set_at: Timestamp(0), age: Millis(age), expires_after: Millis::ZERO }
    }

    fn class() -> GpuClass {
        "b200".parse().unwrap()
    }

    #[test]
    fn the_rate_includes_all_weighted_costs() {
        let site = SiteRates {
            price: Some(2_000_000),
            energy: Some(100_000),
            pue: Some(1_200),
            carbon: Some(300),
            water: Some(1_500),
            stale: vec![],
        };
        // 2 € and 1.2 kWh: 0.12 € of energy, 0.36 kg at 0.08 €, 1.8 l at 0.002 €.
        let sum = 2_000_000 + 120_000 + 28_800 + 3_600;
        assert_eq!(rates(core::slice::from_ref(&site), &Weights::default()), [MicroEuro(sum)]);
        let dry = Weights { water: MicroEuro(0), price_permille: 500, ..Weights::default() };
        assert_eq!(rates(&[site], &dry), [MicroEuro(sum - 1_000_000 - 3_600)]);
    }

    #[test]
    fn a_missing_figure_counts_as_the_median() {
        let price = |price| SiteRates { price, ..SiteRates::default() };
        let sites = [price(Some(1)), price(None), price(Some(3)), price(Some(9))];
        let weights = Weights::default();
        assert_eq!(rates(&sites, &weights), [1, 3, 3, 9].map(MicroEuro));
        let sites = [price(Some(100)), price(None), price(Some(200))];
        assert_eq!(rates(&sites, &weights), [100, 150, 200].map(MicroEuro));
        assert_eq!(rates(&[price(None), price(None)], &weights), [0, 0].map(MicroEuro));
    }

    #[test]
    fn measurements_expire_but_prices_do_not() {
        let signals = SiteCosts {
            prices: vec![Price { class: None, signal: signal(7, 9_000_000) }],
            carbon: Some(signal(300, 7_000_000)),
            water: Some(signal(5, 7_200_000)),
            revision: Revision(1),
            ..SiteCosts::default()
        };
        let weights = Weights { stale_after: Millis(7_200_000), ..Weights::default() };
        let figures = |since| AgedSignals { signals: Some(&signals), since: Millis(since) };
        let known = figures(0).rates(&class(), &weights);
        assert_eq!((known.price, known.carbon, known.water), (Some(7), Some(300), Some(5)));
        let known = figures(1).rates(&class(), &weights);
        assert_eq!((known.price, known.carbon, known.water), (Some(7), Some(300), None));
        assert_eq!(known.stale, ["water, reported 120 min ago"]);
        let never = Weights::default();
        assert!(figures(u64::MAX).rates(&class(), &never).stale.is_empty());
        assert_eq!(
            AgedSignals { signals: None, since: Millis(0) }.rates(&class(), &never).price,
            None
        );
    }

    #[test]
    fn a_figure_expires_when_its_operator_has_asked_for_that() {
        let figure = CostFigure { expires_after: Millis(60_000), ..signal(1_200, 0) };
        let signals = SiteCosts { pue: Some(figure), ..SiteCosts::default() };
        for (since, pue) in [(60_000, Some(1_200)), (60_001, None)] {
            let figures = AgedSignals { signals: Some(&signals), since: Millis(since) };
            assert_eq!(figures.rates(&class(), &Weights::default()).pue, pue);
        }
    }

    #[test]
    fn a_class_price_overrides_the_default_price() {
        let price = |class: Option<GpuClass>, value| Price { class, signal: signal(value, 0) };
        let signals = SiteCosts {
            prices: vec![price(None, 2), price(Some(class()), 5)],
            ..SiteCosts::default()
        };
        let figures = AgedSignals { signals: Some(&signals), since: Millis(0) };
        let weights = Weights::default();
        assert_eq!(figures.rates(&class(), &weights).price, Some(5));
        assert_eq!(figures.rates(&"h200".parse().unwrap(), &weights).price, Some(2));
    }

    #[test]
    fn no_sum_overflows() {
        let most = Some(signal(u64::MAX, 0));
        let signals = SiteCosts {
            prices: vec![Price { class: None, signal: signal(u64::MAX, 0) }],
            energy: most,
            pue: most,
            carbon: most,
            water: most,
            revision: Revision(1),
        };
        assert_eq!(over(MicroEuro(u64::MAX), Millis(u64::MAX)), MicroEuro(u64::MAX));
        assert_eq!(until(MicroEuro(1), MicroEuro(u64::MAX)), Millis(u64::MAX));
        assert_eq!(until(MicroEuro(0), MicroEuro(0)), Millis(0));
        assert_eq!(until(MicroEuro(0), MicroEuro(1)), Millis(u64::MAX));
        let weights = Weights {
            price_permille: u32::MAX,
            energy_permille: u32::MAX,
            carbon: MicroEuro(u64::MAX),
            water: MicroEuro(u64::MAX),
            gpu_watts: u32::MAX,
            ..Weights::default()
        };
        let figures = AgedSignals { signals: Some(&signals), since: Millis(0) };
        assert_eq!(rates(&[figures.rates(&class(), &weights)], &weights), [MicroEuro(u64::MAX)]);
        assert_eq!(until(MicroEuro(2_000_000), MicroEuro(1_000_000)), Millis(1_800_000));
    }
}
