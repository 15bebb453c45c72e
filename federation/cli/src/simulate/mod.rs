//! `federation simulate`: what-if simulations with the real planner, in virtual time.

mod args;
mod failures;
mod tables;

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use federation_replay::simulate::compare::{CaseReport, Comparison, compare};
use federation_replay::simulate::file::{self, Case, FileError, Simulation, read_file};
use federation_replay::simulate::prices::{Prices, read_prices};
use federation_replay::simulate::sweep::{SweepReport, sweep};
use federation_replay::simulate::{
    PlannerPolicy, Report, Scenario, SimulateError, SiteSetup, Source, html, simulate,
};
use federation_replay::trace::{Needs, read_jobs};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::Format;
use federation_terminal::output::{line, note};
use specs::fault::FaultCode;
use specs::id::SiteId;

use crate::replay::{Bar, document, read_failure};
use failures::{goodput_lines, print_goodput};
use tables::{CaseLine, GangLine, SiteLine, TrialLine};

pub(crate) use args::SimulateArgs;

const KIND: &str = "Simulation";

pub(crate) fn run(app: &App, args: &SimulateArgs) -> Outcome<()> {
    if args.schema {
        return line(file::SCHEMA, "");
    }
    let mut bar = Bar::new();
    let simulation = match &args.scenario {
        Some(path) => read_file(path, &mut bar).map_err(|error| scenario_failure(path, error))?,
        None => {
            let case =
                Case { name: "as set".to_owned(), scenario: scenario_from_flags(args, &mut bar)? };
            let notes = case.scenario.notes();
            Simulation { name: "Simulation".to_owned(), cases: vec![case], notes, html: None }
        }
    };
    simulation.notes.iter().for_each(|text| note(text));
    let page = args.html.as_deref().or(simulation.html.as_deref());
    match (&args.sweep, simulation.cases.as_slice()) {
        (Some(varied), [case]) => {
            let report = sweep(&case.scenario, varied, args.until.as_ref(), &mut bar);
            bar.end();
            let report = report.map_err(simulation_failure)?;
            write_page(page, || html::sweep_page(&report))?;
            print_sweep(app, args, report)
        }
        (Some(_), _) => {
            Err(Failure::usage("--sweep needs a scenario with one case; this one has several")
                .with_hint("take the list `compare` out of the scenario"))
        }
        (None, [case]) => {
            let report = simulate(&case.scenario, &mut bar);
            bar.end();
            let report = report.map_err(simulation_failure)?;
            write_page(page, || html::page(&report))?;
            print_report(app, args, &report)
        }
        (None, _) => {
            let report = compare(&simulation, &mut bar);
            bar.end();
            let report = report.map_err(simulation_failure)?;
            write_page(page, || html::compare_page(&report))?;
            print_cases(app, args, report)
        }
    }
}

/// The scenario that the flags describe.
fn scenario_from_flags(args: &SimulateArgs, bar: &mut Bar) -> Outcome<Scenario> {
    let mut sources = Vec::new();
    for text in &args.jobs {
        let mut source = source(text, &args.site, bar)?;
        source.filter.of = args.cluster.iter().cloned().collect();
        source.filter.from = args.from;
        source.filter.to = args.to;
        source.options.start_up = args.failures.start_up;
        source.options.checkpoints = args.failures.checkpoints();
        sources.push(source);
    }
    Ok(Scenario {
        sources,
        sites: args.site.clone(),
        load: args.load_scale.clone(),
        shift: args.time_shift.clone(),
        policy: PlannerPolicy {
            spill_after: (!args.no_spill).then_some(args.spill_after),
            ..PlannerPolicy::default()
        },
        poll_interval: args.look,
        prices: prices(args, bar)?,
        failures: args.failures.failures(),
        seed: args.seed,
    })
}

fn scenario_failure(path: &Path, error: FileError) -> Failure {
    match error {
        FileError::Io { source, .. } if source.kind() == ErrorKind::NotFound => {
            Failure::file("read", path, &source)
        }
        FileError::Io { source, .. } => {
            Failure::usage(format!("cannot read {}: {source}", path.display()))
        }
        FileError::Text { ref fault, .. } => {
            let hint = fault.hint();
            Failure::usage(error.to_string()).with_hint(hint)
        }
        FileError::Form(error) => error.into(),
    }
}

/// `FILE`, or `SITE=FILE` if there is such a site.
fn source(text: &str, sites: &[SiteSetup], bar: &mut Bar) -> Outcome<Source> {
    let named = text.split_once('=').and_then(|(site, path)| {
        let site: SiteId = site.parse().ok()?;
        sites.iter().any(|setup| setup.name == site).then_some((site, path))
    });
    let first = sites.first().map(|site| (site.name.clone(), text));
    let (home, path) =
        named.or(first).ok_or_else(|| Failure::usage("there is no site; name one with --site"))?;
    let rows = read_jobs(Path::new(path), Needs::Times, bar).map_err(read_failure)?;
    Ok(Source::new(home, path, Arc::new(rows)))
}

fn prices(args: &SimulateArgs, bar: &mut Bar) -> Outcome<Option<Prices>> {
    let Some(path) = &args.prices else { return Ok(None) };
    read_prices(path, args.watts_per_gpu, bar).map(Some).map_err(read_failure)
}

fn simulation_failure(error: SimulateError) -> Failure {
    Failure::new(code_of(&error), error.to_string())
}

fn code_of(error: &SimulateError) -> FaultCode {
    match error {
        SimulateError::Broken { .. } | SimulateError::Internal(_) | SimulateError::Refused(_) => {
            FaultCode::Internal
        }
        SimulateError::Case { fault, .. } => code_of(fault),
        SimulateError::Row { .. }
        | SimulateError::Sites { .. }
        | SimulateError::Repeated { .. }
        | SimulateError::NoSite { .. }
        | SimulateError::NoJobs
        | SimulateError::PriceClock { .. }
        | SimulateError::Nodes { .. }
        | SimulateError::Range { .. }
        | SimulateError::SiteSize { .. }
        | SimulateError::NeverStarted { .. }
        | SimulateError::Load { .. } => FaultCode::InvalidArgument,
    }
}

/// Writes the HTML page, if one was requested.
fn write_page(path: Option<&Path>, page: impl FnOnce() -> String) -> Outcome<()> {
    let Some(path) = path else { return Ok(()) };
    fs::write(path, page()).map_err(|error| Failure::file("write", path, &error))
}

fn print_report(app: &App, args: &SimulateArgs, report: &Report) -> Outcome<()> {
    print_notes(report);
    let output = app.output(args.format);
    if args.format.format == Format::Json {
        return output.document(KIND, document(report)?);
    }
    let sites: Vec<SiteLine> = report.sites.iter().map(SiteLine).collect();
    output.list(&sites, None)?;
    if args.format.format == Format::Table {
        let mut gangs = Vec::new();
        for site in &report.sites {
            let by_gang = site.wait_by_gang.iter().cloned();
            gangs.extend(by_gang.map(|waits| GangLine { site: site.site.clone(), waits }));
        }
        line("", "\n")?;
        output.list(&gangs, None)?;
        print_goodput(output, goodput_lines(None, report))?;
        print_energy("", report);
    }
    Ok(())
}

/// Prints the energy costs, one line for each site with prices.
fn print_energy(prefix: &str, report: &Report) {
    for site in &report.sites {
        let Some(energy) = &site.energy else { continue };
        let carbon =
            energy.co2_kg.map_or(String::new(), |kg| format!(", {:.1} t CO2", kg / 1_000.0));
        let mwh = energy.kwh / 1_000.0;
        let eur = energy.eur;
        note(&format!("{prefix}{}: {mwh:.1} MWh, {eur:.0} EUR{carbon}", site.site));
    }
}

fn print_sweep(app: &App, args: &SimulateArgs, mut report: SweepReport) -> Outcome<()> {
    if let Some(trial) = report.trials.first() {
        print_notes(&trial.report);
    }
    let output = app.output(args.format);
    if args.format.format == Format::Json {
        report.trials.iter_mut().for_each(|trial| trial.report.forget_series());
        output.document("SimulationSweep", document(&report)?)?;
    } else {
        let lines = report
            .trials
            .iter()
            .flat_map(|trial| trial.report.sites.iter().map(move |site| TrialLine { trial, site }));
        let lines: Vec<TrialLine> = lines.filter(|line| line.site.jobs > 0).collect();
        output.list(&lines, None)?;
        let trials = report.trials.iter();
        print_goodput(output, trials.flat_map(|it| goodput_lines(Some(&it.value), &it.report)))?;
    }
    if let Some(conclusion) = report.conclusion() {
        note(&conclusion);
    } else if report.searched {
        note("without --until only both ends of a range are tried");
    }
    let answers = report.trials.iter().find(|trial| Some(&trial.value) == report.answer.as_ref());
    if let Some(trial) = answers.filter(|_| args.format.format == Format::Table) {
        print_energy(&format!("{} = {}: ", report.varied, trial.value), &trial.report);
    }
    Ok(())
}

fn print_cases(app: &App, args: &SimulateArgs, report: Comparison) -> Outcome<()> {
    let output = app.output(args.format);
    if args.format.format == Format::Json {
        return output.document("SimulationComparison", document(&report)?);
    }
    for CaseReport { case, report } in &report.cases {
        for text in notes_of(report) {
            note(&format!("{case}: {text}"));
        }
    }
    let lines: Vec<CaseLine> = report
        .cases
        .iter()
        .flat_map(|case| case.report.sites.iter().map(move |site| CaseLine { case, site }))
        .collect();
    output.list(&lines, None)?;
    let cases = report.cases.iter();
    print_goodput(output, cases.flat_map(|it| goodput_lines(Some(&it.case), &it.report)))?;
    for CaseReport { case, report } in &report.cases {
        print_energy(&format!("{case}: "), report);
    }
    Ok(())
}

/// Notes on jobs that were left out, were enlarged or never started.
fn notes_of(report: &Report) -> Vec<String> {
    let mut notes = Vec::new();
    if report.rows_without_gpus > 0 {
        notes.push(format!("{} rows need no GPU and were left out", report.rows_without_gpus));
    }
    if report.rounded_gangs > 0 {
        notes.push(format!(
            "{} multi-node jobs do not divide evenly among their nodes, and were rounded up by a \
             GPU or more",
            report.rounded_gangs
        ));
    }
    if report.node_failures.is_some() {
        for site in report.sites.iter().filter(|site| site.finished < site.jobs) {
            notes.push(format!(
                "{} jobs of {} never finished: too few nodes were available, or no retry was left",
                site.jobs - site.finished,
                site.site
            ));
        }
        return notes;
    }
    for site in report.sites.iter().filter(|site| site.never_started > 0) {
        notes.push(format!(
            "{} jobs of {} never started: no site that could run them lends to it",
            site.never_started, site.site
        ));
    }
    notes
}

fn print_notes(report: &Report) {
    notes_of(report).iter().for_each(|text| note(text));
}
