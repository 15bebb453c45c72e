//! Withdraws nodes for faults of their network, and returns them.
//!
//! # Invariants
//! * Failed checks and faulty ports share one limit. A node beyond it stays in service.
//! * A withdrawal stops no attempt that makes progress.

use alloc::string::String;
use alloc::vec::Vec;

use specs::id::NodeId;
use specs::unit::Timestamp;
use specs::wire::failure::NodeFailureKind;

use super::effect::{Effect, Effects, sync_homes};
use super::job;
use super::node_failures::{self, FailureEvidence};
use crate::command::{
    RecordNetworkCheck, RecordPortFault, Reply, SetNetworkChecks, StopUnstartedGang,
};
use crate::rules::network_faults::{SINCE, is_unstarted, withdrawals_left, withdrawn_member};
use crate::state::network_fault::NetworkFault;
use crate::state::{State, StopReason};

const TOO_EARLY: Reply = Reply::NoOp("the site's version has no network checks");

pub(crate) fn set_checks(state: &mut State, command: &SetNetworkChecks) -> Reply {
    if state.version < SINCE {
        return TOO_EARLY;
    }
    state.agreed.network_check_nodes = Some(command.gang_nodes_min);
    Reply::Done
}

pub(crate) fn record_check(
    state: &mut State,
    fx: &mut Effects,
    command: &RecordNetworkCheck,
) -> Reply {
    if state.version < SINCE {
        return TOO_EARLY;
    }
    for verdict in &command.verdicts {
        change_fault(state, fx, &verdict.node, |fault| fault.check.clone_from(&verdict.failure));
    }
    let failed = command.verdicts.iter().filter(|verdict| verdict.failure.is_some());
    withdraw(state, fx, failed.map(|verdict| verdict.node.clone()).collect(), command.at);
    Reply::Done
}

pub(crate) fn record_port(state: &mut State, fx: &mut Effects, command: &RecordPortFault) -> Reply {
    if state.version < SINCE {
        return TOO_EARLY;
    }
    change_fault(state, fx, &command.node, |fault| fault.port.clone_from(&command.why));
    withdraw(state, fx, Vec::new(), command.at);
    Reply::Done
}

/// An operator overrules a check. A port's fault lasts for as long as the agent reports it.
pub(super) fn handle_resume(state: &mut State, fx: &mut Effects, node: &NodeId) {
    change_fault(state, fx, node, |fault| fault.check = None);
}

pub(crate) fn stop_gang(state: &mut State, fx: &mut Effects, command: &StopUnstartedGang) -> Reply {
    let lease = state.leases.get(&command.lease).filter(|lease| is_unstarted(lease));
    if lease.and_then(|lease| withdrawn_member(state, lease)).is_none() {
        return Reply::NoOp("the gang has started, or has no withdrawn node");
    }
    job::stop_lease(state, fx, command.lease, StopReason::Network);
    fx.insert(Effect::Plan);
    Reply::Done
}

fn change_fault(
    state: &mut State,
    fx: &mut Effects,
    id: &NodeId,
    change: impl FnOnce(&mut NetworkFault),
) {
    let Some(node) = state.agreed.nodes.get_mut(id) else { return };
    let mut fault = node.network_fault.take().unwrap_or_default();
    change(&mut fault);
    node.network_fault = Some(fault).filter(|it| it.check.is_some() || !it.port.is_empty());
    fx.insert(Effect::Plan);
    sync_homes(state, fx, id);
}

/// Withdraws these nodes, and then those with a faulty port, as far as the limit allows.
fn withdraw(state: &mut State, fx: &mut Effects, mut nodes: Vec<NodeId>, at: Timestamp) {
    let mut left = withdrawals_left(state);
    let waiting = state.nodes.values().filter(|node| {
        node.network_fault.as_ref().is_some_and(|it| !it.is_withdrawn && !it.port.is_empty())
    });
    nodes.extend(waiting.take(left).map(|node| node.id.clone()));
    for id in &nodes {
        if left == 0 {
            return;
        }
        let fault = state.agreed.nodes.get_mut(id).and_then(|node| node.network_fault.as_mut());
        let Some(fault) = fault.filter(|fault| !fault.is_withdrawn) else { continue };
        fault.is_withdrawn = true;
        fault.since = at;
        left -= 1;
        let why = String::from(fault.why());
        let evidence =
            FailureEvidence { kind: NodeFailureKind::Network, detail: &why, lease: None, at };
        node_failures::record(state, id, evidence);
        sync_homes(state, fx, id);
    }
}
