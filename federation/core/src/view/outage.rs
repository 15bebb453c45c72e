//! Why a node is out of service, since when, and by whom.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::state::maintenance::Reboot;
use federation_state::state::{Node, State};
use specs::id::{Incarnation, NodeId};
use specs::wire::node::{NodeCheck, NodeFinding, NodeOutage, RebootPhase, RebootView};

use crate::leader::Leader;

pub(crate) fn reboot_view(state: &State, node: &NodeId) -> Option<RebootView> {
    let reboot = state.reboots.get(node)?;
    Some(RebootView { phase: reboot.phase, since: reboot.since, failure: reboot.failure.clone() })
}

/// All reasons of the node's outage, with the author and the time of the first. A drain comes
/// first.
pub(crate) fn outage(state: &State, node: &Node) -> Option<NodeOutage> {
    let causes = [drain(state, node), trouble(node), withdrawal(node), silence(node)];
    let mut causes = causes.into_iter().flatten();
    let mut outage = causes.next()?;
    for cause in causes {
        outage.reason = format!("{}; {}", outage.reason, cause.reason);
    }
    Some(outage)
}

/// The problems that the node's agent reports, and those of its network.
pub(crate) fn findings(node: &Node, leader: Option<&Leader>) -> Vec<NodeFinding> {
    let reported = leader.into_iter().flat_map(|leader| leader.node_findings(&node.id));
    reported.cloned().chain(network_finding(node, leader)).collect()
}

pub(super) fn network_finding(node: &Node, leader: Option<&Leader>) -> Option<NodeFinding> {
    let fault = node.network_fault.as_deref();
    let detail = fault.map(|it| it.why()).or_else(|| leader?.undecided_network_check(&node.id))?;
    let advice = match fault {
        None => {
            "no node could be blamed, so gangs start regardless; look for a firewall between the \
             nodes or a broken check command, and run `federation node check-network`"
        }
        Some(fault) if !fault.is_withdrawn => {
            "the limit of withdrawn nodes was reached, so jobs still start here; look for a \
             failed switch, or use `federation node drain`"
        }
        Some(fault) if fault.check.is_none() => "repair the port; the node then returns by itself",
        Some(_) => {
            "repair the link; a pass of `federation node check-network` returns the node, and so \
             does `federation node resume`"
        }
    };
    Some(NodeFinding {
        check_number: NodeCheck::Network.number(),
        fails_jobs: fault.is_some(),
        detail: detail.into(),
        advice: advice.into(),
    })
}

fn withdrawal(node: &Node) -> Option<NodeOutage> {
    let fault = node.withdrawal()?;
    Some(NodeOutage { reason: fault.why().into(), by: "controller".into(), since: fault.since })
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
