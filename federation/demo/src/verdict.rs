//! Prints the demo's result: the jobs, the checks and the verdict.

use federation_client::display::{joined, moment_ms};
use federation_client::documents::job::state_text;
use federation_client::documents::{CellStyle, Item, Listed};
use federation_terminal::error::Outcome;
use federation_terminal::options::Format;
use federation_terminal::output::{self, Output};
use serde_json::{Value, json};
use specs::unit::Timestamp;
use specs::wire::client::JobView;

use super::cluster::SitePlan;
use super::story::StoryReport;
use super::verify::{Check, is_spilled};
use super::{HOME, HOST, gpus};

pub(super) fn print(output: Output, report: &StoryReport, checks: &[Check]) -> Outcome<()> {
    let is_good = checks.iter().all(|check| check.has_passed);
    let seen = &report.seen;
    let training = seen.training.as_ref();
    let views = seen.jobs.iter().map(|(_, view)| view).chain(training.map(|it| &it.view));
    let jobs: Vec<DemoJob<'_>> = views.map(DemoJob).collect();
    if output.format() == Format::Json {
        let training = training.map(|training| {
            json!({
                "id": training.view.id.to_string(),
                "steps_during_cut": training.steps_during_cut,
                "result": training.model.trim(),
            })
        });
        let document = json!({
            "ok": is_good,
            "startup_ms": report.startup.0,
            "proofs_ms": report.proofs.0,
            "sites": [site_json(HOME), site_json(HOST)],
            "gpus": gpus::json(&seen.gpus),
            "jobs": jobs.iter().map(Listed::json).collect::<Vec<_>>(),
            "spilled": seen.spilled().len(),
            "training": training,
            "checks": checks.iter().map(Listed::json).collect::<Vec<_>>(),
        });
        return output.document("Demo", document);
    }
    if !jobs.is_empty() {
        output.list(&jobs, None)?;
        output::line("", "\n")?;
    }
    output.list(checks, None)?;
    let verdict = if is_good {
        format!("\nGOOD: all {} checks passed.", checks.len())
    } else {
        "\nNOT GOOD: see the lines marked ✗ above.".to_owned()
    };
    output::line(&verdict, "\n")
}

fn site_json(plan: SitePlan) -> Value {
    json!({
        "name": plan.name,
        "controllers": plan.controllers,
        "nodes": plan.nodes,
        "gpus": plan.gpus(),
    })
}

impl Listed for Check {
    const KIND: &'static str = "Check";
    const HEADERS: &'static [&'static str] = &["", "CHECK", "OBSERVED"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let mark = if self.has_passed {
            Item::with(CellStyle::Good, "✓")
        } else {
            Item::with(CellStyle::Bad, "✗")
        };
        vec![mark, Item::of(self.name), Item::of(&self.detail)]
    }

    fn name(&self) -> String {
        self.name.to_owned()
    }

    fn json(&self) -> Value {
        json!({ "name": self.name, "ok": self.has_passed, "detail": self.detail })
    }
}

/// A job in the demo's table.
struct DemoJob<'a>(&'a JobView);

impl Listed for DemoJob<'_> {
    const KIND: &'static str = "Job";
    const HEADERS: &'static [&'static str] =
        &["JOB", "GPUS", "STATE", "SITE", "NODES", "ATTEMPT", "WAITED", "RAN"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let view = self.0;
        let site = view.host.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string);
        vec![
            Item::of(name_of(view)),
            Item::of(view.spec.gpus()),
            Item::of(state_text(view)),
            Item::with(if is_spilled(view) { CellStyle::Good } else { CellStyle::Plain }, site),
            Item::of(joined(&view.nodes)),
            Item::of(view.epoch),
            Item::of(between(view.submitted_at, view.started_at)),
            Item::of(between(view.started_at, view.finished_at)),
        ]
    }

    fn name(&self) -> String {
        self.0.id.to_string()
    }

    fn json(&self) -> Value {
        let view = self.0;
        json!({
            "id": view.id.to_string(),
            "name": name_of(view),
            "home": view.home.as_str(),
            "host": view.host.as_ref().map(ToString::to_string),
            "gpus": view.spec.gpus().0,
            "epoch": view.epoch.0,
            "state": view.state.as_str(),
            "exit_code": view.exit_code,
            "submitted_ms": moment_ms(view.submitted_at),
            "started_ms": moment_ms(view.started_at),
            "finished_ms": moment_ms(view.finished_at),
        })
    }
}

/// A job's name, with its index if it is an element of an array.
fn name_of(view: &JobView) -> String {
    if view.spec.array > 1 {
        return format!("{}[{}]", view.spec.name(), view.array_index);
    }
    view.spec.name().to_owned()
}

fn between(from: Timestamp, to: Timestamp) -> String {
    if from == Timestamp::ZERO || to == Timestamp::ZERO {
        return "-".to_owned();
    }
    let millis = to.minus(from).0;
    format!("{}.{} s", millis / 1_000, millis % 1_000 / 100)
}
