//! The one line that says why a job has its state, in listings, in `job why` and on the page.
//!
//! The agreed state tells most reasons. [`job_reason`](crate::job_reason) adds those that only the
//! leader knows.

use alloc::format;
use alloc::string::String;

use federation_state::rules::node_quota::binding_limit;
use federation_state::state::{Attempt, FileWaitKind, Job, JobPhase, State};
use specs::job::JobSpec;
use specs::site::PeeringStage;
use specs::unit::Timestamp;
use specs::wire::agent::Cause;
use specs::wire::client::JobState;

use super::endings::in_words;
use super::{elastic, next_step};

/// The reason of a job without an obstacle of its own, if no leader is asked.
pub(super) const UNPLACED: &str = "waits to be placed";
/// Free GPUs would start the job.
pub(super) const CAPACITY: &str = "waits for capacity";
/// Nothing is known to keep the job from starting.
pub(super) const TURN: &str = "waits for its turn";

/// The reason as far as the agreed state tells it. `at` is zero if the time is unknown.
pub(super) fn of_state(state: &State, job: &Job, spec: &JobSpec, at: Timestamp) -> String {
    let last = job.attempts.last();
    let preempted = last.and_then(|it| it.preempted.as_ref()).map(|it| it.by);
    let is_over_budget = last.is_some_and(|it| it.is_over_budget);
    let yielded = last.and_then(yield_text);
    match &job.phase {
        JobPhase::Queued(_) => queued(job, spec, at, own_obstacle(state, job, spec)),
        JobPhase::Leased(_) | JobPhase::Loaned(_) if is_over_budget && !job.cancel => {
            "is being stopped, because its budget was spent".into()
        }
        JobPhase::Leased(_) | JobPhase::Loaned(_) if let Some(yielded) = yielded => {
            format!("is being {yielded}")
        }
        JobPhase::Leased(_) | JobPhase::Loaned(_)
            if !job.cancel && last.is_some_and(|it| it.is_restarted || it.is_requeued) =>
        {
            "is being restarted".into()
        }
        JobPhase::Loaned(loan) if state.peering(&loan.peer).stage == PeeringStage::Forced => {
            format!("this site has left {} with --force", loan.peer)
        }
        JobPhase::Loaned(loan) => {
            let silent = state.peers.get(&loan.peer).is_some_and(|peer| peer.suspicion.is_some());
            if silent { format!("{} is unreachable", loan.peer) } else { elastic::size_text(spec) }
        }
        JobPhase::Ended(ended) if ended.outcome.cause().is_some_and(explains_exit) => {
            in_words(&ended.outcome)
        }
        JobPhase::Ended(ended) if ended.outcome.lacks_output => {
            "its output may be incomplete: a disk was full, or an output file could not be written"
                .into()
        }
        JobPhase::Ended(ended) if ended.state == JobState::Finished => {
            super::buckets::export_reason(state, job).into()
        }
        JobPhase::Ended(ended) => in_words(&ended.outcome),
        JobPhase::Leased(leased) => {
            if let Some(by) = preempted {
                return format!("is being stopped for {by}");
            }
            let lease = state.leases.get(&leased.lease).filter(|lease| lease.stop.is_none());
            let notice = lease.and_then(|lease| next_step::notice(state, lease, at));
            notice.unwrap_or_else(|| elastic::size_text(spec))
        }
    }
}

/// True if an exit code alone would hide the cause.
fn explains_exit(cause: Cause) -> bool {
    cause.is_exceeded_limit() || matches!(cause, Cause::Gpu | Cause::Stalled | Cause::Setup)
}

/// Why the job was requeued, if it was, and what it waits for.
pub(super) fn queued(job: &Job, spec: &JobSpec, at: Timestamp, obstacle: Option<String>) -> String {
    if job.start_wait.is_some() {
        return obstacle.unwrap_or_default();
    }
    let due = spec.due(job.submitted_at);
    let late = if due.is_some_and(|due| at > due) { "; its deadline has passed" } else { "" };
    let Some(requeued) = job.attempts.last().and_then(requeue_text) else {
        return format!("{}{late}", obstacle.as_deref().unwrap_or(UNPLACED));
    };
    match obstacle.filter(|text| text != CAPACITY && text != TURN) {
        Some(obstacle) => format!("{requeued}; {obstacle}"),
        None => requeued,
    }
}

/// None for an attempt that was stopped for its budget: the spent budget is the whole reason.
fn requeue_text(last: &Attempt) -> Option<String> {
    if last.is_over_budget {
        return None;
    }
    if let Some(yielded) = yield_text(last) {
        return Some(format!("requeued; the last attempt was {yielded}"));
    }
    if let Some(preempted) = &last.preempted {
        return Some(format!("requeued; the last attempt was stopped for {}", preempted.by));
    }
    Some(format!("requeued; last attempt: {}", in_words(last.outcome.as_ref()?)))
}

fn yield_text(attempt: &Attempt) -> Option<String> {
    super::yielding::in_words(attempt).or_else(|| elastic::growth_text(attempt))
}

/// What keeps a queued job from starting at any site, however many GPUs are free.
pub(super) fn own_obstacle(state: &State, job: &Job, spec: &JobSpec) -> Option<String> {
    if let Some(wait) = &job.start_wait {
        return Some(if wait.is_held { "is held" } else { "waits for its start time" }.into());
    }
    if let Some(reason) = super::dependency::reason(state, job) {
        return Some(reason);
    }
    if state.bucket_tasks_of(job.order, None).any(|(_, import)| import.state.is_open()) {
        return Some("waits for an import from a bucket".into());
    }
    if state.secret_waits.contains(&job.id) {
        return Some("waits for a secret that was removed or changed".into());
    }
    if let Some(limit) = binding_limit(state, job, spec) {
        return Some(format!("waits for quota: {limit}"));
    }
    if let Some(wait) = state.file_waits.get(&job.id) {
        let is_checkpoint = wait.kind == FileWaitKind::Checkpoint;
        let files = if is_checkpoint { "its checkpoint" } else { "its inputs" };
        return Some(format!("waits for {files} to be stored"));
    }
    if let Some(name) = &spec.reservation {
        return Some(format!("waits for reservation {name}"));
    }
    state.recovering.as_ref().map(|_| "waits for the site to recover from a restore".into())
}
