//! Chooses the plots of each page, and computes their series.

use std::collections::BTreeSet;

use crate::simulate::compare::Comparison;
use crate::simulate::html::summary::{DAY, HOUR, span};
use crate::simulate::plot::{BarChart, BarGroup, Key, LineChart, PlotLine, number};
use crate::simulate::report::{Report, Series, SiteReport, Waits};
use crate::simulate::sweep::SweepReport;

/// The axis of waits ends at this multiple of the goal's bound.
const BOUNDS_SHOWN: f64 = 6.0;
/// The number of distinct colours of lines and bars in `style.html`.
const COLOURS: usize = 8;
const MEAN: Key<'static> = Key { name: "mean", colour: 1 };
const P95: Key<'static> = Key { name: "95th percentile", colour: 2 };
const PERCENT_OF_GPUS: &str = "% of the site's GPUs";
const QUEUE: &str = "Queue: GPUs that waiting jobs ask for";

pub(super) struct SiteCharts<'a> {
    pub(super) site: &'a str,
    pub(super) over_time: Vec<LineChart<'a>>,
    pub(super) waits: Vec<BarChart<'a>>,
}

/// One site in one case of a comparison.
struct CaseSite<'a> {
    key: Key<'a>,
    site: &'a SiteReport,
}

pub(super) fn of_report(report: &Report) -> Vec<SiteCharts<'_>> {
    report.sites.iter().map(of_site).collect()
}

/// Each plot shows all cases.
pub(super) fn of_comparison(comparison: &Comparison) -> Vec<SiteCharts<'_>> {
    let sites = comparison.cases.first().map_or(&[][..], |case| &case.report.sites);
    let charts = sites.iter().enumerate().map(|(nth, first)| {
        let cases = comparison.cases.iter().zip((1..=COLOURS).cycle());
        let cases = cases.filter_map(|(case, colour)| {
            let key = Key { name: &case.case, colour };
            Some(CaseSite { key, site: case.report.sites.get(nth)? })
        });
        of_cases(first, &cases.collect::<Vec<_>>())
    });
    charts.collect()
}

pub(super) fn waits_of_sweep(sweep: &SweepReport) -> LineChart<'_> {
    let sites = sweep.trials.first().map_or(&[][..], |trial| &trial.report.sites);
    let home = sites.iter().position(|site| site.jobs > 0).unwrap_or(0);
    let name = sites.get(home).map_or("", |site| &site.site);
    let means = trial_points(sweep, |report| Some(report.sites.get(home)?.mean_wait_s? / 60.0));
    let p95 = trial_points(sweep, |report| Some(report.sites.get(home)?.p95_wait_s? as f64 / 60.0));
    // A bisection starts far from the bound, but only the values near it matter.
    let bound = sweep.bound_s.map(|bound| bound / 60.0);
    let most = bound.map_or(f64::INFINITY, |bound| bound * BOUNDS_SHOWN);
    let cut = if bound.is_some() { "; what is longer is cut off" } else { "" };
    let title = format!("Wait of jobs at home at {name}{cut}");
    let lines = vec![PlotLine::new(MEAN, means), PlotLine::new(P95, p95)];
    LineChart {
        y_most: most,
        bound: bound.map(|bound| (bound, sweep.goal.as_deref().unwrap_or_default())),
        ..LineChart::new(&title, &sweep.varied, "minutes", 0.1, lines)
    }
}

pub(super) fn spill_of_sweep(sweep: &SweepReport) -> LineChart<'_> {
    let points = trial_points(sweep, |report| {
        Some(report.sites.iter().map(|site| site.spilled_gpu_hours_out).sum())
    });
    let line = PlotLine::new(Key { name: "GPU-hours away from home", colour: 3 }, points);
    LineChart::new("Spilled work", &sweep.varied, "GPU-hours", 1.0, vec![line])
}

/// One point for each trial that has a value. Its x is the trial's value if that is a number, and
/// otherwise its index.
fn trial_points(sweep: &SweepReport, value: impl Fn(&Report) -> Option<f64>) -> Vec<(f64, f64)> {
    let points = sweep.trials.iter().enumerate().filter_map(|(nth, trial)| {
        let x = trial.value.trim_end_matches('s').parse().unwrap_or(nth as f64);
        Some((x, value(&trial.report)?))
    });
    points.collect()
}

fn of_site(site: &SiteReport) -> SiteCharts<'_> {
    let series = &site.series;
    let (x_unit, _) = time_axis(series);
    let in_use = vec![
        area(series, "all jobs", 1, &percents(&series.utilisation)),
        area(series, "of these, jobs of other sites", 2, &percents(&series.guests)),
    ];
    let unused = vec![
        area(series, "free, on nodes in use", 4, &percents(&series.stranded)),
        line_over_time(
            Key { name: "granted and idle", colour: 2 },
            series,
            &percents(&series.granted_idle),
        ),
    ];
    let mut over_time = vec![
        LineChart::new("GPUs in use", x_unit, PERCENT_OF_GPUS, 100.0, in_use),
        LineChart::new("Fragmentation", x_unit, PERCENT_OF_GPUS, 5.0, unused),
    ];
    let mut waits = Vec::new();
    if site.jobs > 0 {
        let queued = vec![area(series, "GPUs asked for", 1, &series.queued_gpus)];
        over_time.push(LineChart::new(QUEUE, x_unit, "GPUs", f64::from(site.gpus) / 10.0, queued));
        let spilled = vec![area(series, "GPU-hours at other sites", 3, &cumulative_spill(series))];
        let title = "Spilled work of its jobs, summed up";
        over_time.push(LineChart::new(title, x_unit, "GPU-hours", 1.0, spilled));
        waits.push(mean_and_p95("Wait by gang size (GPUs)", &site.wait_by_gang));
        waits.push(mean_and_p95("Wait by tenant (most GPU-hours first)", &site.wait_by_tenant));
    }
    SiteCharts { site: &site.site, over_time, waits }
}

/// `first` is the site in the first case, which determines the axes.
fn of_cases<'a>(first: &'a SiteReport, cases: &[CaseSite<'a>]) -> SiteCharts<'a> {
    let fragmentation = "Fragmentation: free GPUs on nodes in use";
    let mut over_time = vec![
        chart(cases, "GPUs in use", PERCENT_OF_GPUS, 100.0, |series| percents(&series.utilisation)),
        chart(cases, fragmentation, PERCENT_OF_GPUS, 5.0, |series| percents(&series.stranded)),
    ];
    let mut waits = Vec::new();
    if cases.iter().any(|case| case.site.jobs > 0) {
        let few = f64::from(first.gpus) / 10.0;
        over_time.push(chart(cases, QUEUE, "GPUs", few, |series| series.queued_gpus.clone()));
        over_time.push(chart(cases, "Spilled work, summed up", "GPU-hours", 1.0, cumulative_spill));
        let gangs = "95th percentile of waits by gang size (GPUs)";
        waits.push(p95_by_case(gangs, cases, |site| &site.wait_by_gang));
        let tenants = "95th percentile of waits by tenant (most GPU-hours first)";
        waits.push(p95_by_case(tenants, cases, |site| &site.wait_by_tenant));
    }
    SiteCharts { site: &first.site, over_time, waits }
}

/// One line for each case, on the time axis of the first.
fn chart<'a>(
    cases: &[CaseSite<'a>],
    title: &str,
    y_unit: &'a str,
    y_least: f64,
    values: fn(&Series) -> Vec<f64>,
) -> LineChart<'a> {
    let x_unit = cases.first().map_or("", |first| time_axis(&first.site.series).0);
    let lines = cases
        .iter()
        .map(|CaseSite { key, site }| line_over_time(*key, &site.series, &values(&site.series)));
    LineChart::new(title, x_unit, y_unit, y_least, lines.collect())
}

fn area<'a>(series: &Series, name: &'a str, colour: usize, values: &[f64]) -> PlotLine<'a> {
    line_over_time(Key { name, colour }, series, values).filled()
}

/// The label of the time axis, and the seconds of its unit.
fn time_axis(series: &Series) -> (&'static str, f64) {
    let all = series.step_s * series.utilisation.len() as f64;
    if all > 3.0 * DAY {
        ("days since the first job", DAY)
    } else {
        ("hours since the first job", HOUR)
    }
}

fn line_over_time<'a>(key: Key<'a>, series: &Series, values: &[f64]) -> PlotLine<'a> {
    let (_, unit) = time_axis(series);
    let points = values.iter().enumerate();
    let points = points.map(|(nth, value)| ((nth as f64 + 0.5) * series.step_s / unit, *value));
    PlotLine::new(key, points.collect())
}

fn percents(fractions: &[f64]) -> Vec<f64> {
    fractions.iter().map(|fraction| fraction * 100.0).collect()
}

/// The cumulative GPU-hours at other sites, for each step.
fn cumulative_spill(series: &Series) -> Vec<f64> {
    let step = series.step_s / HOUR;
    let sums = series.abroad_gpus.iter().scan(0.0, |sum, gpus| {
        *sum += gpus * step;
        Some(*sum)
    });
    sums.collect()
}

fn mean_and_p95<'a>(title: &'a str, all: &[Waits]) -> BarChart<'a> {
    let groups = all.iter().map(|waits| BarGroup {
        name: group_label(&waits.of, waits.jobs),
        values: vec![waits.mean_s, waits.p95_s.map(|seconds| seconds as f64)],
    });
    BarChart { title, keys: vec![MEAN, P95], groups: groups.collect(), format_value: span }
}

fn p95_by_case<'a>(
    title: &'a str,
    cases: &[CaseSite<'a>],
    groups_of: fn(&SiteReport) -> &Vec<Waits>,
) -> BarChart<'a> {
    let mut seen = BTreeSet::new();
    let mut groups = Vec::new();
    for first in cases.iter().flat_map(|case| groups_of(case.site)) {
        if !seen.insert(&first.of) {
            continue;
        }
        let values = cases.iter().map(|case| {
            let waits = groups_of(case.site).iter().find(|waits| waits.of == first.of);
            waits.map_or(Some(0), |waits| waits.p95_s).map(|seconds| seconds as f64)
        });
        let name = group_label(&first.of, first.jobs);
        groups.push(BarGroup { name, values: values.collect() });
    }
    let keys = cases.iter().map(|case| case.key).collect();
    BarChart { title, keys, groups, format_value: span }
}

fn group_label(name: &str, jobs: u64) -> String {
    let noun = if jobs == 1 { "job" } else { "jobs" };
    format!("{} ({} {noun})", shortened(name), number(jobs as f64))
}

fn shortened(name: &str) -> String {
    if name.chars().count() <= 10 {
        return name.to_owned();
    }
    let head: String = name.chars().take(9).collect();
    format!("{head}…")
}
