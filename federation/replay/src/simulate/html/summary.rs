//! The figures of a report, formatted for sentences and tables.

use crate::simulate::plot::number;
use crate::simulate::report::{Report, SiteReport};

pub(super) const HOUR: f64 = 3_600.0;
pub(super) const DAY: f64 = 86_400.0;

pub(super) struct Summary<'a> {
    pub(super) report: &'a Report,
    pub(super) jobs: String,
    pub(super) span: String,
    pub(super) end: String,
    pub(super) has_energy: bool,
    pub(super) rows: Vec<SiteRow<'a>>,
}

/// The cells that a table can show of a site.
pub(super) struct SiteRow<'a> {
    pub(super) site: &'a str,
    pub(super) gpus: String,
    pub(super) lent_gpus: String,
    pub(super) has_jobs: bool,
    pub(super) jobs: String,
    pub(super) mean_wait: String,
    pub(super) median_wait: String,
    pub(super) p95_wait: String,
    pub(super) longest_wait: String,
    pub(super) in_use: String,
    pub(super) stranded: String,
    pub(super) spilled_jobs: String,
    pub(super) gpu_hours_out: String,
    pub(super) gpu_hours_in: String,
    pub(super) stops: String,
    pub(super) never_started: String,
    pub(super) goodput: String,
    pub(super) mwh: String,
    pub(super) eur: String,
    pub(super) co2_tonnes: String,
}

impl<'a> Summary<'a> {
    pub(super) fn new(report: &'a Report) -> Self {
        Self {
            report,
            jobs: number(report.jobs as f64),
            span: span(Some(report.span_s)),
            end: span(Some(report.end_s)),
            has_energy: report.sites.iter().any(|site| site.energy.is_some()),
            rows: report.sites.iter().map(SiteRow::new).collect(),
        }
    }
}

impl<'a> SiteRow<'a> {
    fn new(site: &'a SiteReport) -> Self {
        let energy = site.energy.as_ref();
        Self {
            site: &site.site,
            gpus: number(f64::from(site.gpus)),
            lent_gpus: number(f64::from(site.lent_gpus_max)),
            has_jobs: site.jobs > 0,
            jobs: number(site.jobs as f64),
            mean_wait: span(site.mean_wait_s),
            median_wait: whole_span(site.p50_wait_s),
            p95_wait: whole_span(site.p95_wait_s),
            longest_wait: whole_span(site.max_wait_s),
            in_use: percent(site.utilisation),
            stranded: percent(site.stranded),
            spilled_jobs: number(site.spilled_jobs as f64),
            gpu_hours_out: number(site.spilled_gpu_hours_out.round()),
            gpu_hours_in: number(site.spilled_gpu_hours_in.round()),
            stops: number(site.stops as f64),
            never_started: number(site.never_started as f64),
            goodput: site.goodput.map_or("-".to_owned(), |shares| percent(shares.kept)),
            mwh: number_or_dash(energy.map(|energy| energy.kwh / 1_000.0)),
            eur: number_or_dash(energy.map(|energy| energy.eur.round())),
            co2_tonnes: number_or_dash(energy.and_then(|energy| Some(energy.co2_kg? / 1_000.0))),
        }
    }
}

/// Formats a span in its two largest units.
pub(super) fn span(seconds: Option<f64>) -> String {
    let Some(seconds) = seconds else { return "never".to_owned() };
    if seconds >= DAY {
        format!("{} d {} h", (seconds / DAY).floor(), (seconds % DAY / HOUR).floor())
    } else if seconds >= HOUR {
        format!("{} h {} min", (seconds / HOUR).floor(), (seconds % HOUR / 60.0).floor())
    } else if seconds >= 60.0 {
        format!("{} min {} s", (seconds / 60.0).floor(), (seconds % 60.0).floor())
    } else {
        format!("{} s", number((seconds * 10.0).round() / 10.0))
    }
}

fn whole_span(seconds: Option<u64>) -> String {
    span(seconds.map(|seconds| seconds as f64))
}

fn number_or_dash(value: Option<f64>) -> String {
    value.map_or("-".to_owned(), number)
}

fn percent(fraction: f64) -> String {
    format!("{:.1} %", 100.0 * fraction)
}
