//! All output of `chaos`: progress, errors, and reports as tables, JSON or HTML.

pub(crate) mod html;

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use chaos_scenario::history::History;
use chaos_scenario::judge::{Judgement, Verdict};
use chaos_scenario::scenario::Scenario;
use serde_json::json;
use specs::jobfile::API_VERSION;

use crate::ReportFormat;

pub(crate) const BROKEN: u8 = 1;
const UNKNOWN: u8 = 3;
/// The minimum width of the fault column, so that tables of different runs line up.
const SHORTEST: usize = 30;
/// The number of breaches of each promise that a table shows.
const SHOWN_MAX: usize = 5;

/// Prints progress to standard error.
pub(crate) fn progress(what: &str) {
    // Progress is optional, so a closed stream is not an error.
    let _ = writeln!(io::stderr(), "{what}");
}

/// Prints a line of a report.
pub(crate) fn line(what: &str) -> io::Result<()> {
    writeln!(io::stdout(), "{what}")
}

pub(crate) fn print_error(error: &anyhow::Error) {
    let _ = writeln!(io::stderr(), "error: {error:#}");
}

/// Checks before a run that its report can be written, without changing an existing file.
pub(crate) fn check_writable(file: &Path) -> anyhow::Result<()> {
    let opened = fs::File::options().create(true).append(true).open(file);
    opened.map(drop).with_context(|| format!("cannot write {}", file.display()))
}

/// Writes a report or a history to a file.
pub(crate) fn write_file(file: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))
}

/// True if the reader has closed the output, as `head` does.
pub(crate) fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let mut causes = error.chain().filter_map(|it| it.downcast_ref::<io::Error>());
    causes.any(|it| it.kind() == io::ErrorKind::BrokenPipe)
}

pub(crate) fn list(
    scenarios: &[(&str, Scenario)],
    format: ReportFormat,
) -> anyhow::Result<ExitCode> {
    let mut out = io::stdout().lock();
    if matches!(format, ReportFormat::Json) {
        let items: Vec<_> = scenarios
            .iter()
            .map(|(name, it)| json!({"scenario": name, "about": it.about, "known": it.known}))
            .collect();
        let document =
            json!({"apiVersion": API_VERSION, "kind": "ChaosScenarioList", "items": items});
        writeln!(out, "{document:#}")?;
        return Ok(ExitCode::SUCCESS);
    }
    for (name, scenario) in scenarios {
        writeln!(out, "{name:<20} {}", scenario.about)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the verdict and returns its exit code.
pub(crate) fn print(
    name: &str,
    scenario: &Scenario,
    history: &History,
    judged: &Judgement,
    format: ReportFormat,
) -> anyhow::Result<ExitCode> {
    let mut out = io::stdout().lock();
    match format {
        ReportFormat::Json => {
            let document = json!({
                "apiVersion": API_VERSION,
                "kind": "ChaosVerdict",
                "scenario": name,
                "verdict": judged.verdict,
                "checks": judged.checks,
                "missed": judged.missed,
                "known": scenario.known,
                "faults": history.faults,
                "recoveries": judged.recoveries,
                "longest_submission_milliseconds": judged.longest_submission,
            });
            writeln!(out, "{document:#}")?;
        }
        ReportFormat::Table => {
            table(&mut out, name, history, judged)?;
            match (&scenario.known, judged.verdict) {
                (Some(why), Verdict::Broken) => writeln!(out, "this is known: {why}")?,
                (Some(_), Verdict::Held) => {
                    writeln!(
                        out,
                        "it was known to break, and holds: take `known` out of the scenario"
                    )?;
                }
                _ => {}
            }
        }
    }
    Ok(match (judged.verdict, &scenario.known) {
        (Verdict::Held, None) | (Verdict::Broken, Some(_)) => ExitCode::SUCCESS,
        (Verdict::Broken, None) | (Verdict::Held, Some(_)) => ExitCode::from(BROKEN),
        (Verdict::Unknown, _) => ExitCode::from(UNKNOWN),
    })
}

fn table(
    out: &mut impl Write,
    name: &str,
    history: &History,
    judged: &Judgement,
) -> io::Result<()> {
    let width = history.faults.iter().map(|it| it.fault.chars().count()).max();
    let width = width.unwrap_or_default().max(SHORTEST);
    writeln!(out, "\n{:<width$} FROM       UNTIL      HIT", "FAULT")?;
    for fault in &history.faults {
        let [from, until] =
            [fault.from, fault.until].map(|at| format!("{}.{} s", at / 1_000, at % 1_000 / 100));
        writeln!(out, "{:<width$} {from:<10} {until:<10} {}", fault.fault, fault.hit.join(", "))?;
    }
    writeln!(out, "\n   {:<8} {:<50} SEEN", "PROMISE", "")?;
    for check in &judged.checks {
        let mark = if check.broken.is_empty() { "✓" } else { "✗" };
        writeln!(out, "{mark}  {:<8} {:<50} {}", check.promise, check.what, check.seen)?;
        for why in check.broken.iter().take(SHOWN_MAX) {
            writeln!(out, "      {}", why.what)?;
        }
        if let Some(more) = check.broken.len().checked_sub(SHOWN_MAX).filter(|more| *more > 0) {
            writeln!(out, "      and {more} more")?;
        }
    }
    writeln!(out, "\nthe longest submission took {} ms", judged.longest_submission)?;
    for why in &judged.missed {
        writeln!(out, "hit nothing: {why}")?;
    }
    let verdict = match judged.verdict {
        Verdict::Held => "HELD",
        Verdict::Broken => "BROKEN",
        Verdict::Unknown => "UNKNOWN: nothing broke, and a fault hit nothing",
    };
    writeln!(out, "{name}: {verdict}")
}
