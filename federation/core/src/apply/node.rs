//! Nodes: register, suspect, restore, release, drain, and what they report.

use alloc::boxed::Box;
use alloc::vec::Vec;

use specs::codec::OrDefault;
use specs::gpu::SIZED_SINCE;
use specs::id::{Incarnation, LeaseId, NodeId, Revision};
use specs::job::OnPartition;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::AttemptPhase;

use super::effect::{Effect, Effects, sync_homes};
use super::{burn_in, health, lease, peering, reboot, rename_node};
use crate::command::{
    ClearNodeSuspicion, DrainNode, FenceNode, MarkNode, ReclaimJobs, ReclaimNode, RecordParts,
    RegisterNode, Reply, SuspectNode,
};
use crate::state::index::count_gpus;
use crate::state::{Gpu, Lease, Node, NodeAllocation, State};

/// A new life of an agent: whatever an earlier life had is gone, because an agent ends orphans
/// before its first report.
pub(crate) fn register(state: &mut State, fx: &mut Effects, it: &RegisterNode) -> Reply {
    let Some(node) = state.agreed.nodes.get_mut(&it.node) else {
        return Reply::NoOp("the node is not enrolled");
    };
    if it.incarnation <= node.incarnation || it.incarnation <= node.before {
        return Reply::NoOp("a later life of the agent is known");
    }
    node.incarnation = it.incarnation;
    node.suspicion = None;
    node.address.clone_from(&it.inventory.address);
    node.version.clone_from(&it.inventory.version);
    node.source = Some(it.inventory.source);
    node.facts.clone_from(&it.inventory.facts);
    let detail = "its agent was restarted";
    lease::lose_parts(state, fx, &it.node, detail, it.at, |_, part| {
        part.incarnation < it.incarnation
    });
    forget_lapsed(state, it);
    replace_gpus(state, fx, it);
    rename_node::forget_old_name(state, &it.node);
    fx.insert(Effect::Plan);
    fx.insert(Effect::SyncNode(it.node.clone()));
    Reply::Done
}

/// An earlier life has nothing more to tell: the first report of a life names every end that an
/// earlier one left, and is recorded before the life is.
fn forget_lapsed(state: &mut State, it: &RegisterNode) {
    let is_over = |part: &NodeAllocation| {
        part.node == it.node && part.incarnation < it.incarnation && part.is_lost()
    };
    let lapsed = state.lapsed_of(&it.node);
    let over: Vec<LeaseId> =
        lapsed.filter(|lease| lease.parts.iter().any(is_over)).map(|lease| lease.id).collect();
    for lease in over {
        lease::forget_lapsed(state, lease);
    }
}

/// Takes over the inventory; a granted GPU stays granted if it is there and of the same class.
fn replace_gpus(state: &mut State, fx: &mut Effects, it: &RegisterNode) {
    let Some(node) = state.agreed.nodes.get_mut(&it.node) else { return };
    let before = count_gpus(node);
    let old = core::mem::take(&mut node.gpus);
    let absent = core::mem::take(&mut node.absent);
    let mut gpus: Vec<Gpu> = Vec::new();
    for info in &it.inventory.gpus {
        if gpus.iter().any(|gpu| gpu.info.index == info.index) {
            continue;
        }
        let info = &super::sized_classes::recorded(state.version, Some(it.inventory.source), info);
        let before = old.iter().find(|gpu| gpu.info.index == info.index);
        let same = before.filter(|gpu| gpu.info.class == info.class);
        let grant = same.and_then(|gpu| gpu.grant);
        let same = same.filter(|gpu| gpu.info.uuid == info.uuid);
        // A device keeps its health record when a later agent release gives it another class.
        let has_identity = state.version >= SIZED_SINCE && !info.uuid.is_empty();
        let same = same.or(before.filter(|gpu| has_identity && gpu.info.uuid == info.uuid));
        let same = same.or_else(|| burn_in::absent(&absent, info));
        // A lease that outlives a restart cannot exist: its part was lost above.
        gpus.push(health::inherit(state, it.inventory.source, info, same, grant));
    }
    let absent = burn_in::leave(state, &it.node, old, absent, &gpus);
    let carry = state.version >= ClusterVersion::DEMANDS;
    if let Some(node) = state.agreed.nodes.get_mut(&it.node) {
        node.gpus = gpus;
        node.absent = absent;
        // Nothing runs there, so what is granted can carry all that it should.
        node.gpus.iter_mut().for_each(|gpu| gpu.carries = carry && gpu.grant.is_some());
        state.gpus = state.gpus.saturating_sub(before).saturating_add(count_gpus(node));
    }
    peering::host::shrink_grants(state, fx, &it.node);
}

pub(crate) fn suspect(state: &mut State, it: &SuspectNode) -> Reply {
    let revision = state.revision;
    let since = recorded_time(state, it.at);
    let Some(node) = state.agreed.nodes.get_mut(&it.node) else {
        return Reply::NoOp("there is no such node");
    };
    if node.incarnation != it.incarnation
        || node.incarnation == Incarnation(0)
        || node.suspicion.is_some()
    {
        return Reply::NoOp("the suspicion is not about the present");
    }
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
    it: &ClearNodeSuspicion,
) -> Reply {
    let Some(node) = state.agreed.nodes.get_mut(&it.node) else {
        return Reply::NoOp("there is no such node");
    };
    if node.suspicion != Some(it.suspicion) {
        return Reply::NoOp("the suspicion named is not the present one");
    }
    node.suspicion = None;
    fx.insert(Effect::Plan);
    fx.insert(Effect::SyncNode(it.node.clone()));
    sync_homes(state, fx, &it.node);
    Reply::Done
}

pub(crate) fn reclaim(state: &mut State, fx: &mut Effects, it: &ReclaimNode) -> Reply {
    let detail = "its node was not heard for longer than a lease";
    lose_parts(state, fx, (&it.node, it.suspicion, it.at), detail, |lease| {
        lease.spec.on_partition == OnPartition::Restart
    })
}

pub(crate) fn reclaim_jobs(state: &mut State, fx: &mut Effects, it: &ReclaimJobs) -> Reply {
    let detail = "its node was silent for as long as it allows";
    let own = state.own().cloned();
    lose_parts(state, fx, (&it.node, it.suspicion, it.at), detail, |lease| {
        let is_asked = lease.spec.restart_after.is_some_and(|span| span <= it.silence);
        is_asked
            && Some(&lease.home) == own.as_ref()
            && lease.spec.on_partition == OnPartition::Restart
    })
}

/// Also of jobs that wait out partitions: their node does not run on behind one.
pub(crate) fn fence(state: &mut State, fx: &mut Effects, it: &FenceNode) -> Reply {
    let detail = "its machine was switched off";
    lose_parts(state, fx, (&it.node, it.suspicion, it.at), detail, |_| true)
}

/// Ends the parts that a node had, unless it was heard since.
fn lose_parts(
    state: &mut State,
    fx: &mut Effects,
    (node, suspicion, at): (&NodeId, Revision, Timestamp),
    detail: &str,
    is_lost: impl Fn(&Lease) -> bool,
) -> Reply {
    if state.nodes.get(node).and_then(|node| node.suspicion) != Some(suspicion) {
        return Reply::NoOp("the suspicion named is not the present one");
    }
    lease::lose_parts(state, fx, node, detail, at, |lease, _| is_lost(lease));
    Reply::Done
}

pub(crate) fn drain(state: &mut State, fx: &mut Effects, it: &DrainNode) -> Reply {
    let note = it.note.clone().filter(|_| it.drain && state.version >= ClusterVersion::ENDINGS);
    reboot::follow_drain(state, it);
    let Some(node) = state.agreed.nodes.get_mut(&it.node) else {
        return Reply::NoOp("there is no such node");
    };
    node.draining = it.drain;
    node.drained = note.map(Box::new);
    fx.insert(Effect::Plan);
    sync_homes(state, fx, &it.node);
    Reply::Done
}

pub(crate) fn mark(state: &mut State, fx: &mut Effects, it: &MarkNode) -> Reply {
    if state.version < ClusterVersion::ENDINGS {
        return Reply::NoOp("the site's version knows nothing of unsound nodes");
    }
    let since = recorded_time(state, it.at);
    let Some(node) =
        state.agreed.nodes.get_mut(&it.node).filter(|node| node.incarnation <= it.incarnation)
    else {
        return Reply::NoOp("there is no such node, or a later life of its agent is known");
    };
    node.trouble = it.trouble.clone().map(Box::new);
    node.history.0.trouble_since = since;
    fx.insert(Effect::Plan);
    sync_homes(state, fx, &it.node);
    Reply::Done
}

/// An end is true whichever life reports it; anything else only from the life that has the part.
pub(crate) fn record_parts(state: &mut State, fx: &mut Effects, it: &RecordParts) -> Reply {
    for report in &it.attempts {
        let lapsed = state.lapsed.get(&report.lease).and_then(|lease| lease.part(&it.node));
        if lapsed.is_some_and(|part| it.incarnation >= part.incarnation)
            && report.phase == AttemptPhase::Ended
        {
            lease::end_lapsed(state, fx, &it.node, report, it.at);
            continue;
        }
        let lease = state.leases.get(&report.lease);
        let Some(part) = lease.and_then(|lease| lease.part(&it.node)) else { continue };
        match report.phase {
            AttemptPhase::Ended if it.incarnation >= part.incarnation => {
                lease::end_part(state, fx, &it.node, report, it.at);
            }
            AttemptPhase::Running if it.incarnation == part.incarnation => {
                lease::start_part(state, fx, &it.node, report);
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
    pub(crate) fn awaited(id: NodeId) -> Self {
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
        }
    }
}
