//! Electricity prices of each site over time.

use std::collections::BTreeMap;
use std::path::Path;

use specs::id::SiteId;

use crate::read::{KnownColumns, Progress, ReadError, Table};
use crate::simulate::error::SimulateError;
use crate::simulate::recorder::SiteLoad;
use crate::simulate::report::Energy;
use crate::simulate::time::Time;
use crate::trace::WHOLE;

const COLUMNS: &KnownColumns =
    &KnownColumns { numbers: &["time_s", "eur_per_kwh", "kg_co2_per_kwh"], texts: &["site"] };
/// Prices further from the jobs than this use another clock, such as Unix time against a trace that
/// counts from zero.
const GAP_MAX_S: u64 = 10 * 365 * 86_400;
/// A larger mean price is probably per MWh, or in cents.
const USUAL_EUR_PER_KWH_MAX: f64 = 3.0;
/// A larger mean is probably in grams: lignite emits about 1.2 kg.
const USUAL_KG_CO2_PER_KWH_MAX: f64 = 3.0;

/// A period on the clock of the jobs file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Period {
    pub(super) first_s: u64,
    pub(super) last_s: u64,
}

/// A price that applies until the next one.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Price {
    /// On the clock of the jobs file.
    from_s: u64,
    /// May be negative.
    eur_per_kwh: f64,
    kg_co2_per_kwh: Option<f64>,
}

impl Price {
    /// The virtual time from which the price applies, if the simulation starts at `first_s`.
    fn start(&self, first_s: u64) -> Time {
        self.from_s.saturating_sub(first_s) * 1_000
    }
}

/// Prices of sites.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Prices {
    /// The file's name in messages; empty if all prices are flat.
    path: String,
    by_site: BTreeMap<String, Vec<Price>>,
    /// The power of a GPU in use, including its share of the node and of the cooling.
    watts_per_gpu: u32,
    /// Overrides `watts_per_gpu`.
    watts_by_site: BTreeMap<String, f64>,
}

/// Reads a file with the columns `time_s`, `site`, `eur_per_kwh` and optionally `kg_co2_per_kwh`.
/// A row applies until the site's next row. The first also applies before its time, and the last
/// never ends.
///
/// # Errors
/// The first invalid row or column of the file.
pub fn read_prices(
    path: &Path,
    watts_per_gpu: u32,
    progress: &mut dyn Progress,
) -> Result<Prices, ReadError> {
    let mut table = Table::open(path, COLUMNS, progress)?;
    let time = table.required("time_s")?;
    let site = table.required("site")?;
    let eur = table.required("eur_per_kwh")?;
    let co2 = table.column("kg_co2_per_kwh");
    let mut prices = Prices { path: path.display().to_string(), ..Prices::new(watts_per_gpu) };
    while table.advance()? {
        let price = Price {
            from_s: table.number(time)?,
            eur_per_kwh: table.decimal(eur)?,
            kg_co2_per_kwh: co2.map(|column| table.decimal(column)).transpose()?,
        };
        let name = table.text(Some(site)).to_owned();
        if name.is_empty() {
            return Err(table.row_fault("column `site` is empty"));
        }
        let known = prices.by_site.entry(name).or_default();
        if let Some(last) = known.last().filter(|last| last.from_s >= price.from_s) {
            let reason = format!(
                "column `time_s`: {} does not come after {}, the site's row before",
                price.from_s, last.from_s
            );
            return Err(table.row_fault(reason));
        }
        known.push(price);
    }
    if prices.by_site.is_empty() {
        return Err(table.no_rows());
    }
    for warning in prices.unit_warnings() {
        progress.warn(&warning);
    }
    Ok(prices)
}

/// From the first row of a series to the last. `None` for a single price, which always applies.
fn period_of(series: &[Price]) -> Option<Period> {
    let [first, .., last] = series else { return None };
    Some(Period { first_s: first.from_s, last_s: last.from_s })
}

impl Prices {
    /// No prices yet.
    #[must_use]
    pub fn new(watts_per_gpu: u32) -> Self {
        Self { watts_per_gpu, ..Self::default() }
    }

    /// Sets the power of a GPU in use, including its share of the node and of the cooling.
    pub fn set_watts(&mut self, site: &SiteId, watts: f64) {
        self.watts_by_site.insert(site.to_string(), watts);
    }

    /// Sets a constant price, unless the site already has prices.
    pub fn set_flat(&mut self, site: &SiteId, eur_per_kwh: f64, kg_co2_per_kwh: Option<f64>) {
        let price = Price { from_s: 0, eur_per_kwh, kg_co2_per_kwh };
        self.by_site.entry(site.to_string()).or_insert_with(|| vec![price]);
    }

    /// Sets the carbon intensity of all of the site's prices that have none.
    pub fn set_carbon(&mut self, site: &SiteId, kg_co2_per_kwh: f64) {
        for price in self.by_site.entry(site.to_string()).or_default() {
            price.kg_co2_per_kwh.get_or_insert(kg_co2_per_kwh);
        }
    }

    #[must_use]
    pub fn has(&self, site: &SiteId) -> bool {
        self.by_site.contains_key(site.as_str())
    }

    /// The sites that have prices.
    pub(super) fn sites(&self) -> impl Iterator<Item = &str> {
        self.by_site.keys().map(String::as_str)
    }

    fn unit_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (site, series) in &self.by_site {
            let count = series.len() as f64;
            let eur = series.iter().map(|price| price.eur_per_kwh).sum::<f64>() / count;
            if eur > USUAL_EUR_PER_KWH_MAX {
                warnings.push(format!(
                    "{}: the mean price of {site} is {eur:.2} EUR per kWh; divide prices per MWh by 1000, \
                     and cents by 100",
                    self.path
                ));
            }
            let co2 = series.iter().filter_map(|price| price.kg_co2_per_kwh).sum::<f64>() / count;
            if co2 > USUAL_KG_CO2_PER_KWH_MAX {
                warnings.push(format!(
                    "{}: {site} emits {co2:.0} kg CO2 per kWh on average; divide grams by 1000",
                    self.path
                ));
            }
        }
        warnings
    }

    /// Refuses a series that cannot be on the clock of the jobs.
    pub(super) fn check_clock(&self, jobs: Option<Period>) -> Result<(), SimulateError> {
        let Some(jobs) = jobs else { return Ok(()) };
        for (site, series) in &self.by_site {
            let Some(prices) = period_of(series) else { continue };
            if prices.first_s > jobs.last_s + GAP_MAX_S || jobs.first_s > prices.last_s + GAP_MAX_S
            {
                return Err(SimulateError::PriceClock {
                    path: self.path.clone(),
                    site: site.clone(),
                    first_price_s: prices.first_s,
                    last_price_s: prices.last_s,
                    first_job_s: jobs.first_s,
                    last_job_s: jobs.last_s,
                });
            }
        }
        Ok(())
    }

    /// Notes each series that covers less than half of the jobs' period. The last row is assumed to
    /// last as long as the longest interval before it.
    pub(super) fn coverage_notes(&self, jobs: Option<Period>) -> Vec<String> {
        let mut notes = Vec::new();
        let Some(jobs) = jobs.filter(|_| self.check_clock(jobs).is_ok()) else { return notes };
        for (site, series) in &self.by_site {
            let Some(prices) = period_of(series) else { continue };
            let intervals = series.windows(2).map(|pair| pair[1].from_s - pair[0].from_s);
            let end_s = prices.last_s + intervals.max().unwrap_or(0);
            let covered = end_s.min(jobs.last_s).saturating_sub(prices.first_s.max(jobs.first_s));
            if 2 * covered >= jobs.last_s - jobs.first_s {
                continue;
            }
            let extent = if covered == 0 { "do not overlap" } else { "cover less than half of" };
            notes.push(format!(
                "{}: the prices of {site} ({} to {} s) {extent} the jobs ({} to {} s); the nearest price \
                 applies to the rest",
                self.path, prices.first_s, prices.last_s, jobs.first_s, jobs.last_s
            ));
        }
        notes
    }

    /// The energy that a site's GPUs used until `end`, if the simulation starts at `first_s`.
    pub(super) fn energy(
        &self,
        site: &str,
        loads: &[SiteLoad],
        first_s: u64,
        end: Time,
    ) -> Option<Energy> {
        let prices = self.by_site.get(site)?;
        let watts = self.watts_by_site.get(site).copied().unwrap_or(f64::from(self.watts_per_gpu));
        let mut kwh = 0.0;
        let mut eur = 0.0;
        let mut co2 = 0.0;
        for (nth, load) in loads.iter().enumerate().filter(|(_, load)| load.busy > 0) {
            let until = loads.get(nth + 1).map_or(end, |next| next.at).min(end);
            let gpus = load.busy as f64 / f64::from(WHOLE);
            let kilowatts = gpus * watts / 1_000.0;
            let begun = prices.partition_point(|price| price.start(first_s) <= load.at);
            let mut from = load.at;
            for (nth, price) in prices.iter().enumerate().skip(begun.saturating_sub(1)) {
                let to = prices.get(nth + 1).map_or(until, |next| next.start(first_s)).min(until);
                if to > from {
                    let used = kilowatts * (to - from) as f64 / 3_600_000.0;
                    kwh += used;
                    eur += used * price.eur_per_kwh;
                    co2 += used * price.kg_co2_per_kwh.unwrap_or(0.0);
                    from = to;
                }
                if from >= until {
                    break;
                }
            }
        }
        let has_co2 = prices.iter().all(|price| price.kg_co2_per_kwh.is_some());
        Some(Energy { kwh, eur, co2_kg: has_co2.then_some(co2) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn energy_is_charged_at_the_price_of_its_time() {
        let series = [(1_000, 0.1), (4_600, 0.3)].map(|(from_s, eur_per_kwh)| Price {
            from_s,
            eur_per_kwh,
            kg_co2_per_kwh: None,
        });
        let prices =
            Prices { by_site: [("b".to_owned(), series.into())].into(), ..Prices::new(1_000) };
        // Two GPUs for two hours from second 1,000 on: one hour at each price.
        let loads = [(0, 2_000), (7_200_000, 0)].map(|(at, busy)| SiteLoad {
            at,
            busy,
            ..SiteLoad::default()
        });
        let energy = prices.energy("b", &loads, 1_000, 9_000_000).unwrap();
        assert!((energy.kwh - 4.0).abs() < 1e-9 && (energy.eur - 0.8).abs() < 1e-9, "{energy:?}");
        assert_eq!((energy.co2_kg, prices.energy("c", &loads, 0, 1)), (None, None));
        // The first price also applies before its time.
        let energy = prices.energy("b", &loads, 0, 3_600_000).unwrap();
        assert!((energy.eur - 0.2).abs() < 1e-9, "{energy:?}");
    }
}
