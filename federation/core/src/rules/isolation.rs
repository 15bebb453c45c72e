//! The rule that keeps guests off nodes that do not isolate jobs.

use specs::isolation::NodeIsolation;
use specs::site::{GuestPolicy, IsolationPolicy};

/// True if no new guest may start on a node whose agent reports this.
pub(crate) fn bars_guests(policy: &IsolationPolicy, reported: Option<&NodeIsolation>) -> bool {
    match policy.guests {
        GuestPolicy::Any => false,
        GuestPolicy::Isolated => !reported.is_some_and(|node| node.isolates(&policy.run_as)),
    }
}
