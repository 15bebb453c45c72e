//! Requests to reboot and to rename nodes, and to clear their failures.

use std::sync::Arc;

use fabric_quic::identity::Identity;
use fabric_quic::pki::key_facts;
use federation_core::{Command, Leader, RenameNode, RequestReboots, State};
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::{Incarnation, NodeId};
use specs::version::ClusterVersion;
use specs::wire::client::Empty;
use specs::wire::failure::ClearNodeFailures;
use specs::wire::node::{NameQuery, NewName, NodeReboot, NodeRename};

use crate::access::audited;
use crate::request::ClientRequest;
use crate::service::enrol::INCARNATION_GAP;
use crate::service::invitation::token_id;
use crate::service::site::{REASON_BYTES_MAX, check_deadline, no_node};
use crate::shared::Shared;

/// Most nodes that an error message names.
const NAMED_MAX: usize = 8;

pub(crate) async fn reboot(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    mut args: NodeReboot,
) -> Result<Empty, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::WORKFLOWS, "rebooting a node")?;
    args.deadline.map_or(Ok(()), check_deadline)?;
    args.why.truncate(args.why.floor_char_boundary(REASON_BYTES_MAX));
    shared.with_leader(|leader, _| check_agents(leader, &args.nodes))??;
    let command = RequestReboots { request: args, by: request.user(), at: shared.env.clock.wall() };
    audited::propose(shared, request, Command::RequestReboots(command)).await?;
    Ok(Empty {})
}

/// Refuses the whole request if one of the agents is known to be unable to reboot its machine.
fn check_agents(leader: &Leader, nodes: &[NodeId]) -> Result<(), Fault> {
    let Some(obstacle) = nodes.iter().find_map(|node| leader.reboot_obstacle(node)) else {
        return Ok(());
    };
    let alike = nodes.iter().filter(|node| leader.reboot_obstacle(node) == Some(obstacle));
    let mut names: Vec<String> = alike.map(ToString::to_string).collect();
    if names.len() > NAMED_MAX {
        let more = names.split_off(NAMED_MAX).len();
        names.push(format!("and {more} more"));
    }
    let message = format!("cannot reboot {}: {obstacle}", names.join(", "));
    Err(Fault::new(FaultCode::Conflict, message).with_hint("no node was changed"))
}

pub(crate) async fn clear_failures(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: ClearNodeFailures,
) -> Result<Empty, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::ELASTIC, "the failure history of nodes")?;
    if !state.nodes.contains(&args.node) {
        return Err(no_node(&args.node));
    }
    audited::propose(shared, request, Command::ClearNodeFailures(args)).await?;
    Ok(Empty {})
}

pub(crate) async fn rename(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: NodeRename,
) -> Result<Empty, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::WORKFLOWS, "renaming a node")?;
    if is_renamed(&state, &args) {
        return Ok(Empty {});
    }
    let node = &args.node;
    if !shared.with_leader(|leader, _| leader.may_follow_rename(node))? {
        let message = format!("the agent of {node} is too old to adopt a new name");
        let hint = "upgrade it first; a hollow node cannot be renamed";
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    let pending = shared.with_leader(|leader, _| leader.pending_files(node))?;
    if pending > 0 {
        let message = format!("{node} still has the files of {pending} attempts");
        let hint = format!("run `federation node drain {node} --wait` first");
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    let command = RenameNode {
        node: node.clone(),
        name: args.name.clone(),
        before: Incarnation(state.revision.0.saturating_add(INCARNATION_GAP)),
        enrolment: token_id(shared.env.random_bytes()),
        at: shared.env.clock.wall(),
    };
    match audited::propose(shared, request, Command::RenameNode(command)).await {
        // Another delivery of the same request may have been applied first.
        Err(fault) if !is_renamed(&shared.group.state(), &args) => Err(fault),
        Ok(_) | Err(_) => Ok(Empty {}),
    }
}

/// True if the request has been applied.
fn is_renamed(state: &State, args: &NodeRename) -> bool {
    let renamed = state.nodes.get(&args.name);
    !state.nodes.contains(&args.node)
        && renamed.is_some_and(|node| node.history.renamed_in > args.seen)
}

/// Issues a certificate with the new name to the agent of a renamed node.
pub(crate) async fn new_name(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    query: NameQuery,
) -> Result<NewName, Fault> {
    let Identity::Agent { node: old, .. } = &request.caller else {
        return Err(Fault::new(
            FaultCode::Forbidden,
            format!("{} is not an agent", request.caller),
        ));
    };
    let named = key_facts(&shared.env.crypto, &query.certificate.0).ok().map(|facts| facts.id);
    if request.key.is_some() && named != request.key_id() {
        return Err(Fault::new(FaultCode::Forbidden, "the certificate is not that of the caller"));
    }
    let state = shared.confirm().await?;
    let node = state.renames.get(old).and_then(|name| state.nodes.get(name));
    // A machine that had the old name before the renamed one has a lower incarnation.
    let node =
        node.filter(|node| query.incarnation >= node.incarnation).ok_or_else(|| no_node(old))?;
    let identity = Identity::Agent { site: shared.site.clone(), node: node.id.clone() };
    let certificate = shared
        .authority()
        .reissue_as(&shared.env, &query.certificate.0, &identity)
        .map_err(|error| Fault::new(FaultCode::InvalidArgument, error.to_string()))?;
    tracing::info!(%old, new = %node.id, "issued a certificate for a renamed node");
    Ok(NewName { node: node.id.clone(), certificate: Blob(certificate), incarnation: node.before })
}
