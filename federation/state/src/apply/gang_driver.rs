//! Gangs with a driver: the tasks of the first node decide how the job ends, and the other nodes
//! are its workers. See `specs/decisions/attempts.md`.

use specs::id::NodeId;
use specs::job::JobSpec;
use specs::job::pod::gang::GangKind;
use specs::wire::agent::{AttemptPhase, Cause, Ending, Outcome};

use crate::state::{Lease, NodeAllocation, StopReason};

/// True if the node runs a driver that must not start yet: it would find a worker unreachable.
pub fn awaits_workers(lease: &Lease, node: &NodeId) -> bool {
    lease.spec.launch.starts_on_first
        && lease.is_first(node)
        && workers(lease).any(|part| part.phase == AttemptPhase::Starting)
}

/// True for an exit of a worker's tasks that has no effect on the job.
pub(crate) fn is_worker_exit(lease: &Lease, node: &NodeId, outcome: &Outcome) -> bool {
    if outcome.ending != Ending::Exited || lease.is_first(node) {
        return false;
    }
    if lease.spec.setup.is_some() && outcome.cause() == Some(Cause::Setup) {
        return false;
    }
    if !has_leading_pod(&lease.spec) {
        return lease.spec.ends_with_first();
    }
    let first = lease.parts.first().and_then(|part| part.outcome.as_ref());
    outcome.is_success() || (lease.verdict.is_none() && first.is_some_and(Outcome::is_success))
}

/// True if the job has a driver that completed its work. Exit code 0 does not prove that: ranks
/// that are stopped on another node first save a checkpoint, and then all ranks exit with 0.
pub(crate) fn has_succeeded(lease: &Lease) -> bool {
    let has_driver = lease.spec.ends_with_first() || has_leading_pod(&lease.spec);
    let Some(driver) = lease.parts.first().filter(|_| has_driver && lease.verdict.is_none()) else {
        return false;
    };
    driver.outcome.as_ref().is_some_and(Outcome::is_success)
        && !workers(lease).any(|it| was_interrupted(lease, it) && it.had_ended_by(driver.ended_at))
}

/// True for a Kubernetes workload that succeeds with its first pod, unless a worker fails earlier.
fn has_leading_pod(spec: &JobSpec) -> bool {
    let Some(gang) = spec.pod.as_ref().and_then(|pod| pod.gang.as_ref()) else { return false };
    match gang.kind {
        GangKind::PyTorch => !gang.first_host.is_empty(),
        GangKind::Indexed => spec.launch.ends_with_first,
        GangKind::Mpi => false,
    }
}

fn workers(lease: &Lease) -> impl Iterator<Item = &NodeAllocation> {
    lease.parts.iter().skip(1)
}

/// True if the worker received SIGTERM for another reason than the end of its driver.
fn was_interrupted(lease: &Lease, worker: &NodeAllocation) -> bool {
    let Some(outcome) = &worker.outcome else { return false };
    match outcome.ending {
        Ending::Stopped => {
            outcome.cause() == Some(Cause::TimeLimit) || lease.stop != Some(StopReason::FirstEnded)
        }
        Ending::Fenced => true,
        Ending::Lost => outcome.cause() == Some(Cause::Evicted),
        Ending::Exited | Ending::Refused => false,
    }
}
