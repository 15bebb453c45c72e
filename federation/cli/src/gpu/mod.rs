//! `federation gpu …`.

pub(crate) mod classes;
mod limits;
mod release;

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;
use federation_client::documents::Listed;
use federation_client::documents::burn_in::{behind, differs};
use federation_client::documents::gpu::{jobs_text, state};
use federation_client::{Stale, display, pages};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs, parse_gpu};
use federation_terminal::output::{Output, note};
use specs::fault::FaultCode;
use specs::id::{GpuIndex, NodeId};
use specs::wire::client::{CordonGpuRequest, GpuViews};
use specs::wire::listing::GpuList;
use specs::wire::method::rpc;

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
            ("Reserved", display::joined(&view.reservations)),
            ("Proof", or_none(proof.map(|it| it.tier.to_string()))),
            ("Passed", or_none(proof.map(|it| display::moment(it.passed_at)))),
            ("Valid for", or_none(proof.map(|it| display::span(it.valid_for)))),
            ("Kernels", or_none(proof.map(|it| it.kernels.clone()))),
            ("Baseline", or_none(proof.map(|it| it.baseline.clone()).filter(|it| !it.is_empty()))),
            ("Below fleet", or_none(behind(view))),
            ("Differs", or_none(differs(view))),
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
    client.call(rpc::GpuWithhold, &request).await?;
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

#[derive(Debug, Subcommand)]
pub(crate) enum GpuCommand {
    /// List the GPUs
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
