//! Renders a report as a self-contained HTML page: no scripts, no external resources, and the
//! reader's light or dark colour scheme. The markup is in `templates/`.

mod charts;
mod summary;

use askama::Template;

use crate::simulate::compare::Comparison;
use crate::simulate::html::charts::SiteCharts;
use crate::simulate::html::summary::Summary;
use crate::simulate::plot::LineChart;
use crate::simulate::report::{Report, SiteReport};
use crate::simulate::sweep::{SweepReport, Trial};

/// The page of one simulation.
#[must_use]
pub fn page(report: &Report) -> String {
    SimulationPage { summary: Summary::new(report), sites: charts::of_report(report) }.to_string()
}

/// The page of a sweep: all trials, and the plots of the answer or else of the last trial.
#[must_use]
pub fn sweep_page(sweep: &SweepReport) -> String {
    let answered = sweep.trials.iter().find(|trial| Some(&trial.value) == sweep.answer.as_ref());
    let shown = answered.or(sweep.trials.last());
    SweepPage {
        sweep,
        waits: charts::waits_of_sweep(sweep),
        spill: charts::spill_of_sweep(sweep),
        trials: sweep.trials.iter().map(TrialSummary::new).collect(),
        shown: shown.map(TrialSummary::new),
        sites: shown.map_or(Vec::new(), |trial| charts::of_report(&trial.report)),
    }
    .to_string()
}

/// The page of several cases side by side.
#[must_use]
pub fn compare_page(comparison: &Comparison) -> String {
    let cases = &comparison.cases;
    let sites: Vec<&SiteReport> = cases.iter().flat_map(|case| &case.report.sites).collect();
    ComparisonPage {
        name: &comparison.name,
        cases: cases.iter().map(|case| (case.case.as_str(), Summary::new(&case.report))).collect(),
        has_stops: sites.iter().any(|site| site.stops > 0),
        has_never_started: sites.iter().any(|site| site.never_started > 0),
        has_energy: sites.iter().any(|site| site.energy.is_some()),
        has_goodput: cases.iter().any(|case| case.report.has_interruptions),
        sites: charts::of_comparison(comparison),
    }
    .to_string()
}

#[derive(Template)]
#[template(path = "simulation.html")]
struct SimulationPage<'a> {
    summary: Summary<'a>,
    sites: Vec<SiteCharts<'a>>,
}

#[derive(Template)]
#[template(path = "sweep.html")]
struct SweepPage<'a> {
    sweep: &'a SweepReport,
    waits: LineChart<'a>,
    spill: LineChart<'a>,
    trials: Vec<TrialSummary<'a>>,
    /// The trial whose plots are in `sites`.
    shown: Option<TrialSummary<'a>>,
    sites: Vec<SiteCharts<'a>>,
}

struct TrialSummary<'a> {
    value: &'a str,
    goal_met: &'static str,
    summary: Summary<'a>,
}

impl<'a> TrialSummary<'a> {
    fn new(trial: &'a Trial) -> Self {
        let goal_met = trial.met.map_or("-", |met| if met { "yes" } else { "no" });
        Self { value: &trial.value, goal_met, summary: Summary::new(&trial.report) }
    }
}

#[derive(Template)]
#[template(path = "comparison.html")]
struct ComparisonPage<'a> {
    name: &'a str,
    /// Each with its name.
    cases: Vec<(&'a str, Summary<'a>)>,
    has_stops: bool,
    has_never_started: bool,
    has_energy: bool,
    has_goodput: bool,
    sites: Vec<SiteCharts<'a>>,
}
