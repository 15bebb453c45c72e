//! A job that an operator evicts from a node leaves at the deadline, not earlier, and loses no
//! retry. Source: `specs/manual/use/stopping.md`; `kubectl drain`, Nomad's drain deadline.

use federation_core::{Command, EvictJobs, Job, Node, State, StopReason};
use specs::unit::Timestamp;
use specs::wire::agent::{Cause, Outcome};

use super::BrokenProperties;

const RULE: &str = "an eviction has its time and costs no retry";

pub(crate) fn on_commit(command: &Command, before: &State, after: &State) -> BrokenProperties {
    if let Command::EvictJobs(it) = command {
        return check_deadline(it, before, after);
    }
    if !matches!(command, Command::RecordParts(_) | Command::RecordPeer(_)) {
        return BrokenProperties::new();
    }
    let charged = before.jobs.values().filter(|job| has_lost_retry(job, after));
    charged.map(|job| (RULE, format!("{} has lost a try", job.id))).collect()
}

/// True if the command ended the job's attempt as evicted and counted that as a loss.
fn has_lost_retry(before: &Job, after: &State) -> bool {
    if before.has_ended() || current_outcome(before).is_some() {
        return false;
    }
    let Some(job) = after.jobs.get(&before.id) else { return false };
    current_outcome(job).and_then(Outcome::cause) == Some(Cause::Evicted)
        && job.losses > before.losses
}

fn current_outcome(job: &Job) -> Option<&Outcome> {
    job.attempts.iter().find(|attempt| attempt.epoch == job.epoch)?.outcome.as_ref()
}

/// The command stops only jobs on its node, and only once the node's deadline has passed.
fn check_deadline(evict: &EvictJobs, before: &State, after: &State) -> BrokenProperties {
    let node = &evict.node;
    let has_passed = before.nodes.get(node).is_some_and(|node| is_due(before, node, evict.at));
    let evicted = after.leases.values().filter(|lease| {
        matches!(lease.stop, Some(StopReason::Drained | StopReason::Reserved))
            && before.leases.get(&lease.id).is_some_and(|lease| lease.stop.is_none())
    });
    let wrong = evicted.filter(|lease| !has_passed || lease.part(node).is_none());
    wrong.map(|lease| (RULE, format!("{} has to leave {node}", lease.id))).collect()
}

fn is_due(state: &State, node: &Node, at: Timestamp) -> bool {
    let note = node.drained.as_ref().filter(|_| node.draining);
    let is_drained = note.is_some_and(|note| (1..=at.0).contains(&note.evicts_at.0));
    let mut reserved = state.reservations.values().filter(|it| it.nodes.contains(&node.id));
    is_drained || reserved.any(|it| it.evicts && it.start <= at && at < it.end)
}
