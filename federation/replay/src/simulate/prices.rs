//! What electricity costs at each site as time goes on.

use std::collections::BTreeMap;
use std::path::Path;

use specs::id::SiteId;

use crate::read::{KnownColumns, Progress, ReadError, Table};
use crate::simulate::error::SimulateError;
use crate::simulate::recorder::Level;
use crate::simulate::report::Energy;
use crate::simulate::time::Time;
use crate::trace::WHOLE;

const COLUMNS: &KnownColumns =
    &KnownColumns { numbers: &["time_s", "eur_per_kwh", "kg_co2_per_kwh"], texts: &["site"] };
/// Prices that are further from the jobs use another clock: Unix time against a trace that counts from zero.
const GAP_MAX_S: u64 = 10 * 365 * 86_400;
/// A larger mean price is probably per MWh, or in cents.
const USUAL_EUR_PER_KWH_MAX: f64 = 3.0;
/// A larger mean is probably in grams: lignite emits about 1.2 kg.
const USUAL_KG_CO2_PER_KWH_MAX: f64 = 3.0;

/// A span of time by the clock of the jobs' file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Period {
    pub(super) first_s: u64,
    pub(super) last_s: u64,
}

/// A price that holds until the next one.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Price {
    /// The time by the clock of the jobs' file.
    from_s: u64,
    /// Less than nothing, at times.
    eur_per_kwh: f64,
    kg_co2_per_kwh: Option<f64>,
}

/// Prices of sites.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Prices {
    /// The file, as messages name it; empty if all prices are flat.
    path: String,
    of: BTreeMap<String, Vec<Price>>,
    /// What a GPU in use takes, with its part of the node and of the cooling.
    watts_per_gpu: u32,
    /// The same of sites of which it was said.
    watts_of: BTreeMap<String, f64>,
}

/// Reads a file with the columns `time_s`, `site`, `eur_per_kwh` and, if it likes,
/// `kg_co2_per_kwh`. Each row holds until the site's next; the first also before, the last for ever.
///
/// # Errors
/// The first thing in the file that cannot be used.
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
        let known = prices.of.entry(name).or_default();
        if let Some(last) = known.last().filter(|last| last.from_s >= price.from_s) {
            let reason = format!(
                "column `time_s`: {} does not come after {}, the site's row before",
                price.from_s, last.from_s
            );
            return Err(table.row_fault(reason));
        }
        known.push(price);
    }
    if prices.of.is_empty() {
        return Err(table.no_rows());
    }
    for warning in prices.unit_warnings() {
        progress.warn(&warning);
    }
    Ok(prices)
}

/// From the first row of a series to the last; none for a single price, which holds at all times.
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

    /// A GPU in use takes so much at the site, with its part of the node and of the cooling.
    pub fn set_watts(&mut self, site: &SiteId, watts: f64) {
        self.watts_of.insert(site.to_string(), watts);
    }

    /// What holds at the site at all times, where nothing is said that goes with time.
    pub fn set_flat(&mut self, site: &SiteId, eur_per_kwh: f64, kg_co2_per_kwh: Option<f64>) {
        let price = Price { from_s: 0, eur_per_kwh, kg_co2_per_kwh };
        self.of.entry(site.to_string()).or_insert_with(|| vec![price]);
    }

    /// The carbon of a kilowatt-hour at the site wherever its prices do not say.
    pub fn set_carbon(&mut self, site: &SiteId, kg_co2_per_kwh: f64) {
        for price in self.of.entry(site.to_string()).or_default() {
            price.kg_co2_per_kwh.get_or_insert(kg_co2_per_kwh);
        }
    }

    #[must_use]
    pub fn has(&self, site: &SiteId) -> bool {
        self.of.contains_key(site.as_str())
    }

    /// The sites that have prices.
    pub(super) fn sites(&self) -> impl Iterator<Item = &str> {
        self.of.keys().map(String::as_str)
    }

    fn unit_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (site, series) in &self.of {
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
        for (site, series) in &self.of {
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

    /// Notes each series that covers less than half of the jobs' period. The last row counts for as long as
    /// the longest interval before it.
    pub(super) fn coverage_notes(&self, jobs: Option<Period>) -> Vec<String> {
        let mut notes = Vec::new();
        let Some(jobs) = jobs.filter(|_| self.check_clock(jobs).is_ok()) else { return notes };
        for (site, series) in &self.of {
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

    /// What a site's GPUs took from the beginning, which is that second of the jobs' file, to `end`.
    pub(super) fn energy(
        &self,
        site: &str,
        levels: &[Level],
        first_s: u64,
        end: Time,
    ) -> Option<Energy> {
        let prices = self.of.get(site)?;
        let at = |price: &Price| price.from_s.saturating_sub(first_s) * 1_000;
        let usual = f64::from(self.watts_per_gpu);
        let watts = self.watts_of.get(site).copied().unwrap_or(usual);
        let mut kwh = 0.0;
        let mut eur = 0.0;
        let mut co2 = 0.0;
        for (nth, level) in levels.iter().enumerate().filter(|(_, level)| level.busy > 0) {
            let until = levels.get(nth + 1).map_or(end, |next| next.at).min(end);
            let gpus = level.busy as f64 / f64::from(WHOLE);
            let kilowatts = gpus * watts / 1_000.0;
            let first = prices.partition_point(|price| at(price) <= level.at).saturating_sub(1);
            let mut from = level.at;
            for (nth, price) in prices.iter().enumerate().skip(first) {
                let to = prices.get(nth + 1).map_or(until, at).min(until);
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
    fn what_is_used_is_paid_at_the_price_of_its_time() {
        let price = |from_s, eur_per_kwh| Price { from_s, eur_per_kwh, kg_co2_per_kwh: None };
        let of = [("b".to_owned(), vec![price(1_000, 0.1), price(4_600, 0.3)])];
        let prices = Prices { of: of.into(), ..Prices::new(1_000) };
        let level = |at, busy| Level { at, busy, ..Level::default() };
        // Two GPUs for two hours from second 1,000 on: one hour at each price.
        let levels = [level(0, 2_000), level(7_200_000, 0)];
        let told = prices.energy("b", &levels, 1_000, 9_000_000).unwrap();
        assert!((told.kwh - 4.0).abs() < 1e-9 && (told.eur - 0.8).abs() < 1e-9, "{told:?}");
        assert_eq!((told.co2_kg, prices.energy("c", &levels, 0, 1)), (None, None));
        // Before the first price that one holds.
        let told = prices.energy("b", &levels, 0, 3_600_000).unwrap();
        assert!((told.eur - 0.2).abs() < 1e-9, "{told:?}");
    }
}
