//! Divides a job's time into work that was kept, and losses by cause.
//!
//! ```text
//!   start ── kept ──▶ last checkpoint ── unsaved ──▶ end ── waiting ──▶ next start
//! ```
//!
//! A job lists only its latest attempts, so each placement adds the earlier ones to a record. The
//! times come from the wall clocks of several machines, and decide nothing.

use alloc::boxed::Box;

use specs::unit::{Millis, Timestamp};
use specs::usage::{Goodput, GoodputLoss};
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, Outcome};

use crate::state::{Attempt, GoodputRecord, Job, JobPhase, Lease, State, StopReason};

/// The job's goodput until its end, or else until `at`. A running attempt counts as kept.
#[must_use]
pub fn job_goodput(state: &State, job: &Job, at: Timestamp) -> Goodput {
    let mut record = job.goodput.as_deref().cloned().unwrap_or_default();
    // The success of an attempt may arrive after it was recorded as lost.
    if job.attempts.iter().any(|it| it.epoch <= record.epoch && has_succeeded(it)) {
        record = GoodputRecord::default();
    }
    let recorded = record.epoch;
    for attempt in job.attempts.iter().filter(|attempt| attempt.epoch > recorded) {
        if attempt.outcome.is_none() {
            record.add_kept(job, attempt, at);
        } else if has_succeeded(attempt) || was_cancelled(job, attempt) {
            record.add_kept(job, attempt, attempt.ended_at);
            return record.sums;
        } else {
            let stored = stored_checkpoint(state, job, attempt).unwrap_or_default();
            record.add_interrupted(job, attempt, reported_checkpoint(attempt).max(stored));
        }
    }
    match &job.phase {
        JobPhase::Queued(_) | JobPhase::Leased(_) | JobPhase::Loaned(_) => record.wait_until(at),
        JobPhase::Ended(ended) if job.cancel => record.wait_until(ended.at),
        JobPhase::Ended(_) => {}
    }
    record.sums
}

/// The job's record with all its attempts. Call this before the next attempt begins.
pub(crate) fn record_at_placement(state: &State, job: &Job) -> Option<Box<GoodputRecord>> {
    if state.version < ClusterVersion::REPAIRS {
        return None;
    }
    let last = job.attempts.last()?.epoch;
    let mut record = job.goodput.clone().unwrap_or_default();
    let recorded = record.epoch;
    for attempt in job.attempts.iter().filter(|attempt| attempt.epoch > recorded) {
        // The next attempt starts from the stored checkpoint, whatever this one has reported.
        let stored = stored_checkpoint(state, job, attempt).filter(|_| attempt.epoch == last);
        record.add_interrupted(job, attempt, stored.unwrap_or(reported_checkpoint(attempt)));
    }
    record.epoch = last;
    (record.until != Timestamp::ZERO).then_some(record)
}

/// The last checkpoint of a lease that a fault of this site has ended, or zero without one. None
/// for any other end.
pub(crate) fn lost_to_site_since(
    state: &State,
    lease: &Lease,
    outcome: &Outcome,
) -> Option<Timestamp> {
    if state.version < ClusterVersion::BILLING || !is_site_fault(lease, outcome) {
        return None;
    }
    let job = state.jobs.get(&lease.job).filter(|_| state.is_own(&lease.home));
    let stored = job.and_then(|job| stored_checkpoint(state, job, job.attempt(lease.epoch)?));
    Some(stored.unwrap_or(outcome.saved_at))
}

fn is_site_fault(lease: &Lease, outcome: &Outcome) -> bool {
    if outcome.is_success() {
        return false;
    }
    let cause = outcome.cause_at(ClusterVersion::BILLING);
    matches!(
        cause,
        Some(Cause::Node | Cause::Lease | Cause::Gpu | Cause::Disk | Cause::Start | Cause::Store)
    ) || matches!(lease.stop, Some(StopReason::Unsound | StopReason::Network))
}

impl GoodputRecord {
    /// Attributes the time to the cause of the last interruption.
    fn wait_until(&mut self, at: Timestamp) {
        let waiting = self.advance(at);
        if let Some(loss) = self.sums.losses.last_mut() {
            loss.waiting = loss.waiting.plus(waiting);
        }
    }

    /// An elastic job keeps only its attempt's share of the full size.
    fn add_kept(&mut self, job: &Job, attempt: &Attempt, until: Timestamp) {
        if attempt.started_at == Timestamp::ZERO {
            return;
        }
        self.wait_until(attempt.started_at);
        let ran = self.advance(until);
        let kept = job.spec.elastic().map_or(ran, |size| {
            Millis(ran.0.saturating_mul(attempt.nodes.len() as u64) / u64::from(size.max.max(1)))
        });
        self.sums.kept = self.sums.kept.plus(kept);
        if kept < ran {
            let cause = GoodputLoss::SHRUNK.into();
            let waiting = ran.minus(kept);
            self.sums.add_loss(GoodputLoss { cause, attempts: 1, unsaved: Millis::ZERO, waiting });
        }
    }

    fn add_interrupted(&mut self, job: &Job, attempt: &Attempt, saved_at: Timestamp) {
        if attempt.started_at == Timestamp::ZERO {
            return;
        }
        self.add_kept(job, attempt, saved_at.min(end_of_work(job, attempt)));
        let unsaved = self.advance(attempt.ended_at);
        let cause = cause_name(attempt).into();
        self.sums.add_loss(GoodputLoss { cause, attempts: 1, unsaved, waiting: Millis::ZERO });
    }

    /// Returns the time until `at` that was not counted before.
    fn advance(&mut self, at: Timestamp) -> Millis {
        let span = at.since(self.until);
        self.until = self.until.max(at);
        span
    }
}

/// A stalled attempt may save when it is stopped, but has done no work for a while.
fn end_of_work(job: &Job, attempt: &Attempt) -> Timestamp {
    if attempt.outcome.as_ref().and_then(Outcome::cause) != Some(Cause::Stalled) {
        return attempt.ended_at;
    }
    attempt.ended_at.before(job.spec().progress.map_or(Millis::ZERO, |progress| progress.within))
}

fn has_succeeded(attempt: &Attempt) -> bool {
    attempt.outcome.as_ref().is_some_and(Outcome::is_success)
}

/// True if the job's cancellation has stopped the attempt.
fn was_cancelled(job: &Job, attempt: &Attempt) -> bool {
    let JobPhase::Ended(ended) = &job.phase else { return false };
    job.cancel
        && attempt.epoch == job.epoch
        && attempt.started_at != Timestamp::ZERO
        && ended.outcome.ending == Ending::Stopped
        && attempt.outcome.as_ref() == Some(&ended.outcome)
}

pub(super) fn reported_checkpoint(attempt: &Attempt) -> Timestamp {
    attempt.outcome.as_ref().map(|outcome| outcome.saved_at).unwrap_or_default()
}

/// The time of the attempt's last checkpoint in a store, or zero. None without `spec.checkpoint`.
pub(super) fn stored_checkpoint(state: &State, job: &Job, attempt: &Attempt) -> Option<Timestamp> {
    let files = state.job_files.get(&job.id)?;
    job.spec.files()?.checkpoint?;
    let checkpoints = files.checkpoints.iter().filter(|it| it.epoch == attempt.epoch);
    let times = checkpoints.flat_map(|it| &it.parts).map(|part| part.saved_at);
    Some(times.max().unwrap_or_default())
}

fn cause_name(attempt: &Attempt) -> &'static str {
    if attempt.is_preempted() {
        return "preempted";
    }
    if attempt.is_over_budget {
        return "budget";
    }
    if attempt.grows_to > 0 {
        return "resized";
    }
    if attempt.is_recalled {
        return Cause::Recalled.as_str();
    }
    // The name is stored, so a later release must not recognise more causes here.
    let cause = attempt.outcome.as_ref().and_then(|it| it.cause_at(ClusterVersion::REPAIRS));
    cause.map_or("stopped", Cause::as_str)
}
