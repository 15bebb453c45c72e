//! Nodes: registration, suspicion, reclaim, drain, and their reports of attempts.

use alloc::boxed::Box;
use alloc::vec::Vec;

use specs::codec::OrDefault;
use specs::gpu::SIZED_SINCE;
use specs::id::{Incarnation, LeaseId, NodeId, Revision};
use specs::job::OnPartition;
use specs::released::reason;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::AttemptPhase;

use super::effect::{Effect, Effects, sync_homes};
use super::{
    burn_in, engine_hooks, health, isolation, lease, node_failures, peering, reboot, rename_node,
};
use crate::command::{
    ClearNodeSuspicion, DrainNode, FenceNode, MarkNode, ReclaimJobs, ReclaimNode, RecordParts,
    RegisterNode, Reply, SuspectNode,
};
use crate::state::index::count_gpus;
use crate::state::{Gpu, Lease, Node, State};

const NOT_ENROLLED: Reply = Reply::NoOp("the node is not enrolled");

/// Registers a new incarnation of an agent. The attempts of earlier incarnations are lost, because
/// an agent ends orphans before its first report.
pub(crate) fn register(state: &mut State, fx: &mut Effects, command: &RegisterNode) -> Reply {
    let facts = engine_hooks::facts(state, &command.node, &command.inventory.facts);
    let Some(node) = state.nodes.get(&command.node) else { return NOT_ENROLLED };
    if command.incarnation <= node.incarnation || command.incarnation <= node.before {
        return Reply::NoOp("a later life of the agent is known");
    }
    node_failures::handle_interruption(state, &command.node, Some(command.at));
    let Some(node) = state.agreed.nodes.get_mut(&command.node) else { return NOT_ENROLLED };
    node.incarnation = command.incarnation;
    node.suspicion = None;
    node.address.clone_from(&command.inventory.address);
    node.version.clone_from(&command.inventory.version);
    node.source = Some(command.inventory.source);
    node.facts = facts.map_or_else(|| command.inventory.facts.clone(), OrDefault);
    node.isolation = None;
    isolation::update_guest_bar(state, fx, &command.node);
    let detail = "its agent was restarted";
    lease::lose_parts(state, fx, &command.node, detail, command.at, |_, part| {
        part.incarnation < command.incarnation
    });
    if let Some(node) = state.agreed.nodes.get_mut(&command.node) {
        node.history.0.is_restart_planned = false;
    }
    forget_lapsed(state, command);
    replace_gpus(state, fx, command);
    rename_node::forget_old_name(state, &command.node);
    fx.insert(Effect::Plan);
    fx.insert(Effect::SyncNode(command.node.clone()));
    Reply::Done
}

/// Removes the lapsed leases of earlier incarnations. The first report of an incarnation includes
/// every end that earlier ones left, and is recorded before the registration.
fn forget_lapsed(state: &mut State, command: &RegisterNode) {
    let lapsed = state.lapsed_of(&command.node).filter(|lease| {
        let mut lost = lease.parts.iter().filter(|part| part.is_lost());
        lost.any(|part| part.node == command.node && part.incarnation < command.incarnation)
    });
    let over: Vec<LeaseId> = lapsed.map(|lease| lease.id).collect();
    for lease in over {
        lease::forget_lapsed(state, lease);
    }
}

/// Replaces the inventory. A granted GPU stays granted if it still exists and has the same class.
fn replace_gpus(state: &mut State, fx: &mut Effects, command: &RegisterNode) {
    let Some(node) = state.agreed.nodes.get_mut(&command.node) else { return };
    let before = count_gpus(node);
    let old = core::mem::take(&mut node.gpus);
    let absent = core::mem::take(&mut node.absent);
    let mut gpus: Vec<Gpu> = Vec::new();
    for info in &command.inventory.gpus {
        if gpus.iter().any(|gpu| gpu.info.index == info.index) {
            continue;
        }
        let info =
            &super::sized_classes::recorded(state.version, Some(command.inventory.source), info);
        let before = old.iter().find(|gpu| gpu.info.index == info.index);
        let same = before.filter(|gpu| gpu.info.class == info.class);
        let grant = same.and_then(|gpu| gpu.grant);
        let same = same.filter(|gpu| gpu.info.uuid == info.uuid);
        // A device retains its health record when a later agent release changes its class.
        let has_identity = state.version >= SIZED_SINCE && !info.uuid.is_empty();
        let same = same.or(before.filter(|gpu| has_identity && gpu.info.uuid == info.uuid));
        let same = same.or_else(|| burn_in::find_device(&absent, info));
        // A lease that outlives a restart cannot exist: its part was lost above.
        gpus.push(health::inherit(state, command.inventory.source, info, same, grant));
    }
    let absent = burn_in::end_incarnation(state, &command.node, old, absent, &gpus);
    let carry = state.version >= ClusterVersion::DEMANDS;
    if let Some(node) = state.agreed.nodes.get_mut(&command.node) {
        node.gpus = gpus;
        node.absent = absent;
        // Nothing runs on the node, so every granted GPU can carry its full share.
        node.gpus.iter_mut().for_each(|gpu| gpu.carries = carry && gpu.grant.is_some());
        state.gpus = state.gpus.saturating_sub(before).saturating_add(count_gpus(node));
    }
    peering::host::shrink_grants(state, fx, &command.node);
}

pub(crate) fn suspect(state: &mut State, command: &SuspectNode) -> Reply {
    let revision = state.revision;
    let since = recorded_time(state, command.at);
    let Some(node) = state.nodes.get(&command.node) else {
        return Reply::NoOp("there is no such node");
    };
    if node.incarnation != command.incarnation
        || node.incarnation == Incarnation(0)
        || node.suspicion.is_some()
    {
        return Reply::NoOp("the suspicion is not about the present");
    }
    node_failures::handle_interruption(state, &command.node, command.at);
    let Some(node) = state.agreed.nodes.get_mut(&command.node) else { return NOT_ENROLLED };
    node.suspicion = Some(revision);
    node.history.0.silent_since = since;
    Reply::Done
}

/// The time as a node's history records it: zero below the version that has the history.
pub(super) fn recorded_time(state: &State, at: Option<Timestamp>) -> Timestamp {
    at.filter(|_| state.version >= ClusterVersion::WORKFLOWS).unwrap_or_default()
}

pub(crate) fn clear_suspicion(
    state: &mut State,
    fx: &mut Effects,
    command: &ClearNodeSuspicion,
) -> Reply {
    let Some(node) = state.agreed.nodes.get_mut(&command.node) else {
        return Reply::NoOp("there is no such node");
    };
    if node.suspicion != Some(command.suspicion) {
        return Reply::NoOp("the suspicion named is not the present one");
    }
    node.suspicion = None;
    fx.insert(Effect::Plan);
    fx.insert(Effect::SyncNode(command.node.clone()));
    sync_homes(state, fx, &command.node);
    Reply::Done
}

pub(crate) fn reclaim(state: &mut State, fx: &mut Effects, command: &ReclaimNode) -> Reply {
    state.agreed.uses_fencing = false;
    let detail = reason::NODE_SILENT;
    lose_parts(state, fx, &command.node, command.suspicion, command.at, detail, |lease| {
        lease.spec.on_partition == OnPartition::Restart
    })
}

pub(crate) fn reclaim_jobs(state: &mut State, fx: &mut Effects, command: &ReclaimJobs) -> Reply {
    let detail = reason::RESTART_AFTER;
    let own = state.own().cloned();
    lose_parts(state, fx, &command.node, command.suspicion, command.at, detail, |lease| {
        lease.spec.restart_after.is_some_and(|span| span <= command.silence)
            && Some(&lease.home) == own.as_ref()
            && lease.spec.on_partition == OnPartition::Restart
    })
}

/// Also reclaims jobs that wait out partitions: the machine is off, so they cannot be running.
pub(crate) fn fence(state: &mut State, fx: &mut Effects, command: &FenceNode) -> Reply {
    state.agreed.uses_fencing = state.version >= ClusterVersion::REPAIRS;
    let detail = "its machine was switched off";
    lose_parts(state, fx, &command.node, command.suspicion, command.at, detail, |_| true)
}

/// Ends the node's selected parts as lost, if the named suspicion is the current one.
fn lose_parts(
    state: &mut State,
    fx: &mut Effects,
    node: &NodeId,
    suspicion: Revision,
    at: Timestamp,
    detail: &str,
    is_lost: impl Fn(&Lease) -> bool,
) -> Reply {
    if state.nodes.get(node).and_then(|node| node.suspicion) != Some(suspicion) {
        return Reply::NoOp("the suspicion named is not the present one");
    }
    lease::lose_parts(state, fx, node, detail, at, |lease, _| is_lost(lease));
    Reply::Done
}

pub(crate) fn drain(state: &mut State, fx: &mut Effects, command: &DrainNode) -> Reply {
    if let Err(fault) = super::access::machines::check_not_revoked(state, &command.node) {
        return Reply::Refused(fault);
    }
    let note =
        command.note.clone().filter(|_| command.drain && state.version >= ClusterVersion::ENDINGS);
    reboot::follow_drain(state, command);
    let Some(node) = state.agreed.nodes.get_mut(&command.node) else {
        return Reply::NoOp("there is no such node");
    };
    node.draining = command.drain;
    node.drained = note.map(Box::new);
    if !command.drain {
        engine_hooks::handle_resume(state, &command.node);
        super::network_faults::handle_resume(state, fx, &command.node);
    }
    fx.insert(Effect::Plan);
    sync_homes(state, fx, &command.node);
    Reply::Done
}

pub(crate) fn mark(state: &mut State, fx: &mut Effects, command: &MarkNode) -> Reply {
    if state.version < ClusterVersion::ENDINGS {
        return Reply::NoOp("the site's version knows nothing of unsound nodes");
    }
    node_failures::handle_mark(state, command);
    let since = recorded_time(state, command.at);
    let Some(node) = state
        .agreed
        .nodes
        .get_mut(&command.node)
        .filter(|node| node.incarnation <= command.incarnation)
    else {
        return Reply::NoOp("there is no such node, or a later life of its agent is known");
    };
    let was_sound = node.trouble.is_none();
    node.trouble = command.trouble.clone().map(Box::new);
    node.history.0.trouble_since = since;
    if let Some(trouble) = command.trouble.as_ref().filter(|_| was_sound) {
        node_failures::handle_trouble(state, &command.node, &trouble.why, since);
    }
    fx.insert(Effect::Plan);
    sync_homes(state, fx, &command.node);
    Reply::Done
}

/// An end is accepted from the part's incarnation or a later one; a start only from the part's own.
pub fn record_parts(state: &mut State, fx: &mut Effects, command: &RecordParts) -> Reply {
    super::metering::leases::count(state, fx, command);
    super::metering::restored::count(state, command);
    for report in &command.attempts {
        let lapsed = state.lapsed.get(&report.lease).and_then(|lease| lease.part(&command.node));
        if lapsed.is_some_and(|part| command.incarnation >= part.incarnation)
            && report.phase == AttemptPhase::Ended
        {
            lease::end_lapsed(state, fx, &command.node, report, command.at);
            continue;
        }
        let lease = state.leases.get(&report.lease);
        let Some(part) = lease.and_then(|lease| lease.part(&command.node)) else { continue };
        match report.phase {
            AttemptPhase::Ended if command.incarnation >= part.incarnation => {
                node_failures::handle_end(state, command, report);
                lease::end_part(state, fx, &command.node, report, command.at);
            }
            AttemptPhase::Running if command.incarnation == part.incarnation => {
                lease::start_part(state, fx, &command.node, report);
            }
            AttemptPhase::Starting
            | AttemptPhase::Running
            | AttemptPhase::Stopping
            | AttemptPhase::Ended => {}
        }
    }
    Reply::Done
}

impl Node {
    pub fn awaited(id: NodeId) -> Self {
        Self {
            id,
            incarnation: Incarnation(0),
            gpus: Vec::new(),
            address: alloc::string::String::new(),
            version: alloc::string::String::new(),
            source: None,
            suspicion: None,
            draining: false,
            facts: OrDefault::default(),
            alone: None,
            absent: Vec::new(),
            trouble: None,
            drained: None,
            before: Incarnation(0),
            history: OrDefault::default(),
            isolation: None,
            guests_barred_in: None,
            is_engine: false,
            request: None,
            network_fault: None,
        }
    }
}
