//! Reboots of nodes (`specs/decisions/node-health.md`).
//!
//! ```text
//!   RequestReboots ─▶ queued ─AdvanceReboots─▶ draining ─OrderReboot─▶ rebooting ─EndReboot─▶ in service
//!                                                  └───────EndReboot (failure)─────┴─▶ failed
//! ```
//!
//! # Invariants
//! * A node has no lease when it is ordered to reboot.
//! * At most `parallel` nodes of a request are past the phase `queued`. A node that failed, or did
//!   not come back, counts until an operator resumes or removes it.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{Incarnation, NodeId, Revision};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::node::{REBOOTS_MAX, RebootPhase};

use super::effect::{Effect, Effects, sync_homes};
use crate::command::{DrainNode, EndReboot, OrderReboot, Reply, RequestReboots};
use crate::state::maintenance::Reboot;
use crate::state::{DrainNote, State};

/// The nodes of one request.
#[derive(Default)]
struct RebootGroup<'a> {
    parallel: u32,
    started: usize,
    queued: Vec<&'a NodeId>,
}

pub(crate) fn request(state: &mut State, fx: &mut Effects, command: &RequestReboots) -> Reply {
    if state.version < ClusterVersion::WORKFLOWS {
        return Reply::NoOp("the site's version has no reboots");
    }
    let nodes = &command.request.nodes;
    if let Some(unknown) = nodes.iter().find(|node| !state.nodes.contains(*node)) {
        let fault = Fault::new(FaultCode::NotFound, format!("there is no node {unknown}"));
        return Reply::Refused(fault.with_hint("no node was changed; see `federation node ls`"));
    }
    let added = nodes.iter().filter(|node| !state.reboots.contains(*node)).count();
    if state.reboots.len() + added > REBOOTS_MAX {
        let message = format!("a site has at most {REBOOTS_MAX} pending reboots");
        return Reply::Refused(Fault::new(FaultCode::InvalidArgument, message));
    }
    for node in nodes {
        enqueue(state, node, command);
    }
    advance(state, fx, command.at);
    Reply::Done
}

/// Replaces an earlier request for the node, unless its reboot is under way.
fn enqueue(state: &mut State, id: &NodeId, command: &RequestReboots) {
    let request = state.revision;
    let Some(node) = state.agreed.nodes.get_mut(id) else { return };
    if node.history.reboot_request > command.request.seen {
        return;
    }
    node.history.0.reboot_request = request;
    let earlier = state.reboots.get(id);
    if earlier.is_some_and(|reboot| reboot.phase == RebootPhase::Rebooting) {
        return;
    }
    let reboot = Reboot {
        request,
        parallel: command.request.parallel,
        phase: RebootPhase::Queued,
        since: command.at,
        by: command.by.clone(),
        why: command.request.why.clone(),
        deadline: command.request.deadline,
        boot_id: String::new(),
        incarnation: Incarnation(0),
        failure: String::new(),
        stays_drained: false,
    };
    state.agreed.reboots.insert(id.clone(), reboot);
}

/// The queued nodes that are due: drained ones first, then the ones with the fewest jobs. Under a
/// limit, a silent node is skipped until it reports again, because it would block the others.
pub fn due(state: &State) -> Vec<NodeId> {
    let mut groups: BTreeMap<Revision, RebootGroup<'_>> = BTreeMap::new();
    for (id, reboot) in state.reboots.iter() {
        let group = groups.entry(reboot.request).or_default();
        group.parallel = reboot.parallel;
        if reboot.phase != RebootPhase::Queued {
            group.started += 1;
        } else if reboot.parallel == 0 || is_reporting(state, id) {
            group.queued.push(id);
        }
        // A node that was already rebooting when another request named it counts for both.
        let latest = state.nodes.get(id).map(|node| node.history.reboot_request);
        if let Some(latest) = latest.filter(|latest| *latest > reboot.request) {
            groups.entry(latest).or_default().started += 1;
        }
    }
    groups.into_values().flat_map(|group| group.next(state)).cloned().collect()
}

impl<'a> RebootGroup<'a> {
    fn next(mut self, state: &State) -> Vec<&'a NodeId> {
        if self.parallel == 0 {
            return self.queued;
        }
        let limit = usize::try_from(self.parallel).unwrap_or(usize::MAX);
        let free = limit.saturating_sub(self.started);
        if free == 0 {
            return Vec::new();
        }
        self.queued.sort_by_cached_key(|id| {
            let is_in_service = state.nodes.get(*id).is_some_and(|node| !node.draining);
            (is_in_service, state.leases_of(id).count())
        });
        self.queued.truncate(free);
        self.queued
    }
}

fn is_reporting(state: &State, id: &NodeId) -> bool {
    let node = state.nodes.get(id);
    node.is_some_and(|node| node.incarnation != Incarnation(0) && node.suspicion.is_none())
}

pub(crate) fn advance(state: &mut State, fx: &mut Effects, at: Timestamp) -> Reply {
    let nodes = due(state);
    if nodes.is_empty() {
        return Reply::NoOp("no queued node is due");
    }
    for id in &nodes {
        start_drain(state, id, at);
        sync_homes(state, fx, id);
        fx.insert(Effect::SyncNode(id.clone()));
    }
    fx.insert(Effect::Plan);
    Reply::Done
}

/// A node that is drained already keeps its reason and its deadline, unless the request has others.
fn start_drain(state: &mut State, id: &NodeId, at: Timestamp) {
    let Some(reboot) = state.agreed.reboots.get_mut(id) else { return };
    let Some(node) = state.agreed.nodes.get_mut(id) else { return };
    reboot.phase = RebootPhase::Draining;
    reboot.since = at;
    let earlier = node.drained.take();
    let evicts_at = match reboot.deadline {
        Some(span) => Timestamp(at.0.saturating_add(span.0)),
        None => earlier.as_ref().map_or(Timestamp(0), |note| note.evicts_at),
    };
    let note = match earlier.filter(|_| reboot.why.is_empty() || reboot.stays_drained) {
        Some(note) => DrainNote { evicts_at, ..*note },
        None => DrainNote { by: reboot.by.clone(), why: reboot.why.clone(), at, evicts_at },
    };
    node.draining = true;
    node.drained = Some(Box::new(note));
}

pub(crate) fn order(state: &mut State, fx: &mut Effects, command: &OrderReboot) -> Reply {
    if state.leases_of(&command.node).next().is_some() {
        return Reply::NoOp("the node has jobs");
    }
    if state.nodes.get(&command.node).is_none_or(|node| node.incarnation != command.incarnation) {
        return Reply::NoOp("the boot id is from another incarnation of the agent");
    }
    let reboot = state.agreed.reboots.get_mut(&command.node).filter(|reboot| {
        reboot.request == command.order.request && reboot.phase == RebootPhase::Draining
    });
    let Some(reboot) = reboot else { return Reply::NoOp("the node does not wait for this order") };
    reboot.phase = RebootPhase::Rebooting;
    reboot.since = command.at;
    reboot.boot_id.clone_from(&command.order.boot_id);
    reboot.incarnation = command.incarnation;
    fx.insert(Effect::SyncNode(command.node.clone()));
    Reply::Done
}

pub(crate) fn end(state: &mut State, fx: &mut Effects, command: &EndReboot) -> Reply {
    let reboot = state.agreed.reboots.get_mut(&command.node);
    let reboot = reboot
        .filter(|reboot| reboot.request == command.request && reboot.phase != RebootPhase::Queued);
    let Some(reboot) = reboot else { return Reply::NoOp("the node has no such reboot") };
    if let Some(failure) = &command.failure {
        reboot.phase = RebootPhase::Failed;
        reboot.since = command.at;
        reboot.failure.clone_from(failure);
        return Reply::Done;
    }
    let stays_drained = reboot.stays_drained;
    state.agreed.reboots.remove(&command.node);
    if let Some(node) = state.agreed.nodes.get_mut(&command.node) {
        node.history.0.rebooted_at = command.at;
        if !stays_drained {
            node.draining = false;
            node.drained = None;
        }
    }
    sync_homes(state, fx, &command.node);
    fx.insert(Effect::Plan);
    Reply::Done
}

/// A resume cancels the node's reboot. A drain with a new reason keeps the node out of service
/// after it. Call this before the drain is applied.
pub(super) fn follow_drain(state: &mut State, command: &DrainNode) {
    if !state.reboots.contains(&command.node) {
        return;
    }
    if !command.drain {
        state.agreed.reboots.remove(&command.node);
        return;
    }
    let earlier = state.nodes.get(&command.node).and_then(|node| node.drained.as_deref());
    let is_new = earlier.map(|note| note.at) != command.note.as_ref().map(|note| note.at);
    if let Some(reboot) = state.agreed.reboots.get_mut(&command.node) {
        reboot.stays_drained |= is_new;
    }
}
