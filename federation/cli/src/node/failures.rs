//! `federation node clear-failures`, and repeat offenders in `federation doctor`.

use std::cmp::Reverse;

use federation_controller::Findings;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::output::note;
use specs::id::NodeId;
use specs::wire::client::NodeView;
use specs::wire::failure::{ClearNodeFailures, FAILURE_DAYS};
use specs::wire::method::rpc;

use super::isolation::first_names;

pub(super) async fn clear(app: &App, node: NodeId) -> Outcome<()> {
    let mut client = app.client()?;
    client.call(rpc::NodeClearFailures, &ClearNodeFailures { node: node.clone() }).await?;
    client.close().await;
    note(&format!("the failure history of {node} is cleared"));
    Ok(())
}

/// Names the repeat offenders, the worst first.
pub(super) fn examine(to: &mut Findings, nodes: &[NodeView]) {
    let mut offenders: Vec<&NodeView> = nodes.iter().filter(|node| node.is_offender).collect();
    offenders.sort_by_key(|node| Reverse(node.failures.len()));
    let Some(worst) = offenders.first() else { return };
    let names: Vec<&str> = offenders.iter().map(|node| node.node.as_str()).collect();
    let name = &worst.node;
    let detail = format!(
        "gangs avoid {}; {name} has failed {} times in {FAILURE_DAYS} days",
        first_names(&names),
        worst.failures.len()
    );
    let advice = format!(
        "see `federation node show {name}`; after a repair, run `federation node clear-failures \
         {name}`"
    );
    to.warn("repeat offenders", detail, &advice);
}
