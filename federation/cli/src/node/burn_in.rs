//! `federation node burn-in …`.

use clap::Subcommand;
use federation_client::documents::burn_in::BurnInRow;
use federation_client::pages;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{FormatArgs, parse_gpu};
use federation_terminal::output::note;
use specs::fault::FaultCode;
use specs::gpu::BurnInTier;
use specs::id::{GpuIndex, NodeId};
use specs::wire::client::BurnInStart;
use specs::wire::listing::GpuList;
use specs::wire::method::rpc;

pub(crate) async fn run(app: &App, command: BurnInCommand) -> Outcome<()> {
    match command {
        BurnInCommand::Start { node, tier, gpu } => {
            let mut client = app.client()?;
            let request = BurnInStart { node: node.clone(), index: gpu, tier };
            client.call(rpc::BurnInStart, &request).await?;
            client.close().await;
            let target = gpu.map_or_else(|| node.to_string(), |gpu| format!("{node}/{gpu}"));
            note(&format!(
                "{target} takes no new jobs until the {tier} burn-in has finished; running jobs \
                 continue\n  federation node burn-in report {node}"
            ));
            Ok(())
        }
        BurnInCommand::Report { node, format } => report(app, &node, format).await,
    }
}

async fn report(app: &App, node: &NodeId, format: FormatArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let filter = GpuList { node: Some(node.clone()), ..GpuList::default() };
    let views = pages::gpus(&mut client, filter).await?;
    let stale = client.close().await;
    let gpus: Vec<BurnInRow> = views.gpus.into_iter().map(BurnInRow).collect();
    if gpus.is_empty() {
        let message = format!("there is no node `{node}`, or its agent has reported no GPU");
        let failure = Failure::new(FaultCode::NotFound, message);
        return Err(failure.with_hint("see `federation node ls`"));
    }
    app.output(format).as_of(stale).list(&gpus, Some(views.revision))
}

#[derive(Debug, Subcommand)]
pub(crate) enum BurnInCommand {
    /// Request a burn-in (stress test) of a node's GPUs; they take no new jobs until it has
    /// finished
    Start {
        node: NodeId,
        /// The test level, from shortest to longest: idle, quick, admission, soak; or t4, t1, t2,
        /// t3
        #[arg(long, default_value = "t2", value_parser = parse_tier, value_name = "TIER")]
        tier: BurnInTier,
        /// Only the GPU with this index on the node
        #[arg(long, value_parser = parse_gpu, value_name = "N")]
        gpu: Option<GpuIndex>,
    },
    /// Show each GPU's pending burn-ins and last result
    Report {
        node: NodeId,
        #[command(flatten)]
        format: FormatArgs,
    },
}

fn parse_tier(text: &str) -> Result<BurnInTier, String> {
    let tier = BurnInTier::named(text).filter(|tier| *tier != BurnInTier::T0);
    tier.ok_or_else(|| {
        format!("`{text}` is not one of idle, quick, admission and soak (t4, t1, t2, t3)")
    })
}
