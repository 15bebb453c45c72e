//! The problems of a placed attempt, for `job why` and `job show` at its home.

use alloc::format;
use alloc::string::String;

use federation_state::state::{Lease, State};
use specs::unit::{Instant, Millis};
use specs::wire::failure::{AttemptCondition, SILENT_NODES_MAX, SilentNode};

use super::{Nodes, reclaim};

const MINUTE: Millis = Millis(60_000);
/// The unit of a guest's silence in its first minute.
const SILENCE_STEP: Millis = Millis(5_000);

impl Nodes {
    /// How long the lease's tasks have made no progress. None if that is unknown.
    pub(crate) fn task_silence(&self, now: Instant, lease: &Lease) -> Option<Millis> {
        Some(self.stalls.silence(now, &self.tracked, lease)?.span)
    }

    /// The silence is rounded down, so that a host's reports seldom change.
    pub(crate) fn condition(&self, now: Instant, state: &State, lease: &Lease) -> AttemptCondition {
        let nodes = lease.parts.iter().filter_map(|part| state.nodes.get(&part.node));
        let silent = nodes.filter(|node| node.suspicion.is_some()).map(|node| SilentNode {
            node: node.id.clone(),
            silence: self.get(&node.id).and_then(|it| it.heartbeat.heard()).map(|at| now.since(at)),
            timeout: state.longest_terms().suspect_node_after.plus(reclaim::after(state, lease)),
        });
        let silence = self.task_silence(now, lease).unwrap_or_default();
        let step = if silence < MINUTE { SILENCE_STEP } else { MINUTE };
        AttemptCondition {
            silent_nodes: silent.take(SILENT_NODES_MAX).collect(),
            problem: problem(lease).unwrap_or_default(),
            silence: step.times(silence.0 / step.0),
        }
    }
}

fn problem(lease: &Lease) -> Option<String> {
    if let Some(gpu) = lease.gpu_fault() {
        return Some(gpu.describe());
    }
    if let Some(stall) = lease.stall() {
        return Some(stall.describe());
    }
    let verdict = lease.verdict.as_ref().filter(|it| !it.detail.is_empty())?;
    Some(format!("{} (exit code {})", verdict.detail, verdict.exit_code))
}
