//! The problems of a placed attempt, for `job why` and `job show` at its home.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::state::{Lease, State};
use specs::id::NodeId;
use specs::job::setup::SetupPhase;
use specs::unit::{Instant, Millis};
use specs::wire::agent::AttemptPhase;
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
            preparation: self.preparation(lease).unwrap_or_default(),
        }
    }

    /// Names the nodes for which the tasks wait. Only the first is named, so that a host's reports
    /// stay short.
    fn preparation(&self, lease: &Lease) -> Option<String> {
        if lease.stop.is_some() {
            return None;
        }
        let starting = lease.parts.iter().filter(|part| part.phase == AttemptPhase::Starting);
        let starting: Vec<&NodeId> = starting.map(|part| &part.node).collect();
        if (1..lease.parts.len()).contains(&starting.len()) {
            return Some(format!("waits for {} to get ready", first_of(&starting)?));
        }
        lease.spec.setup.as_ref()?;
        let nodes = lease.parts.iter().map(|part| &part.node);
        let in_setup = nodes.filter(|node| {
            let mut reported = self.get(node).into_iter().flat_map(|it| &it.activity);
            reported.any(|it| it.lease == lease.id && it.setup == Some(SetupPhase::Running))
        });
        Some(format!("runs its setup step on {}", first_of(&Vec::from_iter(in_setup))?))
    }
}

fn first_of(nodes: &[&NodeId]) -> Option<String> {
    Some(match nodes.split_first()? {
        (first, []) => format!("node {first}"),
        (first, others) => format!("node {first} and {} more", others.len()),
    })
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
