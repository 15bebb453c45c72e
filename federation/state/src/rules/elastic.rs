//! When an elastic job grows, and which nodes it claims between two attempts
//! (`specs/decisions/gangs.md`).
//!
//! # Invariants
//! * A queued job has its smallest size. A placed one has the size of its attempt.
//! * Each growth doubles the run time before the next one, up to a limit. Only an attempt that has
//!   run that long, and has then ended for another reason, resets it.

use alloc::sync::Arc;

use specs::id::{GpuClass, NodeId};
use specs::job::JobSpec;
use specs::unit::{GpuCount, Millis, Timestamp};

use super::goodput::{reported_checkpoint, stored_checkpoint};
use super::quota::PlannedUse;
use super::recall::RESTART;
use super::repair::{can_claim, remaining_run};
use super::restart::check_restart;
use super::yielding::run_time;
use crate::state::charge::Charge;
use crate::state::{Job, State};

/// Most doublings of the run time before a growth, while growths succeed.
const DOUBLINGS_MAX: u32 = 3;
/// The time that killing a gang's tasks may add to its grace period.
const STOP_MARGIN: Millis = Millis(10_000);
/// A longer pause between two attempts has included a wait in the queue.
const PAUSE_MAX: Millis = Millis(900_000);

/// True if the job's current attempt may be stopped for a larger one. `spec` is the job's.
pub fn may_grow(state: &State, job: &Job, spec: &JobSpec, at: Timestamp) -> bool {
    spec.nodes < spec.max_nodes()
        && can_claim(spec)
        && growth_delay(job).is_some_and(|delay| run_time(job, at) >= delay)
        && state.recovering.is_none()
        && !job.is_held()
        && check_restart(state, job, job.epoch).is_ok()
}

/// True if the job may grow at another site than its current one.
pub fn may_move(job: &Job, spec: &JobSpec) -> bool {
    spec.resume.is_some_and(|resume| resume.at_any_site) && !job.is_homebound()
}

/// The run time of an attempt before the job grows. None if it cannot resume.
pub fn growth_delay(job: &Job) -> Option<Millis> {
    let factor = 2u64.saturating_pow(job.service.as_ref()?.growths);
    Some(Millis(job.spec.resume()?.min_run.0.saturating_mul(factor)))
}

/// The job's count of growths after another one. Those that gain no nodes count without a limit,
/// because they could otherwise renew its time limit for ever.
pub(crate) fn next_growth_count(job: &Job) -> u32 {
    let count = job.service.as_ref().map_or(0, |service| service.growths).saturating_add(1);
    match job.attempts.as_slice() {
        [.., last, current] if last.grows_to > 0 && current.nodes.len() <= last.nodes.len() => {
            count
        }
        _ => count.min(DOUBLINGS_MAX),
    }
}

/// The quota that a running job needs in addition to its own in order to have that many nodes.
pub fn growth_charge(job: &Job, spec: &JobSpec, class: &GpuClass, nodes: u32) -> Charge {
    let added = spec.with_nodes(nodes.saturating_sub(spec.nodes));
    Charge { array: None, ..Charge::new(job, &added, Some(class.clone())) }
}

/// True if a running job is expected to end sooner after a restart on that many nodes, given that
/// its speed is proportional to its size. `saved_at` is the attempt's last reported checkpoint. With
/// `spec.checkpoint`, only a stored one counts. `transfer` is the time to bring its files.
pub fn is_worth_growing(
    state: &State,
    job: &Job,
    spec: &JobSpec,
    nodes: u32,
    saved_at: Option<Timestamp>,
    transfer: Millis,
    at: Timestamp,
) -> bool {
    let ran = run_time(job, at);
    let unsaved = if saves_when_stopped(state, job, spec) {
        Millis::ZERO
    } else {
        let stored = job.attempts.last().and_then(|attempt| stored_checkpoint(state, job, attempt));
        stored.or(saved_at).map_or(ran, |saved_at| at.since(saved_at).min(ran))
    };
    let gain = node_millis(nodes.saturating_sub(spec.nodes), remaining_run(spec, ran));
    gain > node_millis(nodes, restart_time(job).plus(transfer)) + node_millis(spec.nodes, unsaved)
}

/// The largest size of a queued job that its quota allows on that class.
pub fn size_within_quota(
    state: &State,
    taken: &PlannedUse,
    job: &Job,
    spec: &JobSpec,
    class: &GpuClass,
) -> Option<u32> {
    spec.elastic?.largest_fitting(|nodes| {
        taken.check(state, &Charge::new(job, &spec.with_nodes(nodes), Some(class.clone()))).is_ok()
    })
}

/// The nodes that the job claims for its next attempt, by rank.
pub fn claimed_nodes(job: &Job) -> &[NodeId] {
    match job.service.as_ref().filter(|service| !service.growth_nodes.is_empty()) {
        Some(service) => &service.growth_nodes,
        None => job.attempts.last().map_or(&[], |attempt| &attempt.nodes),
    }
}

/// The job's placement spec at the size of [`claimed_nodes`].
pub fn claimed_spec(job: &Job) -> Arc<JobSpec> {
    let mut spec = job.placement_spec();
    let claimed = u32::try_from(claimed_nodes(job).len()).unwrap_or(u32::MAX);
    if spec.elastic.is_some_and(|sizes| sizes.allows(claimed)) {
        Arc::make_mut(&mut spec).nodes = claimed;
    }
    spec
}

/// The GPUs with which a running job continues after it has lost that many nodes.
pub fn gpus_kept(spec: &JobSpec, lost_nodes: u32) -> GpuCount {
    let remaining = spec.nodes.saturating_sub(lost_nodes);
    let nodes = spec.elastic.and_then(|sizes| sizes.largest_within(remaining)).unwrap_or(0);
    GpuCount(spec.gpus_per_node.0.saturating_mul(nodes))
}

fn node_millis(nodes: u32, span: Millis) -> u128 {
    u128::from(nodes) * u128::from(span.0)
}

/// True if the job has saved at its last orderly stop, and no checkpoint was discarded since.
fn saves_when_stopped(state: &State, job: &Job, spec: &JobSpec) -> bool {
    let stopped = job.attempts.iter().rfind(|it| {
        let is_orderly = it.is_preempted() || it.is_recalled || it.is_restarted;
        is_orderly && it.started_at != Timestamp::ZERO && it.outcome.is_some()
    });
    let Some(attempt) = stopped else { return false };
    let saved_at = stored_checkpoint(state, job, attempt).unwrap_or(reported_checkpoint(attempt));
    attempt.ended_at.since(saved_at) <= spec.grace.plus(STOP_MARGIN)
        && state.job_files.get(&job.id).is_none_or(|files| files.discarded.is_empty())
}

/// The pause between two attempts when the job last grew, and the time to load a checkpoint.
fn restart_time(job: &Job) -> Millis {
    let growth = job.attempts.windows(2).rfind(|pair| pair[0].grows_to > 0);
    let pause = growth.map_or(Millis::ZERO, |pair| pair[1].started_at.since(pair[0].ended_at));
    pause.min(PAUSE_MAX).plus(RESTART)
}
