//! `federation gpu release`: one GPU, all of a node, or all that are out of service for one cause.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{FormatArgs, parse_gpu};
use federation_terminal::output::note;
use futures::future::join_all;
use specs::fault::FaultCode;
use specs::gpu::GpuState;
use specs::id::{GpuIndex, NodeId};
use specs::wire::client::{CordonGpuRequest, GpuView};
use specs::wire::listing::GpuList;
use specs::wire::method::rpc;

use super::{all, withhold};

/// Number of concurrent clients: each release waits for a majority of controllers to sync.
const CLIENTS: usize = 16;

#[derive(Debug, Args)]
pub(crate) struct ReleaseArgs {
    /// Only GPUs of this node
    #[arg(required_unless_present = "cause")]
    node: Option<NodeId>,
    /// Only the GPU with this index on the node [default: all that are out of service]
    #[arg(value_parser = parse_gpu, conflicts_with = "cause")]
    index: Option<GpuIndex>,
    /// Only GPUs whose reason contains this text, such as `Xid 149`; on all nodes unless one is
    /// named
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    cause: Option<String>,
    /// List the GPUs that would be released, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    format: FormatArgs,
}

/// True if `reasons` contains `text`, ignoring case. Numbers match whole: `Xid 14` is not in
/// `Xid 149`.
fn contains_cause(reasons: &str, text: &str) -> bool {
    let reasons = reasons.to_lowercase();
    let text = text.to_lowercase();
    reasons.match_indices(&text).any(|(at, found)| {
        let rest = reasons.get(at + found.len()..).unwrap_or_default();
        let before = reasons.get(..at).unwrap_or_default();
        let is_cut = (text.ends_with(is_digit) && rest.starts_with(is_digit))
            || (text.starts_with(is_digit) && before.ends_with(is_digit));
        !is_cut
    })
}

fn is_digit(c: char) -> bool {
    c.is_ascii_digit()
}

impl ReleaseArgs {
    fn selects(&self, gpu: &GpuView) -> bool {
        let is_bad = matches!(gpu.state, Some(GpuState::Quarantined | GpuState::Rma));
        let is_held = gpu.withheld.is_some();
        let is_out = is_bad || is_held || gpu.state == Some(GpuState::Suspect);
        // A GPU that is both cordoned and faulty is released only if both reasons match.
        let reasons = [gpu.withheld.as_ref(), (is_bad || !is_held).then_some(&gpu.why)];
        let mut reasons = reasons.into_iter().flatten();
        let is_cause =
            self.cause.as_ref().is_none_or(|it| reasons.all(|reason| contains_cause(reason, it)));
        is_out && is_cause && self.index.is_none_or(|index| index == gpu.index)
    }
}

pub(crate) async fn run(app: &App, args: ReleaseArgs) -> Outcome<()> {
    if let (Some(node), Some(index), false) = (&args.node, args.index, args.dry_run) {
        return withhold(app, node.clone(), index, None).await;
    }
    let filter = GpuList { node: args.node.clone(), ..GpuList::default() };
    let (mut views, stale) = all(app, GpuList { unfit: args.node.is_none(), ..filter }).await?;
    if let Some(node) = args.node.as_ref().filter(|_| views.gpus.is_empty()) {
        let message = format!("node `{node}` does not exist or has no GPUs");
        return Err(Failure::new(FaultCode::NotFound, message).with_hint("see `federation gpu ls`"));
    }
    views.gpus.retain(|gpu| args.selects(gpu));
    if args.dry_run {
        return app.output(args.format).as_of(stale).list(&views.gpus, Some(views.revision));
    }
    let count = views.gpus.len();
    if count == 0 {
        note("no such GPU is out of service");
        return Ok(());
    }
    let share = count.div_ceil(CLIENTS);
    let done = join_all(views.gpus.chunks(share).map(|gpus| release_all(app, gpus))).await;
    let is_done = done.iter().map(|(done, _)| done).sum::<usize>();
    if let Some(failure) = done.into_iter().find_map(|(_, failure)| failure) {
        let hint =
            format!("{is_done} of {count} GPUs are released; repeat the command for the others");
        return Err(failure.with_hint(hint));
    }
    let what = if count == 1 { "1 GPU is".to_owned() } else { format!("{count} GPUs are") };
    note(&format!("{what} released, and back in service after a burn-in; see `federation gpu ls`"));
    Ok(())
}

/// Releases GPUs until the first failure. Returns the number released, and that failure.
async fn release_all(app: &App, gpus: &[GpuView]) -> (usize, Option<Failure>) {
    let mut client = match app.client() {
        Ok(client) => client,
        Err(failure) => return (0, Some(failure)),
    };
    for (nth, gpu) in gpus.iter().enumerate() {
        let request = CordonGpuRequest { node: gpu.node.clone(), index: gpu.index, why: None };
        if let Err(failure) = client.call(rpc::GpuWithhold, &request).await {
            return (nth, Some(Failure::from(failure)));
        }
    }
    client.close().await;
    (gpus.len(), None)
}

#[cfg(test)]
mod tests {
    use super::contains_cause;

    #[test]
    fn a_cause_matches_in_any_case_and_only_whole_numbers() {
        let reasons = "the driver reported Xid 149; reset the GPU";
        assert!(
            contains_cause(reasons, "xid 149")
                && contains_cause(reasons, "RESET")
                && contains_cause(reasons, "149;")
        );
        assert!(
            !contains_cause(reasons, "Xid 14")
                && !contains_cause(reasons, "Xid 48")
                && !contains_cause(reasons, "49")
        );
    }
}
