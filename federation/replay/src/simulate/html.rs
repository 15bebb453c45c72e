//! Renders a report as a self-contained HTML page: no scripts, no external resources, and the
//! reader's light or dark colour scheme.

mod compare;

use std::fmt::Write;

pub use crate::simulate::html::compare::compare_page;
use crate::simulate::plot::{Bars, Chart, PlotLine, bars, escape, number};
use crate::simulate::report::{Energy, Report, Series, SiteReport, Waits};
use crate::simulate::sweep::SweepReport;

const HOUR: f64 = 3_600.0;
const DAY: f64 = 86_400.0;
/// The axis of waits ends at this multiple of the goal's bound.
const BOUNDS_SHOWN: f64 = 6.0;

/// The number of distinct colours of lines and bars.
const COLOURS: usize = 8;

const STYLE: &str = "\
:root{color-scheme:light dark;--bg:#fbfbfa;--card:#fff;--ink:#1c2024;--soft:#5b636b;--rule:#dfe3e6;\
--c1:#1f6feb;--c2:#d9730d;--c3:#1a8f5a;--c4:#8b5cd6;\
--c5:#c2477f;--c6:#6b7280;--c7:#0e8fa8;--c8:#8a6d1a;--bad:#c62828}\
@media(prefers-color-scheme:dark){:root{--bg:#14171a;--card:#1c2024;--ink:#e8eaed;--soft:#9aa3ab;\
--rule:#333a40;--c1:#6ea8ff;--c2:#f2a65a;--c3:#5cc998;--c4:#b79af0;\
--c5:#f08ab8;--c6:#a3adb8;--c7:#56c7dd;--c8:#d4b85a;--bad:#ff7b72}}\
*{box-sizing:border-box}body{margin:0;background:var(--bg);color:var(--ink);\
font:15px/1.45 system-ui,-apple-system,'Segoe UI','DejaVu Sans',sans-serif}\
main{max-width:1360px;margin:0 auto;padding:28px 24px 48px}h1{font-size:24px;margin:0 0 4px}\
h2{font-size:19px;margin:36px 0 10px}p{margin:4px 0 14px;color:var(--soft)}\
.answer{color:var(--ink);font-size:17px}.scroll{overflow-x:auto}\
table{border-collapse:collapse;background:var(--card);width:100%;font-variant-numeric:tabular-nums;font-size:14px}\
th,td{padding:6px 8px;border-bottom:1px solid var(--rule);text-align:right;white-space:nowrap}\
th{font-weight:600;color:var(--soft);font-size:12.5px}th:first-child,td:first-child,.text{text-align:left}\
td:first-child{white-space:normal;min-width:9em}\
.grid2{display:grid;grid-template-columns:repeat(auto-fit,minmax(min(440px,100%),1fr));gap:16px}\
figure{margin:0;background:var(--card);border:1px solid var(--rule);border-radius:8px;padding:12px 14px}\
figcaption{display:flex;flex-wrap:wrap;justify-content:space-between;gap:4px 16px;margin-bottom:6px}\
.keys{display:flex;flex-wrap:wrap;gap:4px 14px;color:var(--soft);font-size:13px}\
.key i{display:inline-block;width:11px;height:11px;border-radius:2px;margin-right:5px}\
.k1{background:var(--c1)}.k2{background:var(--c2)}.k3{background:var(--c3)}.k4{background:var(--c4)}\
.k5{background:var(--c5)}.k6{background:var(--c6)}.k7{background:var(--c7)}.k8{background:var(--c8)}\
svg{display:block;width:100%;height:auto}svg text{fill:var(--ink);font-size:11.5px}\
svg .unit,svg .note{fill:var(--soft);font-size:11.5px}svg .grid{stroke:var(--rule);stroke-width:1}\
svg .axis{stroke:var(--soft);stroke-width:1}svg .line{fill:none;stroke-width:1.6}\
svg .area{stroke:none;fill-opacity:.22}svg .bound{stroke:var(--bad);stroke-width:1.3;stroke-dasharray:5 4}\
svg .open{fill-opacity:.25}\
.line.c1{stroke:var(--c1)}.line.c2{stroke:var(--c2)}.line.c3{stroke:var(--c3)}.line.c4{stroke:var(--c4)}\
.line.c5{stroke:var(--c5)}.line.c6{stroke:var(--c6)}.line.c7{stroke:var(--c7)}.line.c8{stroke:var(--c8)}\
.area.c1,.bar.c1,.dot.c1{fill:var(--c1)}.area.c2,.bar.c2,.dot.c2{fill:var(--c2)}\
.area.c3,.bar.c3,.dot.c3{fill:var(--c3)}.area.c4,.bar.c4,.dot.c4{fill:var(--c4)}\
.area.c5,.bar.c5,.dot.c5{fill:var(--c5)}.area.c6,.bar.c6,.dot.c6{fill:var(--c6)}\
.area.c7,.bar.c7,.dot.c7{fill:var(--c7)}.area.c8,.bar.c8,.dot.c8{fill:var(--c8)}\
@media(max-width:600px){main{padding:16px 12px 32px}figure{overflow-x:auto}svg{min-width:520px}}";

/// The page of one simulation.
#[must_use]
pub fn page(report: &Report) -> String {
    let mut body = String::new();
    let _ = write!(body, "<h1>Simulation</h1>{}", scope(report));
    body.push_str(&summary(report));
    body.push_str(&sites(report));
    document("Simulation", &body)
}

/// The page of a sweep: all trials, and the plots of the answer or else of the last trial.
#[must_use]
pub fn sweep_page(sweep: &SweepReport) -> String {
    let varied = escape(&sweep.varied);
    let mut body = format!("<h1>Sweep of {varied}</h1>");
    if let Some(trial) = sweep.trials.first() {
        body.push_str(&scope(&trial.report));
    }
    let answer = sweep.conclusion().map_or(String::new(), |text| format!("{}.", escape(&text)));
    let _ = write!(body, "<p class=\"answer\">{answer}</p>");
    body.push_str("<div class=\"grid2\">");
    body.push_str(&trials_chart(sweep));
    body.push_str(&trials_spill(sweep));
    body.push_str("</div><h2>Values tried</h2>");
    body.push_str(&trials_table(sweep));
    let answered = sweep.trials.iter().find(|trial| Some(&trial.value) == sweep.answer.as_ref());
    if let Some(trial) = answered.or(sweep.trials.last()) {
        let _ = write!(body, "<h2>{varied} = {}</h2>", escape(&trial.value));
        body.push_str(&summary(&trial.report));
        body.push_str(&sites(&trial.report));
    }
    document(&format!("Sweep of {varied}"), &body)
}

fn document(title: &str, body: &str) -> String {
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width,initial-scale=1\">\
         <title>{title}</title><style>{STYLE}</style></head>\n<body><main>\n{body}</main></body></html>\n"
    )
}

fn scope(report: &Report) -> String {
    let failures = report
        .node_failures
        .map_or("nothing fails".into(), |count| format!("nodes fail {count} times"));
    format!(
        "<p>{} jobs came in {}; the last of them ended after {}. All decisions are those of the \
         planner, in virtual time; {failures}, and links, logs and launches take no time. \
         Seed {}.</p>",
        number(report.jobs as f64),
        span(Some(report.span_s)),
        span(Some(report.end_s)),
        report.seed
    )
}

/// Formats a span in its two largest units.
fn span(seconds: Option<f64>) -> String {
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

fn percent(fraction: f64) -> String {
    format!("{:.1} %", 100.0 * fraction)
}

/// A dash in place of `text` if no job was submitted at the site.
fn wait_cell(site: &SiteReport, text: String) -> String {
    if site.jobs > 0 { text } else { "-".to_owned() }
}

fn energy_cell(site: &SiteReport, value: fn(&Energy) -> Option<f64>) -> String {
    site.energy.as_ref().and_then(value).map_or("-".to_owned(), number)
}

/// The name of a column, and the function that computes its cell for a site.
type SiteColumn = (&'static str, fn(&SiteReport) -> String);

const GOODPUT_COLUMN: SiteColumn =
    ("goodput", |site| site.goodput.map_or("-".to_owned(), |shares| percent(shares.kept)));

const ENERGY_COLUMNS: [SiteColumn; 3] = [
    ("MWh", |site| energy_cell(site, |energy| Some(energy.kwh / 1_000.0))),
    ("EUR", |site| energy_cell(site, |energy| Some(energy.eur.round()))),
    ("t CO2", |site| energy_cell(site, |energy| energy.co2_kg.map(|kg| kg / 1_000.0))),
];

fn class(header: &str) -> &'static str {
    match header {
        "case" | "site" | "goal met" => " class=\"text\"",
        _ => "",
    }
}

fn table(headers: &[&str], rows: &[Vec<String>]) -> String {
    let mut text = "<div class=\"scroll\"><table><tr>".to_owned();
    for header in headers {
        let _ = write!(text, "<th{}>{}</th>", class(header), escape(header));
    }
    text.push_str("</tr>");
    for row in rows {
        text.push_str("<tr>");
        for (header, cell) in headers.iter().zip(row) {
            let _ = write!(text, "<td{}>{}</td>", class(header), escape(cell));
        }
        text.push_str("</tr>");
    }
    text.push_str("</table></div>\n");
    text
}

fn summary(report: &Report) -> String {
    let mut columns: Vec<SiteColumn> = vec![
        ("site", |site| site.site.clone()),
        ("GPUs", |site| number(f64::from(site.gpus))),
        ("lends", |site| number(f64::from(site.lent_gpus_max))),
        ("own jobs", |site| number(site.jobs as f64)),
        ("mean wait", |site| wait_cell(site, span(site.mean_wait_s))),
        ("median", |site| wait_cell(site, whole_span(site.p50_wait_s))),
        ("95 %", |site| wait_cell(site, whole_span(site.p95_wait_s))),
        ("longest", |site| wait_cell(site, whole_span(site.max_wait_s))),
        ("in use", |site| percent(site.utilisation)),
        ("stranded", |site| percent(site.stranded)),
        ("jobs that left", |site| number(site.spilled_jobs as f64)),
        ("GPU-h out", |site| number(site.spilled_gpu_hours_out.round())),
        ("GPU-h in", |site| number(site.spilled_gpu_hours_in.round())),
    ];
    columns.extend(report.has_interruptions.then_some(GOODPUT_COLUMN));
    if report.sites.iter().any(|site| site.energy.is_some()) {
        columns.extend(ENERGY_COLUMNS);
    }
    let headers: Vec<&str> = columns.iter().map(|(name, _)| *name).collect();
    let rows = report.sites.iter().map(|site| columns.iter().map(|(_, cell)| cell(site)).collect());
    table(&headers, &rows.collect::<Vec<_>>())
}

/// The label of the time axis, and the seconds of its unit.
fn time_axis(report: &SiteReport) -> (&'static str, f64) {
    let all = report.series.step_s * report.series.utilisation.len() as f64;
    if all > 3.0 * DAY {
        ("days since the first job", DAY)
    } else {
        ("hours since the first job", HOUR)
    }
}

fn over_time<'a>(
    site: &SiteReport,
    name: &'a str,
    colour: u32,
    is_filled: bool,
    values: &[f64],
    scale: f64,
) -> PlotLine<'a> {
    let (_, unit) = time_axis(site);
    let step = site.series.step_s;
    let points = values.iter().enumerate();
    let points = points.map(|(nth, value)| ((nth as f64 + 0.5) * step / unit, value * scale));
    PlotLine { name, colour, is_filled, points: points.collect() }
}

fn sites(report: &Report) -> String {
    let mut body = String::new();
    for site in &report.sites {
        let _ = write!(body, "<h2>{}</h2><div class=\"grid2\">", escape(&site.site));
        body.push_str(&utilisation(site));
        body.push_str(&fragments(site));
        if site.jobs > 0 {
            body.push_str(&queue(site));
            body.push_str(&spilled_work(site));
            body.push_str(&waits("Wait by gang size (GPUs)", &site.wait_by_gang));
            body.push_str(&waits("Wait by tenant (most GPU-hours first)", &site.wait_by_tenant));
        }
        body.push_str("</div>\n");
    }
    body
}

fn utilisation(site: &SiteReport) -> String {
    let series = &site.series;
    Chart {
        title: "GPUs in use",
        x_unit: time_axis(site).0,
        y_unit: "% of the site's GPUs",
        y_least: 100.0,
        y_most: f64::INFINITY,
        bound: None,
        lines: vec![
            over_time(site, "all jobs", 1, true, &series.utilisation, 100.0),
            over_time(site, "of these, jobs of other sites", 2, true, &series.guests, 100.0),
        ],
    }
    .draw()
}

fn fragments(site: &SiteReport) -> String {
    let series = &site.series;
    Chart {
        title: "Fragmentation",
        x_unit: time_axis(site).0,
        y_unit: "% of the site's GPUs",
        y_least: 5.0,
        y_most: f64::INFINITY,
        bound: None,
        lines: vec![
            over_time(site, "free, on nodes in use", 4, true, &series.stranded, 100.0),
            over_time(site, "granted and idle", 2, false, &series.granted_idle, 100.0),
        ],
    }
    .draw()
}

fn queue(site: &SiteReport) -> String {
    Chart {
        title: "Queue: GPUs that waiting jobs ask for",
        x_unit: time_axis(site).0,
        y_unit: "GPUs",
        y_least: f64::from(site.gpus) / 10.0,
        y_most: f64::INFINITY,
        bound: None,
        lines: vec![over_time(site, "GPUs asked for", 1, true, &site.series.queued_gpus, 1.0)],
    }
    .draw()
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

fn spilled_work(site: &SiteReport) -> String {
    let sums = cumulative_spill(&site.series);
    Chart {
        title: "Spilled work of its jobs, summed up",
        x_unit: time_axis(site).0,
        y_unit: "GPU-hours",
        y_least: 1.0,
        y_most: f64::INFINITY,
        bound: None,
        lines: vec![over_time(site, "GPU-hours at other sites", 3, true, &sums, 1.0)],
    }
    .draw()
}

fn waits(title: &str, all: &[Waits]) -> String {
    let groups = all.iter().map(|waits| Bars {
        name: group_label(&waits.of, waits.jobs),
        values: vec![waits.mean_s, waits.p95_s.map(|seconds| seconds as f64)],
    });
    bars(title, &[(1, "mean"), (2, "95th percentile")], &groups.collect::<Vec<_>>(), span)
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

/// One point for each trial that has a value. Its x is the trial's value if that is a number, and
/// otherwise its index.
fn trial_points(sweep: &SweepReport, value: impl Fn(&Report) -> Option<f64>) -> Vec<(f64, f64)> {
    let points = sweep.trials.iter().enumerate().filter_map(|(nth, trial)| {
        let x = trial.value.trim_end_matches('s').parse().unwrap_or(nth as f64);
        Some((x, value(&trial.report)?))
    });
    points.collect()
}

fn trials_chart(sweep: &SweepReport) -> String {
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
    Chart {
        title: &title,
        x_unit: &sweep.varied,
        y_unit: "minutes",
        y_least: 0.1,
        y_most: most,
        bound: bound.map(|bound| (bound, sweep.goal.clone().unwrap_or_default())),
        lines: vec![
            PlotLine { name: "mean", colour: 1, is_filled: false, points: means },
            PlotLine { name: "95th percentile", colour: 2, is_filled: false, points: p95 },
        ],
    }
    .draw()
}

fn trials_spill(sweep: &SweepReport) -> String {
    let points = trial_points(sweep, |report| {
        Some(report.sites.iter().map(|site| site.spilled_gpu_hours_out).sum())
    });
    Chart {
        title: "Spilled work",
        x_unit: &sweep.varied,
        y_unit: "GPU-hours",
        y_least: 1.0,
        y_most: f64::INFINITY,
        bound: None,
        lines: vec![PlotLine {
            name: "GPU-hours away from home",
            colour: 3,
            is_filled: false,
            points,
        }],
    }
    .draw()
}

fn trials_table(sweep: &SweepReport) -> String {
    let headers = [
        "value",
        "goal met",
        "site",
        "mean wait",
        "median",
        "95 %",
        "longest",
        "in use",
        "GPU-h out",
        "never started",
    ];
    let mut rows = Vec::new();
    for trial in &sweep.trials {
        for site in trial.report.sites.iter().filter(|site| site.jobs > 0) {
            let met = trial.met.map_or("-", |met| if met { "yes" } else { "no" });
            rows.push(vec![
                trial.value.clone(),
                met.to_owned(),
                site.site.clone(),
                span(site.mean_wait_s),
                whole_span(site.p50_wait_s),
                whole_span(site.p95_wait_s),
                whole_span(site.max_wait_s),
                percent(site.utilisation),
                number(site.spilled_gpu_hours_out.round()),
                number(site.never_started as f64),
            ]);
        }
    }
    table(&headers, &rows)
}
