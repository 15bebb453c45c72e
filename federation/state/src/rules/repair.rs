//! Which attempts are repaired in place, and when a repair is worth a preemption.

use specs::job::JobSpec;
use specs::unit::{GpuCount, Millis};
use specs::version::ClusterVersion;

use crate::state::{Job, Lease, State, StopReason};

/// The site version that introduces this feature.
pub const SINCE: ClusterVersion = ClusterVersion::REPAIRS;
/// Most claims at a time. The largest gangs have them.
pub const CLAIMS_MAX: usize = 64;
/// Waiting must waste this many times the GPU time that a preemption loses.
const WASTE_RATIO_MIN: u64 = 4;
/// A job without a time limit is assumed to run at least this much longer.
const UNLIMITED_RUN: Millis = Millis(3_600_000);

/// True for a job with whole GPUs.
pub fn can_claim(spec: &JobSpec) -> bool {
    !spec.is_cpu_only() && spec.needs.gpu_milli == 0
}

/// True if the lease is being stopped in order to run again at once.
pub(crate) fn is_stopped_for_repair(lease: &Lease) -> bool {
    match lease.stop {
        Some(StopReason::Stalled | StopReason::Restart | StopReason::Network) => true,
        Some(StopReason::Drained | StopReason::Left) if lease.spec.elastic.is_some() => true,
        Some(StopReason::Gang | StopReason::Unsound | StopReason::Drained | StopReason::Left) => {
            is_retried_gang(lease)
        }
        Some(
            StopReason::Cancel
            | StopReason::Revoked
            | StopReason::Superseded
            | StopReason::Preempted
            | StopReason::Reserved
            | StopReason::Residency
            | StopReason::FirstEnded
            | StopReason::Recalled,
        )
        | None => false,
    }
}

pub(crate) fn is_retried_gang(lease: &Lease) -> bool {
    lease.parts.len() > 1 && lease.spec.retries > 0
}

/// True from the first sign of a failure, or from a stop that shrinks the job, until the lease ends.
/// Linear in its nodes.
pub fn is_failing(state: &State, lease: &Lease) -> bool {
    if matches!(lease.stop, Some(StopReason::Preempted | StopReason::Reserved)) {
        return lease.spec.nodes > lease.spec.min_nodes();
    }
    if lease.stop.is_some() {
        return is_stopped_for_repair(lease);
    }
    let open = lease.parts.iter().filter(|part| part.outcome.is_none());
    let mut nodes = open.filter_map(|part| state.nodes.get(&part.node));
    is_retried_gang(lease) && nodes.any(|node| node.suspicion.is_some())
}

/// True if a preemption or a recall has stopped the job's last attempt, and a smaller one may follow.
pub fn is_shrinking(job: &Job) -> bool {
    let Some(size) = job.spec.elastic() else { return false };
    let attempt = job.attempts.last().filter(|attempt| attempt.nodes.len() > size.min as usize);
    attempt.is_some_and(|it| it.preempted.is_some() || (it.is_recalled && it.yielded.is_none()))
}

/// True if the job may preempt jobs of its own priority, at the site of its last attempt.
pub fn preempts_equal_priority(state: &State, job: &Job) -> bool {
    state.repairs_preempt_equal_priority
        && state.repairs.contains(&job.id)
        && !is_shrinking(job)
        && job.attempts.last().is_some_and(|attempt| attempt.nodes.len() > 1)
}

/// How much longer an attempt that has run for `ran` is assumed to hold its GPUs.
pub fn remaining_run(spec: &JobSpec, ran: Millis) -> Millis {
    if spec.time_limit == Millis::ZERO {
        return ran.max(UNLIMITED_RUN);
    }
    spec.time_limit.minus(ran)
}

/// The losses that a preemption for a repair causes and avoids.
#[derive(Debug, Default)]
pub struct PreemptionBalance {
    lost_gpu_millis: u64,
    victim_gpus: GpuCount,
    longest_run: Millis,
}

impl PreemptionBalance {
    pub fn add_victim(&mut self, spec: &JobSpec, ran: Millis, lost_gpu_millis: u64) {
        self.lost_gpu_millis = self.lost_gpu_millis.saturating_add(lost_gpu_millis);
        self.victim_gpus = self.victim_gpus.plus(spec.gpus());
        self.longest_run = self.longest_run.max(remaining_run(spec, ran));
    }

    /// `wait_max` is the time after which the gang has its nodes without a preemption.
    pub fn favours_preemption(&self, gang: &JobSpec, wait_max: Millis) -> bool {
        let idle_gpus = u64::from(gang.gpus().minus(self.victim_gpus).0);
        let idle_gpu_millis = idle_gpus.saturating_mul(self.longest_run.min(wait_max).0);
        self.lost_gpu_millis.saturating_mul(WASTE_RATIO_MIN) <= idle_gpu_millis
    }
}
