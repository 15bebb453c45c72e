//! The leader's part in outages, reboots and renames of nodes.

use alloc::format;
use alloc::string::String;

use federation_state::apply::reboot;
use federation_state::command::{AdvanceReboots, Command, EndReboot, OrderReboot, SuspectNode};
use federation_state::state::maintenance::Reboot;
use federation_state::state::{Node, State};
use specs::fault::{Fault, FaultCode};
use specs::id::NodeId;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::{NodeReport, TROUBLE_BYTES_MAX};
use specs::wire::node::{RebootOrder, RebootPhase, RebootReport};

/// The maintenance that an agent supports, according to its last report.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AgentAbilities {
    pub(crate) reboot_obstacle: Option<&'static str>,
    pub(crate) follows_renames: bool,
}

impl AgentAbilities {
    pub(crate) fn of(report: &NodeReport) -> Self {
        Self {
            reboot_obstacle: RebootReport::obstacle(report.reboot.as_ref()),
            follows_renames: report.follows_renames,
        }
    }
}

/// The refusal of a report from a node that the site does not have.
pub(super) fn unknown_node(state: &State, node: &NodeId) -> Fault {
    if let Some(name) = state.renames.get(node) {
        let fault = Fault::new(FaultCode::NotFound, format!("node {node} was renamed to {name}"));
        return fault.with_hint("if the agent does not adopt the new name by itself, upgrade it");
    }
    let fault = Fault::new(FaultCode::NotFound, format!("node {node} is not enrolled here"));
    fault.with_hint("if it was removed, enrol it again with a new token and an empty directory")
}

pub(super) fn suspect(state: &State, node: &Node, at: Timestamp) -> Command {
    let at = (state.version >= ClusterVersion::WORKFLOWS).then_some(at);
    Command::SuspectNode(SuspectNode { node: node.id.clone(), incarnation: node.incarnation, at })
}

pub(crate) fn advance_reboots(state: &State, at: Timestamp) -> Option<Command> {
    let is_due = !reboot::due(state).is_empty();
    is_due.then_some(Command::AdvanceReboots(AdvanceReboots { at }))
}

pub(crate) fn reboot_order(state: &State, node: &NodeId) -> Option<RebootOrder> {
    let reboot = state.reboots.get(node).filter(|it| it.phase == RebootPhase::Rebooting)?;
    Some(RebootOrder { request: reboot.request, boot_id: reboot.boot_id.clone() })
}

/// The next step of the node's reboot, if the report allows one.
pub(super) fn reboot_step(state: &State, report: &NodeReport, at: Timestamp) -> Option<Command> {
    let reboot = state.reboots.get(&report.node)?;
    if reboot.phase == RebootPhase::Queued {
        return None;
    }
    let mut end =
        EndReboot { node: report.node.clone(), request: reboot.request, failure: None, at };
    // This also ends a failed reboot: the machine was slow, or an operator rebooted it.
    if has_rebooted(reboot, report) {
        return Some(Command::EndReboot(end));
    }
    if reboot.phase == RebootPhase::Failed {
        return None;
    }
    end.failure = failure(reboot, report);
    if end.failure.is_some() {
        return Some(Command::EndReboot(end));
    }
    // A delayed report may name a boot that ended before the request.
    let is_current = report.obeyed >= reboot.request;
    let is_empty = report.attempts.is_empty()
        && report.pending_files.is_empty()
        && state.leases_of(&report.node).next().is_none();
    if reboot.phase != RebootPhase::Draining || !is_current || !is_empty {
        return None;
    }
    let boot_id = report.reboot.as_ref()?.boot_id.clone();
    Some(Command::OrderReboot(OrderReboot {
        node: report.node.clone(),
        order: RebootOrder { request: reboot.request, boot_id },
        incarnation: report.incarnation,
        at,
    }))
}

/// A restart of the agent changes its incarnation, but not the boot id.
fn has_rebooted(reboot: &Reboot, report: &NodeReport) -> bool {
    let Some(current) = &report.reboot else { return false };
    if reboot.boot_id.is_empty() || current.boot_id.is_empty() {
        return false;
    }
    report.incarnation > reboot.incarnation && current.boot_id != reboot.boot_id
}

fn failure(reboot: &Reboot, report: &NodeReport) -> Option<String> {
    if let Some(obstacle) = RebootReport::obstacle(report.reboot.as_ref()) {
        return Some(obstacle.into());
    }
    let failure = &report.reboot.as_ref().filter(|it| it.failed == reboot.request)?.failure;
    failure.get(..failure.floor_char_boundary(TROUBLE_BYTES_MAX)).map(String::from)
}
