//! `federation apply`, `diff` and `export`: a site's settings as one file.
//!
//! ```text
//!   site ─▶ current ─┬─▶ desired ─▶ plan ─▶ checks, rehearsal ─▶ steps ─▶ shown, or sent
//!   file ────────────┘
//! ```
//!
//! # Invariants
//! * Nothing is sent before all steps are checked.
//! * Steps are computed from the site's present state, so a second run continues the first.
//! * A file has no secret. It has neither the site's name nor its country, so that a copy for
//!   another site cannot change where that site is taken to be.

mod access_plan;
mod checks;
mod current;
mod defaults;
mod desired;
mod format;
mod plan;
mod rehearsal;
pub(crate) mod source;
mod step;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod values;

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use federation_client::Client;
use federation_client::documents::job_file::yaml;
use federation_terminal::app::{App, shutdown_signal};
use federation_terminal::error::{EXIT_INTERRUPTED, Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::{self, Output, note};
use serde_json::{Value, json};
use specs::jobfile::{JobFileError, Path};
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::{LendRuleRequest, PrincipalView};
use specs::wire::method::rpc;

use current::{CurrentSite, user_entry};
use desired::{DesiredSite, to_tree};
use format::{SiteFile, entries};
use source::SourceFile;
use step::{ApplyStep, SiteRequest};

/// The order in which `export` prints the keys of a file.
const SECTIONS: [&str; 10] = [
    "apiVersion",
    "kind",
    "settings",
    "weights",
    "costs",
    "lend",
    "accounts",
    "prices",
    "users",
    "sso",
];
/// An interrupted run lists this many of the remaining steps.
const LEFT_SHOWN_MAX: usize = 20;

#[derive(Debug, Args)]
pub(crate) struct SiteFileArgs {
    /// The site's file, in YAML, JSON or TOML; `-` reads stdin
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    file: PathBuf,
    /// Also remove what the file's sections lack: users, groups, limits, prices and lend rules
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SiteExportArgs {
    /// Print this site's entry for a members file instead
    #[arg(long, conflicts_with = "format")]
    pub(crate) member: bool,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value = "yaml")]
    format: SiteFileFormat,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum SiteFileFormat {
    Yaml,
    Json,
}

struct CheckedPlan {
    client: Client,
    steps: Vec<ApplyStep>,
    caller: PrincipalView,
}

pub(crate) async fn export(app: &App, args: &SiteExportArgs) -> Outcome<()> {
    let mut client = app.consistent_client()?;
    let current = Box::pin(current::read(&mut client)).await?;
    let tree = to_tree(&current.file);
    client.close().await;
    let costs = &current.costs;
    let prices = costs.prices.iter().map(|price| Some(price.signal));
    let mut figures = prices.chain([costs.energy, costs.pue, costs.carbon, costs.water]).flatten();
    if figures.any(|figure| figure.expires_after > Millis::ZERO) {
        note("note: costs that expire are not in the file; see `federation site costs ls`");
    }
    match args.format {
        SiteFileFormat::Json => output::line(&format!("{tree:#}"), "\n"),
        SiteFileFormat::Yaml => output::line(&yaml_text(&tree), ""),
    }
}

fn yaml_text(tree: &Value) -> String {
    SECTIONS.iter().map(|name| yaml(&json!({ *name: tree[name] }))).collect()
}

/// Exits with 1 if `apply` would change something, as `diff` and `kubectl diff` do.
pub(crate) async fn diff(app: &App, args: SiteFileArgs) -> Outcome<()> {
    let CheckedPlan { client, steps, .. } = prepare(app, &args).await?;
    client.close().await;
    let output = app.output(args.format);
    match output.format() {
        Format::Json => {
            let changes: Vec<Value> = steps.iter().map(ApplyStep::json).collect();
            output.document("SiteChanges", json!({ "changes": changes }))?;
        }
        Format::Table | Format::Name => steps.iter().try_for_each(|step| print(output, step))?,
    }
    if steps.is_empty() { Ok(()) } else { Err(Failure::Exit(1)) }
}

pub(crate) async fn apply(app: &App, args: SiteFileArgs) -> Outcome<()> {
    let CheckedPlan { mut client, steps, caller } = prepare(app, &args).await?;
    for method in steps.iter().flat_map(|step| &step.requests).map(SiteRequest::method) {
        if !caller.methods.iter().any(|name| name == method.as_str()) {
            return Err(method.refusal(caller.user.as_str()).into());
        }
    }
    let output = app.output(args.format);
    let interrupted = shutdown_signal(app, || ())?;
    let mut count = 0;
    let outcome = tokio::select! {
        outcome = Box::pin(send_all(&mut client, output, &steps, &mut count)) => outcome,
        () = interrupted => Err(Failure::Exit(EXIT_INTERRUPTED)),
    };
    client.close().await;
    let (done, left) = steps.split_at(count);
    if output.format() == Format::Json {
        let [done, left] = [done, left].map(|it| Vec::from_iter(it.iter().map(ApplyStep::json)));
        output.document("SiteChanges", json!({ "changes": done, "left": left }))?;
    }
    note_outcome(done, left);
    outcome
}

/// Reads the file and the site, and returns the checked steps.
async fn prepare(app: &App, args: &SiteFileArgs) -> Outcome<CheckedPlan> {
    let source = SourceFile::read(&args.file, format::KIND)?;
    let file: SiteFile = source.parse()?;
    let parsed = to_tree(&file);
    for (name, section) in source.parse::<serde_json::Map<String, Value>>()? {
        checks::check_spellings(&section, &parsed[&name], &Path::of(&name))
            .map_err(|error| source.locate(error))?;
    }
    let mut client = app.consistent_client()?;
    let current = Box::pin(current::read(&mut client)).await?;
    client.require_version(ClusterVersion::V35, "a site's file").await?;
    let now = app.env().clock.wall();
    let checked = async {
        let (desired, steps) = steps_for(&current, &file, args.prune, now)?;
        rehearsal::check(client.site(), &current, &steps, now)?;
        checks::check_issuers(&current.file, &desired.file).await?;
        Ok((desired, steps))
    };
    let (desired, steps) = Box::pin(checked).await.map_err(|error| source.locate(error))?;
    desired.notes.iter().for_each(|text| note(&format!("note: {text}")));
    for warning in checks::warnings(&mut client, &current, &desired.file).await? {
        note(&format!("warning: {warning}"));
    }
    note_recalls(&mut client, &steps).await;
    let pruned = desired::combine(&current, &file, true, now);
    if !args.prune && pruned.is_ok_and(|pruned| pruned.file != desired.file) {
        note("note: the site has more than the file; `federation diff --prune` lists it");
    }
    Ok(CheckedPlan { client, steps, caller: current.caller })
}

fn steps_for(
    current: &CurrentSite,
    file: &SiteFile,
    prunes: bool,
    now: Timestamp,
) -> Result<(DesiredSite, Vec<ApplyStep>), JobFileError> {
    let desired = desired::combine(current, file, prunes, now)?;
    checks::check_changes(&current.file, &desired.file)?;
    let mut steps = plan::steps(&current.file, &desired.file, &current.costs);
    for (name, user) in entries(&desired.file.users) {
        let Some(signed_in) = current.group_users.get(&name.0) else { continue };
        let object = format!("user {}", name.0);
        for step in steps.iter_mut().filter(|step| step.object == object) {
            access_plan::take_over(step, &name.0, &user_entry(signed_in), user);
        }
    }
    Ok((desired, steps))
}

/// A user who may not change lend rules gets no note.
async fn note_recalls(client: &mut Client, steps: &[ApplyStep]) {
    for request in steps.iter().flat_map(|step| &step.requests) {
        let SiteRequest::Lend(request) = request else { continue };
        let request = LendRuleRequest { is_dry_run: true, ..request.clone() };
        let guests = client.query(rpc::LendSet, &request).await.map_or(0, |it| it.guests.len());
        if guests > 0 {
            note(&format!("warning: the lend rules recall jobs of peers: {guests}"));
        }
    }
}

/// Counts the completed steps in `count`, which outlives an interruption.
async fn send_all(
    client: &mut Client,
    output: Output,
    steps: &[ApplyStep],
    count: &mut usize,
) -> Outcome<()> {
    for step in steps {
        for request in &step.requests {
            request.send(client).await?;
        }
        *count += 1;
        if output.format() != Format::Json {
            // A closed pipe must not leave the site half changed.
            let _ = print(output, step);
        }
    }
    Ok(())
}

fn print(output: Output, step: &ApplyStep) -> Outcome<()> {
    let text = if output.format() == Format::Name { step.object.clone() } else { step.to_string() };
    output::line(&text, "\n")
}

fn note_outcome(done: &[ApplyStep], left: &[ApplyStep]) {
    let requests = done.iter().flat_map(|step| &step.requests);
    requests.filter_map(SiteRequest::advice).collect::<BTreeSet<_>>().into_iter().for_each(note);
    if left.is_empty() {
        return note(&format!("the site matches the file; changes: {}", done.len()));
    }
    let total = done.len() + left.len();
    note(&format!("{} of {total} changes are done; repeat the command for the rest:", done.len()));
    left.iter().take(LEFT_SHOWN_MAX).for_each(|step| note(&format!("  {}", step.summary())));
    if left.len() > LEFT_SHOWN_MAX {
        note(&format!("  and {} more, which `federation diff` lists", left.len() - LEFT_SHOWN_MAX));
    }
}
