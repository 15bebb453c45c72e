//! When a job with `spec.resume` yields its GPUs: it is displaced by a job of its account, or it is
//! called back from a peer (`specs/decisions/queueing.md`).
//!
//! Where a few jobs use most of the GPU time, a job that has run long is likely to run longer
//! still. So jobs are ranked in levels of the GPU-seconds that they have used (least attained
//! service: Gu et al., *Tiresias*, NSDI 2019).
//!
//! # Invariants
//! * Only a preemptible job with `spec.resume` and without a deadline yields.
//! * An attempt runs for n times `min_run` before the job's n-th yield. The number of yields
//!   therefore grows at most with the square root of the run time.
//! * A job that has yielded without a recent checkpoint never yields again.

use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::peer::GuestPhase;

use super::fits;
use crate::state::yielding::level;
use crate::state::{Job, JobPhase, State};

/// The site version that introduces this feature.
pub const SINCE: ClusterVersion = ClusterVersion::USERS;
/// A job that has waited this long since its last attempt ranks like a new job.
const STARVED_AFTER: Millis = Millis(3 * 86_400_000);

/// The time since the current attempt was placed; zero before it has started. Its start is stamped
/// by a node's clock, which cannot be compared with a leader's.
pub fn run_time(job: &Job, at: Timestamp) -> Millis {
    let has_started = job.attempt(job.epoch).is_some_and(|it| it.started_at != Timestamp(0));
    let service = job.service.as_ref().filter(|_| has_started);
    service.map_or(Millis::ZERO, |service| Millis(at.0.saturating_sub(service.placed_at.0)))
}

pub(crate) fn gpu_seconds(spec: &JobSpec, run_time: Millis) -> u64 {
    u64::from(spec.gpus().0).saturating_mul(run_time.0) / 1_000
}

/// The GPU-seconds of a running job, including its current attempt.
pub fn attained(job: &Job, spec: &JobSpec, at: Timestamp) -> u64 {
    job.gpu_seconds().saturating_add(gpu_seconds(spec, run_time(job, at)))
}

/// A queued job may displace only jobs above this level.
pub fn queued_level(job: &Job, at: Timestamp) -> u32 {
    let Some(service) = &job.service else { return 0 };
    let waited = Millis(at.0.saturating_sub(service.ended_at.0));
    if waited >= STARVED_AFTER { 0 } else { level(service.gpu_seconds) }
}

/// True if the job's current attempt may be stopped under its resume policy.
pub fn may_yield(state: &State, job: &Job, spec: &JobSpec, at: Timestamp) -> bool {
    let Some(resume) = spec.resume else { return false };
    let ran = run_time(job, at);
    let min_run = Millis(resume.min_run.0.saturating_mul(u64::from(job.yields()) + 1));
    let ends_soon = spec.time_limit > Millis::ZERO && ran.plus(resume.min_run) >= spec.time_limit;
    state.version >= SINCE
        && spec.is_preemptible()
        && spec.deadline.is_none()
        && ran >= min_run
        && !ends_soon
        && !job.service.as_ref().is_some_and(|service| service.has_lost_work)
}

/// True if the job runs at a peer and may be stopped there, to continue at its home.
pub fn may_call_back(state: &State, job: &Job, spec: &JobSpec, at: Timestamp) -> bool {
    let JobPhase::Loaned(loan) = &job.phase else { return false };
    // A stopped loan is not renewed, so the job has to save within the rest of its term.
    let can_save = spec.grace.times(2) <= state.terms().loan_term;
    spec.resume.is_some_and(|resume| resume.at_any_site)
        && may_yield(state, job, spec, at)
        && can_save
        && loan.stop.is_none()
        && loan.phase == GuestPhase::Running
        && state.peers.get(&loan.peer).is_some_and(|peer| peer.suspicion.is_none())
        && state.recovering.is_none()
        && job.avoided().is_empty()
        && fits::may_be_here(state, spec)
}

/// True if a job that may be called back may also be made to wait at home: the site has a work
/// rate, and the current attempt has doubled the job's service.
pub fn may_defer(state: &State, job: &Job, spec: &JobSpec, at: Timestamp) -> bool {
    let has_work_rate = state.weights.as_ref().is_some_and(|it| it.work_rate_micro > 0);
    has_work_rate && gpu_seconds(spec, run_time(job, at)) >= job.gpu_seconds()
}
