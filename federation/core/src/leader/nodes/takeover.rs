//! A node whose agent is another one than the site knows: on another machine, or of another release.

use alloc::format;

use specs::fault::{Fault, FaultCode};
use specs::id::NodeId;
use specs::unit::Instant;
use specs::wire::agent::NodeReport;

use crate::apply::remove_node::waits_there;
use crate::leader::{Leader, NodeMemory};
use crate::state::State;

impl Leader {
    /// The release of a node's agent, as that said last.
    #[must_use]
    pub fn node_version(&self, node: &NodeId) -> Option<&str> {
        self.nodes.get(node).map(|memory| memory.version.as_str())
    }
}

impl NodeMemory {
    /// Takes note of which life and which process a report is from.
    pub(crate) fn enter(&mut self, report: &NodeReport) -> Result<(), Fault> {
        let is_same_life =
            self.incarnation == report.incarnation && self.process > 0 && report.process > 0;
        if is_same_life && self.process != report.process {
            let who = &report.node;
            let message = format!("another agent of {who} runs with a copy of its directory");
            let hint = "enrol this machine by itself: a fresh token, an empty directory. Is there no \
                        other, since the directory came back from a backup? Start the agent again";
            return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
        }
        if self.incarnation != report.incarnation {
            (self.incarnation, self.process) = (report.incarnation, report.process);
            self.machine = report.machine;
            self.watch.reset();
            self.burn_ins.clear();
        }
        Ok(())
    }
}

/// A new life of an agent ends what an earlier one left on its machine, and nothing on another machine. So where a
/// node's name comes from another address while jobs run under it, the new machine waits until their leases are over; for jobs that
/// no clock ends, until the earlier machine is fenced. Copied machines may say that they have the same address: while the earlier life is
/// heard, it runs elsewhere.
///
/// # Errors
/// The earlier machine may still run jobs: the agent asks again.
pub(in crate::leader) fn check(
    state: &State,
    report: &NodeReport,
    memory: Option<&NodeMemory>,
    (now, reign): (Instant, Instant),
) -> Result<(), Fault> {
    let Some(node) = state.nodes.get(&report.node) else { return Ok(()) };
    if node.incarnation >= report.incarnation || state.leases_of(&report.node).next().is_none() {
        return Ok(());
    }
    let is_elsewhere = node.address != report.inventory.address;
    // Who has not been heard by this leader may be anywhere.
    let machine = memory.map_or(0, |memory| memory.machine);
    if !is_elsewhere && (report.machine == 0 || report.machine == machine) {
        return Ok(());
    }
    if let Some(fault) = waits_there(state, &report.node).filter(|_| is_elsewhere) {
        return Err(Fault { code: FaultCode::Busy, ..fault });
    }
    let terms = state.longest_terms();
    let silence = if is_elsewhere { terms.release_node_after() } else { terms.suspect_node_after };
    let last_asked =
        memory.and_then(|memory| memory.watch.last_asked()).unwrap_or(reign).max(reign);
    if now.since(last_asked) >= silence {
        return Ok(());
    }
    let name = &report.node;
    let here = &report.inventory.address;
    let (message, hint) = if is_elsewhere {
        (
            format!("node {name} runs jobs at {}, and this agent is at {here}", node.address),
            "it takes over when the leases there are over, or at once after `federation node fence` if the other is off; \
             enrol it under a name of its own if both are to stay",
        )
    } else {
        (
            format!("node {name} runs jobs, and its agent was heard a moment ago"),
            "it takes over when that one is silent; if there are two machines, enrol each under a name of its own",
        )
    };
    Err(Fault::new(FaultCode::Busy, message).with_hint(hint))
}
