//! The next step after an attempt has ended: its cause decides.
//!
//! ```text
//!   exit, time limit       the job's own        the job ends, unless `spec.retry.on` names the cause
//!   disk, start, site      a node's or a site's it goes elsewhere, and loses no retry
//!   recalled               nobody's             it waits again, as if it had not left
//!   evicted                an operator's        likewise, unless it ran and allows no retry
//!   directory              cannot be told       likewise, but after some places the job is refused
//!   node, lease            a loss               it costs a retry, unless `spec.retry.on` leaves it out
//! ```
//!
//! # Invariants
//! * Below [`ClusterVersion::ENDINGS`] no cause is told, every end but an exit is a loss, and
//!   [`RetryState`] are never written.
//! * Every job ends: each kind of try has a limit, but for those that never began.

use alloc::boxed::Box;
use alloc::vec::Vec;

use specs::id::{LeaseId, NodeId, SiteId};
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::client::JobState;

use super::job::AttemptEnd;
use crate::state::retry::{PAUSE_MAX, RefusingSite, RetryState};
use crate::state::{Job, State};

/// In so many places the working directory of a job is looked for.
pub(crate) const PLACES_MAX: u32 = 4;
/// So many tries in a row may end by the fault of a node or a site before they cost retries.
pub(crate) const SPARED_MAX: u32 = 16;
/// Pause before the third try in a row; the second follows at once, since it is elsewhere. Also how long
/// a site is avoided that refused the job. Each further time it is twice as long.
const PAUSE_MIN: Millis = Millis(1_000);
/// An attempt that ran for so long begins a new row.
const RAN_WELL: Millis = Millis(600_000);
/// Most nodes that a job avoids.
const AVOIDED_MAX: usize = 16;

/// Most sites that a job avoids.
const SITES_AVOIDED_MAX: usize = 8;

/// The decision about a job whose attempt has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryDecision {
    End(JobState),
    /// It waits for another try, which costs a retry or not.
    Again {
        is_loss: bool,
    },
}

pub(crate) fn next(state: &State, job: &Job, it: &AttemptEnd, is_preempted: bool) -> RetryDecision {
    let is_told = state.version >= ClusterVersion::ENDINGS;
    let cause = cause_of(job, it).filter(|_| is_told && !job.cancel);
    let Some(cause) = cause.filter(|_| !is_preempted || it.outcome.is_own()) else {
        return by_losses(job, it.outcome.ending, is_preempted);
    };
    let spec = job.spec();
    let tries = job.tries.as_deref().cloned().unwrap_or_default();
    let is_spent = job.losses >= spec.retries;
    let by_retry = if is_spent { RetryDecision::End(last_state(&it.outcome)) } else { AGAIN };
    match cause {
        Cause::Exit | Cause::TimeLimit | Cause::Node | Cause::Lease => {
            if spec.retries_on(cause) {
                by_retry
            } else {
                RetryDecision::End(last_state(&it.outcome))
            }
        }
        // Only the home gives these, and not to an attempt. From a node or a host they count as a loss.
        Cause::Dependency | Cause::Reservation => by_retry,
        // It was never there.
        Cause::Recalled => RetryDecision::Again { is_loss: false },
        // A job that allows no retry wants no second run.
        Cause::Evicted if spec.retries == 0 && it.started_at != Timestamp(0) && !is_preempted => {
            RetryDecision::End(last_state(&it.outcome))
        }
        Cause::Evicted => RetryDecision::Again { is_loss: false },
        Cause::Directory if tries.astray + 1 >= PLACES_MAX => RetryDecision::End(JobState::Refused),
        // Other parts of a gang may have run; a job that allows no retry wants no second run.
        Cause::Directory | Cause::Disk | Cause::Start | Cause::Site => {
            let has_run = it.started_at != Timestamp(0);
            let is_spared = tries.spared < SPARED_MAX && !(has_run && is_spent);
            if is_spared { RetryDecision::Again { is_loss: false } } else { by_retry }
        }
    }
}

const AGAIN: RetryDecision = RetryDecision::Again { is_loss: true };

/// The rule where no cause is told.
fn by_losses(job: &Job, ending: Ending, is_preempted: bool) -> RetryDecision {
    let is_spent = job.losses >= job.spec().retries;
    match ending {
        Ending::Exited => RetryDecision::End(JobState::Finished),
        Ending::Stopped | Ending::Fenced | Ending::Refused | Ending::Lost if job.cancel => {
            RetryDecision::End(JobState::Cancelled)
        }
        // A job that was stopped for another has lost nothing by itself.
        Ending::Stopped | Ending::Fenced | Ending::Refused | Ending::Lost if is_preempted => {
            RetryDecision::Again { is_loss: false }
        }
        Ending::Refused if is_spent => RetryDecision::End(JobState::Refused),
        Ending::Stopped | Ending::Fenced | Ending::Lost if is_spent => {
            RetryDecision::End(JobState::Lost)
        }
        Ending::Stopped | Ending::Fenced | Ending::Refused | Ending::Lost => AGAIN,
    }
}

/// The cause as it was told. A refusal without one is by the site, or by a node of this one.
fn cause_of(job: &Job, it: &AttemptEnd) -> Option<Cause> {
    let is_loan = || job.attempt(it.epoch).is_some_and(|attempt| attempt.lease == LeaseId(0));
    let implied = || match it.outcome.ending {
        Ending::Refused if is_loan() => Some(Cause::Site),
        Ending::Refused => Some(Cause::Start),
        Ending::Exited | Ending::Stopped | Ending::Fenced | Ending::Lost => None,
    };
    it.outcome.cause().or_else(implied)
}

/// Agents and hosts of earlier releases tell no cause. An attempt that one of them stopped unasked, after
/// its time limit, has reached that.
pub(crate) fn imply_limit(version: ClusterVersion, time_limit: Millis, it: &mut AttemptEnd) {
    let ran = Millis(it.ended_at.0.saturating_sub(it.started_at.0));
    let is_over = time_limit > Millis::ZERO && it.started_at != Timestamp(0) && ran >= time_limit;
    let is_untold = it.outcome.ending == Ending::Stopped && it.outcome.cause_number == 0;
    if is_over && is_untold && version >= ClusterVersion::ENDINGS {
        it.outcome.cause_number = Cause::TimeLimit.number();
    }
}

/// The state of a job that ends with this. One that reached its time limit was stopped for good, and
/// releases that do not know the cause say so.
pub(crate) fn last_state(outcome: &Outcome) -> JobState {
    match outcome.ending {
        Ending::Exited => JobState::Finished,
        Ending::Refused => JobState::Refused,
        Ending::Stopped if outcome.is_own() => JobState::Cancelled,
        Ending::Stopped | Ending::Fenced | Ending::Lost => JobState::Lost,
    }
}

/// Takes note of a try that another one follows.
pub(crate) fn note(job: &mut Job, it: &AttemptEnd, is_loss: bool, at: Timestamp) {
    // The host has use for its GPUs or its node, and nothing against the job.
    if matches!(it.outcome.cause(), Some(Cause::Recalled | Cause::Evicted)) {
        return;
    }
    let mut tries = job.tries.take().map(|tries| *tries).unwrap_or_default();
    let ran = Millis(it.ended_at.0.saturating_sub(it.started_at.0));
    if it.started_at != Timestamp(0) && ran >= RAN_WELL {
        tries = RetryState::default();
    }
    let refuser = job.attempt(it.epoch).filter(|_| it.outcome.ending == Ending::Refused);
    if let Some(attempt) = refuser.filter(|attempt| attempt.lease == LeaseId(0)) {
        // Its home, or another host, may have room for it at once.
        tries.avoid_site(&attempt.host, at);
    } else {
        tries.not_before = Timestamp(at.0.saturating_add(pause(tries.in_a_row).0));
    }
    tries.in_a_row = tries.in_a_row.saturating_add(1);
    tries.spared = tries.spared.saturating_add(u32::from(!is_loss));
    if it.outcome.cause() == Some(Cause::Directory) {
        tries.astray = tries.astray.saturating_add(1);
        let place = it.place.iter().filter(|node| !tries.avoided.contains(node));
        let place: Vec<NodeId> = place.cloned().collect();
        tries.avoided.extend(place);
        if tries.avoided.len() > AVOIDED_MAX {
            tries.avoided.remove(0);
        }
    }
    job.tries = Some(Box::new(tries));
}

impl RetryState {
    fn avoid_site(&mut self, site: &SiteId, at: Timestamp) {
        let known = self.refusers.iter().position(|it| it.site == *site);
        let times = known.map_or(0, |at| self.refusers.remove(at).times);
        let span = doubled(PAUSE_MIN, times).min(PAUSE_MAX);
        let until = Timestamp(at.0.saturating_add(span.0));
        let times = times.saturating_add(1);
        self.refusers.push(RefusingSite { site: site.clone(), times, until });
        if self.refusers.len() > SITES_AVOIDED_MAX {
            self.refusers.remove(0);
        }
    }
}

fn doubled(span: Millis, times: u32) -> Millis {
    Millis(span.0.saturating_mul(1u64.checked_shl(times).unwrap_or(u64::MAX)))
}

/// The pause after a try, given how many came before it in a row.
fn pause(before: u32) -> Millis {
    before.checked_sub(1).map_or(Millis::ZERO, |times| doubled(PAUSE_MIN, times).min(PAUSE_MAX))
}
