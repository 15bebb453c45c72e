//! Requests to check the network between nodes.

use specs::fault::{Fault, FaultCode};
use specs::job::host_list;
use specs::version::ClusterVersion;
use specs::wire::network_check::{CheckedNodes, NodeCheckNetwork};

use crate::access::audited;
use crate::request::ClientRequest;
use crate::service::site::no_node;
use crate::shared::Shared;

/// Begins the check if this leader does not know it. The client repeats the request until the
/// answer lists the nodes.
pub(crate) async fn run(
    shared: &Shared,
    request: &ClientRequest,
    check: NodeCheckNetwork,
) -> Result<CheckedNodes, Fault> {
    let state = shared.confirm().await?;
    let known =
        shared.with_leader(|leader, _| leader.checked_nodes(&check.id).map(<[_]>::to_vec))?;
    if let Some(nodes) = known {
        return Ok(CheckedNodes { nodes });
    }
    state.version.require(ClusterVersion::ELASTIC, "a network check")?;
    if check.nodes.is_empty() {
        return Err(Fault::new(FaultCode::InvalidArgument, "the network check names no node"));
    }
    if let Some(unknown) = check.nodes.iter().find(|node| !state.nodes.contains(*node)) {
        return Err(no_node(unknown));
    }
    let names = host_list::fold(check.nodes.iter().map(|node| node.as_str()));
    audited::record(shared, request, names.iter().map(|name| format!("node/{name}")).collect())
        .await?;
    shared.with_leader(|leader, now| leader.handle_network_check(now, &check))??;
    shared.plan.notify_one();
    Ok(CheckedNodes { nodes: Vec::new() })
}
