//! Decides when an agent on another machine may take over the name of a node that runs jobs.

use alloc::format;

use federation_state::apply::remove_node::waits_there;
use federation_state::state::{Node, State};
use specs::fault::{Fault, FaultCode};
use specs::unit::Instant;
use specs::wire::agent::NodeReport;

use super::tracked_node::TrackedNodes;

/// Checks that a new incarnation may register.
///
/// A new incarnation ends the processes that an earlier one left on the same machine, but none on
/// another machine. So an agent at another address waits until the node's leases have expired; if a
/// job has no deadline, until the earlier machine is fenced. Cloned machines may report the same
/// address: as long as the earlier incarnation is in contact, it runs on another machine.
///
/// # Errors
/// The earlier machine may still run jobs. The agent retries.
pub(super) fn check(
    now: Instant,
    first_report_due: Instant,
    state: &State,
    node: &Node,
    report: &NodeReport,
    tracked: &TrackedNodes,
) -> Result<(), Fault> {
    if node.incarnation >= report.incarnation || state.leases_of(&report.node).next().is_none() {
        return Ok(());
    }
    let is_elsewhere = node.address != report.inventory.address;
    // A node that has not reported to this leader may be on any machine.
    let machine = tracked.get(&report.node).map_or(0, |node| node.machine);
    if !is_elsewhere && (report.machine == 0 || report.machine == machine) {
        return Ok(());
    }
    if let Some(fault) = waits_there(state, &report.node).filter(|_| is_elsewhere) {
        return Err(Fault { code: FaultCode::Busy, ..fault });
    }
    let terms = state.longest_terms();
    let silence = if is_elsewhere { terms.release_node_after() } else { terms.suspect_node_after };
    if now.since(tracked.last_contact_at(&report.node, first_report_due)) >= silence {
        return Ok(());
    }
    let name = &report.node;
    let here = &report.inventory.address;
    let (message, hint) = if is_elsewhere {
        (
            format!("node {name} runs jobs at {}, and this agent is at {here}", node.address),
            "this agent takes over when those leases expire, or at once after `federation node \
             fence` if the other machine is off; to keep both machines, enrol this one under \
             another name",
        )
    } else {
        (
            format!("node {name} runs jobs, and its agent reported a moment ago"),
            "this agent takes over when the other stops reporting; if there are two machines, \
             enrol each under its own name",
        )
    };
    Err(Fault::new(FaultCode::Busy, message).with_hint(hint))
}
