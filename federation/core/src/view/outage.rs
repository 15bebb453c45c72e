//! Why a node is out of service, since when, and by whom.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{Incarnation, NodeId};
use specs::wire::node::{NodeOutage, RebootPhase, RebootView};

use crate::state::maintenance::Reboot;
use crate::state::{Node, State};

pub(crate) fn reboot_view(state: &State, node: &NodeId) -> Option<RebootView> {
    let reboot = state.reboots.get(node)?;
    Some(RebootView { phase: reboot.phase, since: reboot.since, failure: reboot.failure.clone() })
}

/// All reasons of the node's outage, with the author and the time of the first. A drain comes
/// first.
pub(crate) fn outage(state: &State, node: &Node) -> Option<NodeOutage> {
    let causes = [drain(state, node), trouble(node), silence(node)];
    let mut causes = causes.into_iter().flatten();
    let mut outage = causes.next()?;
    for cause in causes {
        outage.reason = format!("{}; {}", outage.reason, cause.reason);
    }
    Some(outage)
}

fn drain(state: &State, node: &Node) -> Option<NodeOutage> {
    if !node.draining {
        return None;
    }
    let note = node.drained.as_deref();
    let mut reasons: Vec<String> = Vec::new();
    reasons.extend(note.map(|note| note.why.clone()).filter(|why| !why.is_empty()));
    reasons.extend(state.reboots.get(&node.id).map(reboot_progress));
    Some(NodeOutage {
        reason: if reasons.is_empty() { "drained".into() } else { reasons.join("; ") },
        by: note.map(|note| note.by.clone()).unwrap_or_default(),
        since: note.map(|note| note.at).unwrap_or_default(),
    })
}

fn reboot_progress(reboot: &Reboot) -> String {
    match reboot.phase {
        RebootPhase::Queued => "reboot queued".into(),
        RebootPhase::Draining => "reboots when empty".into(),
        RebootPhase::Rebooting => "reboot ordered".into(),
        RebootPhase::Failed => format!("reboot failed: {}", reboot.failure),
    }
}

fn trouble(node: &Node) -> Option<NodeOutage> {
    let trouble = node.trouble.as_ref()?;
    let is_renamed = node.incarnation != Incarnation(0) && node.incarnation <= node.before;
    Some(NodeOutage {
        reason: trouble.why.clone(),
        by: if is_renamed { "controller" } else { "agent" }.into(),
        since: node.history.trouble_since,
    })
}

fn silence(node: &Node) -> Option<NodeOutage> {
    let reason = if node.incarnation == Incarnation(0) {
        "enrolled, but its agent has never reported"
    } else {
        node.suspicion?;
        "not responding"
    };
    Some(NodeOutage {
        reason: reason.into(),
        by: "controller".into(),
        since: node.history.silent_since,
    })
}
