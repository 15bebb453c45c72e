//! `federation gpu …`.

pub(crate) mod classes;
mod limits;
mod release;

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;
use serde_json::{Value, json};
use specs::fault::FaultCode;
use specs::gpu::GpuState;
use specs::id::{GpuIndex, JobId, NodeId};
use specs::unit::Timestamp;
use specs::wire::client::{CordonGpuRequest, Empty, GpuView, GpuViews, ProofView};
use specs::wire::listing::GpuList;
use specs::wire::method::Method;

use crate::app::App;
use crate::client::Stale;
use crate::client::pages;
use crate::error::{Failure, Outcome};
use crate::node::burn_in;
use crate::options::{Format, FormatArgs, parse_gpu};
use crate::output::{self, CellStyle, Item, Listed, Output, note, texts};
use limits::GpuLimitsArgs;
use release::ReleaseArgs;

pub(crate) async fn run(app: &App, command: GpuCommand) -> Outcome<()> {
    match command {
        GpuCommand::Ls { node, unfit, format } => {
            let output = app.output(format);
            let omits_numbers = output.format() != Format::Json;
            let filter = GpuList { node, unfit, omits_numbers, ..GpuList::default() };
            let (views, stale) = all(app, filter).await?;
            output.as_of(stale).list(&views.gpus, Some(views.revision))
        }
        GpuCommand::Show { node, index, format } => {
            show(app, &node, index, app.output(format)).await
        }
        GpuCommand::Limits(args) => limits::run(app, args).await,
        GpuCommand::Quarantine { node, index, why } => withhold(app, node, index, Some(why)).await,
        GpuCommand::Release(args) => release::run(app, args).await,
    }
}

async fn all(app: &App, filter: GpuList) -> Outcome<(GpuViews, Option<Stale>)> {
    let mut client = app.client()?;
    let views = pages::gpus(&mut client, filter).await?;
    Ok((views, client.close().await))
}

async fn show(app: &App, node: &NodeId, index: GpuIndex, output: Output) -> Outcome<()> {
    let filter = GpuList { node: Some(node.clone()), ..GpuList::default() };
    let (views, stale) = all(app, filter).await?;
    let found = views.gpus.iter().find(|it| it.node == *node && it.index == index);
    let view = found.ok_or_else(|| {
        let message = format!("node `{node}` does not exist or has no GPU {index}");
        Failure::new(FaultCode::NotFound, message).with_hint("see `federation gpu ls`")
    })?;
    output.as_of(stale).one(view, Some(views.revision), || {
        let proof = view.proof.as_ref();
        vec![
            ("GPU", view.name()),
            ("Class", view.class.to_string()),
            ("UUID", view.uuid.clone()),
            ("State", state(view)),
            ("Why", view.why.clone()),
            ("Fit", view.fit.to_string()),
            ("Held back", or_none(view.withheld.clone())),
            ("Burn-in requested", or_none(view.wanted.map(|tier| tier.to_string()))),
            ("Burn-in permitted", or_none(view.permitted.map(|tier| tier.to_string()))),
            ("Job", or_none(jobs_text(view))),
            ("Granted to", or_none(view.granted_to.as_ref().map(ToString::to_string))),
            ("Reserved", output::joined(&view.reservations)),
            ("Proof", or_none(proof.map(|it| it.tier.to_string()))),
            ("Passed", or_none(proof.map(|it| output::moment(it.passed_at)))),
            ("Valid for", or_none(proof.map(|it| output::span(it.valid_for)))),
            ("Kernels", or_none(proof.map(|it| it.kernels.clone()))),
            ("Baseline", or_none(proof.map(|it| it.baseline.clone()).filter(|it| !it.is_empty()))),
            ("Below fleet", or_none(burn_in::behind(view))),
            ("Differs", or_none(burn_in::differs(view))),
        ]
    })
}

fn or_none(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".into())
}

async fn withhold(app: &App, node: NodeId, index: GpuIndex, why: Option<String>) -> Outcome<()> {
    let mut client = app.client()?;
    let is_held = why.is_some();
    let name = format!("{node}/{index}");
    let request = CordonGpuRequest { node, index, why };
    let Empty {} = client.change(Method::GpuWithhold, &request).await?;
    client.close().await;
    note(&if is_held {
        format!("{name} takes no new jobs; return it to service with `federation gpu release`")
    } else {
        format!(
            "{name} returns to service: at once if it was declared, otherwise after it has passed \
             a burn-in"
        )
    });
    Ok(())
}

pub(crate) fn state(view: &GpuView) -> String {
    let state = view.state.map_or_else(|| "unchecked".into(), |state| state.to_string());
    if view.spared { format!("{state} (spared)") } else { state }
}

fn jobs(view: &GpuView) -> &[JobId] {
    if view.sharing_jobs.is_empty() { view.job.as_slice() } else { &view.sharing_jobs }
}

fn jobs_text(view: &GpuView) -> Option<String> {
    view.job.map(|_| texts(jobs(view)).join(","))
}

/// Why the GPU accepts no new jobs, or why it perhaps should not.
fn why(view: &GpuView) -> String {
    let wanted = view.wanted.map(|tier| match view.permitted {
        Some(_) => format!("a {tier} burn-in is requested, and may start"),
        None => format!("a {tier} burn-in is requested"),
    });
    let reported = Some(view.why.clone()).filter(|why| !why.is_empty());
    let renewed = view.permitted.map(|tier| format!("{tier} is permitted"));
    let reasons = [view.withheld.clone(), reported, wanted, renewed, burn_in::at_fault(view)];
    reasons.into_iter().flatten().next().unwrap_or_default()
}

fn proof_json(proof: &ProofView) -> Value {
    json!({
        "tier": proof.tier.as_str(),
        "passed_at": output::moment_ms(proof.passed_at),
        "valid_for_ms": proof.valid_for.0,
        "kernels": proof.kernels,
        "agent": proof.agent,
        "baseline": Some(&proof.baseline).filter(|proof| !proof.is_empty()),
    })
}

impl Listed for GpuView {
    const KIND: &'static str = "Gpu";
    const HEADERS: &'static [&'static str] =
        &["NODE", "GPU", "CLASS", "STATE", "FIT", "JOB", "GRANTED TO", "PROOF", "AGE", "WHY"];

    fn row(&self, now: Timestamp) -> Vec<Item> {
        let cell_style = match self.state {
            Some(GpuState::Healthy) | None => CellStyle::Good,
            Some(GpuState::Discovered | GpuState::BurningIn | GpuState::Resetting) => {
                CellStyle::Busy
            }
            Some(GpuState::Suspect | GpuState::Quarantined | GpuState::Rma) => CellStyle::Bad,
        };
        vec![
            Item::of(&self.node),
            Item::of(self.index),
            Item::of(&self.class),
            Item::with(cell_style, state(self)),
            Item::of(self.fit),
            Item::maybe(jobs_text(self)),
            Item::maybe(self.granted_to.as_ref()),
            Item::maybe(self.proof.as_ref().map(|it| it.tier)),
            Item::maybe(self.proof.as_ref().map(|it| output::age(it.passed_at, now))),
            Item::of(why(self)),
        ]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.node, self.index)
    }

    fn json(&self) -> Value {
        json!({
            "node": self.node.as_str(),
            "index": self.index.0,
            "class": self.class.as_str(),
            "uuid": self.uuid,
            "memory_mib": self.memory_mib,
            "state": self.state.map(GpuState::as_str),
            "why": self.why,
            "fit": self.fit,
            "withheld": self.withheld,
            "spared": self.spared,
            "wanted": self.wanted.map(specs::gpu::BurnInTier::as_str),
            "permitted": self.permitted.map(specs::gpu::BurnInTier::as_str),
            "last_burn_in": self.last.as_ref().map(burn_in::result_json),
            "behind": self.behind.iter().map(burn_in::slow_metric_json).collect::<Value>(),
            "differs": self.differs.iter().map(burn_in::mismatch_json).collect::<Value>(),
            "job": self.job.map(|job| job.to_string()),
            "jobs": texts(jobs(self)),
            "granted_to": self.granted_to.as_ref().map(ToString::to_string),
            "reservations": texts(&self.reservations),
            "proof": self.proof.as_ref().map(proof_json),
        })
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum GpuCommand {
    /// List the GPUs
    #[command(visible_alias = "list")]
    Ls {
        /// Only GPUs of one node
        #[arg(long)]
        node: Option<NodeId>,
        /// Only GPUs that accept no new jobs
        #[arg(long)]
        unfit: bool,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Show one GPU
    Show {
        /// The GPU's node
        node: NodeId,
        /// The GPU's index on the node
        #[arg(value_parser = parse_gpu)]
        index: GpuIndex,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Show or set how many GPUs may be tested or quarantined at once
    Limits(GpuLimitsArgs),
    /// Take a GPU out of service; running jobs continue, unless the agent has found the GPU faulty
    Quarantine {
        /// The GPU's node
        node: NodeId,
        /// The GPU's index on the node
        #[arg(value_parser = parse_gpu)]
        index: GpuIndex,
        /// The reason, shown in `federation gpu ls`
        #[arg(long, default_value = "an operator said so", value_name = "TEXT",
            value_parser = NonEmptyStringValueParser::new())]
        why: String,
    },
    /// Return withheld, suspect or quarantined GPUs to service; each must pass a burn-in first
    Release(ReleaseArgs),
}
