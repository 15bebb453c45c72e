//! Decides whether a job is retried, by the cause of its attempt's end.
//!
//! ```text
//!   cause               attributed to    consequence
//!   exit, time limit    the job          the job ends, unless `spec.retry.on` names the cause
//!   exceeded limit      the job          as an exit
//!   setup               the job          likewise, but it costs a retry if it has worked before
//!   disk, start, site   a node or site   it is placed elsewhere, and loses no retry
//!   store               a site           likewise
//!   recalled            no one           it is queued again, as if it had not been placed
//!   evicted             an operator      likewise, unless it ran and allows no retry
//!   directory, user     unknown          likewise, but after several places the job is refused
//!   node, lease         a loss           it costs a retry, unless `spec.retry.on` omits the cause
//!   gpu                 a loss           as a node
//!   stalled             a loss           it costs a retry
//!   image, login        the job          the job is refused
//!   inputs              the job          likewise
//!   registry            no one           it is placed again after a pause, and loses no retry
//!   login, after a pull no one           likewise, because the login has expired
//!   container           unknown          as a directory
//!   platform            no one           it is queued again without that architecture, and loses no retry
//! ```
//!
//! # Invariants
//! * Below [`ClusterVersion::ENDINGS`] causes are ignored, every end but an exit is a loss, and
//!   [`RetryState`] is never written.
//! * Every job without progress ends: each kind of retry has a limit, except for attempts that never
//!   started. A new checkpoint restores the retries that losses have used.

use alloc::boxed::Box;

use specs::backoff::Backoff;
use specs::id::{LeaseId, NodeId, SiteId};
use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::client::JobState;

use super::attempt_end::AttemptEnd;
use crate::rules::setup;
use crate::state::retry::{PAUSE_MAX, RefusingSite, RetryState};
use crate::state::{Job, State};

/// Maximum number of places in which a job's working directory or Unix user is tried.
/// A mistyped directory looks the same as a disk that is not mounted, so the node stays in service.
pub(crate) const PLACES_MAX: u32 = 4;
/// Maximum number of consecutive attempts that end through the fault of a node or a site without
/// costing a retry.
pub(crate) const SPARED_MAX: u32 = 16;
/// The backoff before the third consecutive attempt; the second follows at once, because it runs
/// elsewhere. Also the time for which a refusing site is avoided. Both double with each repetition.
const BACKOFF: Backoff = Backoff { base: Millis(1_000), cap: PAUSE_MAX };
/// The shortest backoff after a registry was unreachable.
const REGISTRY_PAUSE_MIN: Millis = Millis(5_000);
/// The shortest time from the start of a requeued attempt to the start of the next one.
const REQUEUE_INTERVAL: Millis = Millis(5_000);
/// An attempt that ran this long resets the backoff.
const RAN_WELL: Millis = Millis(600_000);
/// Maximum number of nodes that a job avoids.
const AVOIDED_MAX: usize = 16;

/// Maximum number of sites that a job avoids.
const SITES_AVOIDED_MAX: usize = 8;

/// The decision about a job whose attempt has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryDecision {
    End(JobState),
    /// The job is queued again. A loss costs a retry.
    Again {
        is_loss: bool,
    },
}

pub(crate) fn next(
    state: &State,
    job: &Job,
    end: &AttemptEnd,
    is_preempted: bool,
) -> RetryDecision {
    let uses_causes = state.version >= ClusterVersion::ENDINGS;
    let cause = cause_of(state.version, job, end).filter(|_| uses_causes && !job.cancel);
    let Some(cause) = cause.filter(|_| !is_preempted || end.outcome.is_own()) else {
        return by_losses(job, end.outcome.ending, is_preempted);
    };
    let spec = job.spec();
    let tries = job.tries.as_deref().cloned().unwrap_or_default();
    let is_spent = job.losses >= spec.retries;
    let by_retry = if is_spent { RetryDecision::End(last_state(&end.outcome)) } else { AGAIN };
    match cause {
        Cause::Exit
        | Cause::Setup
        | Cause::TimeLimit
        | Cause::MemoryLimit
        | Cause::DiskLimit
        | Cause::ProcessLimit
        | Cause::Node
        | Cause::Gpu
        | Cause::Stalled
        | Cause::Lease => {
            if setup::is_retried(state.version, job, &spec, cause) {
                by_retry
            } else {
                RetryDecision::End(last_state(&end.outcome))
            }
        }
        // Only the home assigns these causes, and not to an attempt. From a node or a host they
        // count as a loss.
        Cause::Dependency | Cause::Reservation => by_retry,
        // The attempt never started.
        Cause::Recalled => RetryDecision::Again { is_loss: false },
        Cause::RegistryLogin if has_expired_login(state.version, job, end) => {
            RetryDecision::Again { is_loss: false }
        }
        Cause::Image | Cause::RegistryLogin | Cause::Inputs => {
            RetryDecision::End(JobState::Refused)
        }
        Cause::Registry if end.started_at == Timestamp(0) => {
            RetryDecision::Again { is_loss: false }
        }
        // An elastic job has agreed to be restarted on other nodes.
        Cause::Evicted if spec.elastic.is_some() => RetryDecision::Again { is_loss: false },
        // A job that allows no retry must not run twice.
        Cause::Evicted if spec.retries == 0 && end.started_at != Timestamp(0) && !is_preempted => {
            RetryDecision::End(last_state(&end.outcome))
        }
        Cause::Evicted | Cause::Restarted => RetryDecision::Again { is_loss: false },
        Cause::Directory | Cause::User | Cause::Container
            if tries.missing_workdir + 1 >= PLACES_MAX =>
        {
            RetryDecision::End(JobState::Refused)
        }
        Cause::User | Cause::Container if !has_other_place(state, &spec, &tries, end) => {
            RetryDecision::End(JobState::Refused)
        }
        // Other parts of a gang may have run, and a job without retries left must not run again.
        Cause::Directory
        | Cause::User
        | Cause::Container
        | Cause::Platform
        | Cause::Registry
        | Cause::Store
        | Cause::Disk
        | Cause::Start
        | Cause::Site => {
            let has_run = end.started_at != Timestamp(0);
            let is_spared = tries.spared < SPARED_MAX && !(has_run && is_spent);
            if is_spared { RetryDecision::Again { is_loss: false } } else { by_retry }
        }
    }
}

const AGAIN: RetryDecision = RetryDecision::Again { is_loss: true };

/// True if the registry has refused the attempt, although the job has had its image before.
fn has_expired_login(version: ClusterVersion, job: &Job, end: &AttemptEnd) -> bool {
    if version < ClusterVersion::LOGIN_WAITS
        || end.outcome.cause() != Some(Cause::RegistryLogin)
        || end.started_at != Timestamp(0)
    {
        return false;
    }
    // A job keeps only its latest attempts.
    job.tries.as_ref().is_some_and(|tries| tries.had_image) || job.has_attempt_with_image()
}

/// True if the job may run at a peer, or on a node that has not refused it.
fn has_other_place(state: &State, spec: &JobSpec, tries: &RetryState, end: &AttemptEnd) -> bool {
    if spec.placement.spill && !state.peers.is_empty() {
        return true;
    }
    state.nodes.keys().any(|node| end.place.as_ref() != Some(node) && !tries.avoided.contains(node))
}

/// The decision for an end without a cause.
fn by_losses(job: &Job, ending: Ending, is_preempted: bool) -> RetryDecision {
    let is_spent = job.losses >= job.spec().retries;
    match ending {
        Ending::Exited => RetryDecision::End(JobState::Finished),
        Ending::Stopped | Ending::Fenced | Ending::Refused | Ending::Lost if job.cancel => {
            RetryDecision::End(JobState::Cancelled)
        }
        // A preemption costs no retry.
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

/// The reported cause. A refusal without one is attributed to the host site, or to a local node.
fn cause_of(version: ClusterVersion, job: &Job, end: &AttemptEnd) -> Option<Cause> {
    if let Some(cause) = end.outcome.cause_at(version) {
        return Some(cause);
    }
    if end.outcome.ending != Ending::Refused {
        return None;
    }
    let is_loan = job.attempt(end.epoch).is_some_and(|attempt| attempt.lease == LeaseId(0));
    Some(if is_loan { Cause::Site } else { Cause::Start })
}

/// Agents and hosts of earlier releases report no cause. If one of them stopped an attempt without
/// an order, after its time limit, the limit is the cause.
pub(crate) fn imply_limit(version: ClusterVersion, time_limit: Millis, end: &mut AttemptEnd) {
    let ran = Millis(end.ended_at.0.saturating_sub(end.started_at.0));
    let is_over = time_limit > Millis::ZERO && end.started_at != Timestamp(0) && ran >= time_limit;
    let lacks_cause = end.outcome.ending == Ending::Stopped && end.outcome.cause_number == 0;
    if is_over && lacks_cause && version >= ClusterVersion::ENDINGS {
        end.outcome.cause_number = Cause::TimeLimit.number();
    }
}

/// The final state of a job with this outcome. A job that reached its time limit counts as
/// cancelled, which is what releases that do not know the cause display.
pub(crate) fn last_state(outcome: &Outcome) -> JobState {
    match outcome.ending {
        Ending::Exited => JobState::Finished,
        Ending::Refused => JobState::Refused,
        Ending::Stopped if outcome.is_own() => JobState::Cancelled,
        Ending::Stopped | Ending::Fenced | Ending::Lost => JobState::Lost,
    }
}

/// True for a failure whose retry no checkpoint restores.
pub(crate) fn is_own_failure(version: ClusterVersion, outcome: &Outcome) -> bool {
    let Some(cause) = outcome.cause().filter(|_| version >= ClusterVersion::REPAIRS) else {
        return false;
    };
    matches!(cause, Cause::Exit | Cause::Setup | Cause::TimeLimit) || cause.is_exceeded_limit()
}

/// Forgets the job's earlier losses and their backoff, if the ended attempt has saved a checkpoint.
pub(crate) fn reset_after_checkpoint(state: &mut State, end: &AttemptEnd) {
    if state.version < ClusterVersion::REPAIRS || !has_new_checkpoint(state, end) {
        return;
    }
    let is_own = is_own_failure(state.version, &end.outcome);
    let Some(job) = state.agreed.jobs.get_mut(&end.job) else { return };
    job.losses = job.own_failures;
    if let Some(tries) = job.tries.as_mut().filter(|_| !is_own) {
        tries.in_a_row = 0;
        tries.spared = 0;
    }
}

fn has_new_checkpoint(state: &State, end: &AttemptEnd) -> bool {
    // A job that hangs at its start and saves on SIGTERM would otherwise restart for ever.
    if end.outcome.is_saved_after_stall {
        return false;
    }
    let Some(job) = state.jobs.get(&end.job) else { return false };
    let has_announced = end.outcome.saved_at > Timestamp::ZERO;
    if job.spec.files().is_none_or(|files| files.checkpoint.is_none()) {
        return has_announced;
    }
    let stored = state.job_files.get(&end.job).and_then(|files| files.checkpoints.last());
    let written = stored.filter(|it| it.parts.iter().any(|part| !part.is_unchanged));
    let stored_epoch = written.map(|checkpoint| checkpoint.epoch);
    // The announced files may still be on their way, unless earlier ones have never arrived.
    let unstored = job.attempts.iter().filter(|attempt| Some(attempt.epoch) > stored_epoch);
    let is_credible =
        unstored.filter_map(|it| it.outcome.as_ref()).all(|it| it.saved_at == Timestamp::ZERO);
    stored_epoch == Some(end.epoch) || (has_announced && is_credible)
}

/// Updates the backoff and the exclusions after an attempt that will be retried.
pub(crate) fn record_attempt(
    version: ClusterVersion,
    job: &mut Job,
    end: &AttemptEnd,
    is_loss: bool,
    at: Timestamp,
) {
    // The host needs its GPUs or its node; the job is not at fault.
    if matches!(end.outcome.cause(), Some(Cause::Recalled | Cause::Evicted)) {
        return;
    }
    let awaits_login = has_expired_login(version, job, end);
    let mut tries = job.tries.take().map(|tries| *tries).unwrap_or_default();
    let ran = Millis(end.ended_at.0.saturating_sub(end.started_at.0));
    if end.started_at != Timestamp(0) && ran >= RAN_WELL {
        tries = RetryState::default();
    }
    let cause = end.outcome.cause_at(version);
    if version >= ClusterVersion::LOGIN_WAITS {
        tries.had_image |= job.has_attempt_with_image();
    }
    let is_unreachable = cause == Some(Cause::Registry) || awaits_login;
    let least = if is_unreachable { REGISTRY_PAUSE_MIN } else { Millis::ZERO };
    let refuser = job.attempt(end.epoch).filter(|_| end.outcome.ending == Ending::Refused);
    if let Some(attempt) = refuser.filter(|attempt| attempt.lease == LeaseId(0)) {
        // Its home, or another host, may have room for it at once.
        tries.avoid_site(&attempt.host, at, least);
    } else {
        tries.not_before = Timestamp(at.0.saturating_add(pause(tries.in_a_row).max(least).0));
    }
    tries.in_a_row = tries.in_a_row.saturating_add(1);
    tries.spared = tries.spared.saturating_add(u32::from(!is_loss && !is_unreachable));
    let is_unsuitable = matches!(cause, Some(Cause::Directory | Cause::User | Cause::Container));
    if is_unsuitable {
        tries.missing_workdir = tries.missing_workdir.saturating_add(1);
    }
    let has_failed_setup = cause == Some(Cause::Setup) && version >= ClusterVersion::V35;
    if (is_unsuitable || has_failed_setup || job.is_pull_failure(cause))
        && let Some(node) = &end.place
    {
        tries.avoid_node(node);
    }
    job.tries = Some(Box::new(tries));
}

/// Slows down a script that requeues itself as soon as it starts.
pub(crate) fn delay_requeue(job: &mut Job, end: &AttemptEnd, at: Timestamp) {
    let ran = Millis(end.ended_at.0.saturating_sub(end.started_at.0));
    let ran = if end.started_at == Timestamp::ZERO { Millis::ZERO } else { ran };
    if ran < REQUEUE_INTERVAL {
        let until = Timestamp(at.0.saturating_add(REQUEUE_INTERVAL.minus(ran).0));
        job.tries.get_or_insert_default().not_before = until;
    }
}

/// The most requeues that a job can have had between its last recorded start and `at`.
pub(super) fn possible_requeues(version: ClusterVersion, job: &Job, at: Timestamp) -> u64 {
    if version < ClusterVersion::SLURM_COMMANDS || !job.spec.has_script() {
        return 0;
    }
    let since =
        job.attempts.iter().map(|attempt| attempt.started_at).fold(job.submitted_at, Ord::max);
    at.0.saturating_sub(since.0).div_ceil(REQUEUE_INTERVAL.0)
}

impl RetryState {
    fn avoid_node(&mut self, node: &NodeId) {
        if !self.avoided.contains(node) {
            self.avoided.push(node.clone());
        }
        if self.avoided.len() > AVOIDED_MAX {
            self.avoided.remove(0);
        }
    }

    fn avoid_site(&mut self, site: &SiteId, at: Timestamp, least: Millis) {
        let known = self.refusers.iter().position(|it| it.site == *site);
        let times = known.map_or(0, |at| self.refusers.remove(at).times);
        let span = BACKOFF.pause(times).max(least);
        let until = Timestamp(at.0.saturating_add(span.0));
        let times = times.saturating_add(1);
        self.refusers.push(RefusingSite { site: site.clone(), times, until });
        if self.refusers.len() > SITES_AVOIDED_MAX {
            self.refusers.remove(0);
        }
    }
}

/// The backoff after an attempt, given the number of consecutive attempts before it.
fn pause(before: u32) -> Millis {
    before.checked_sub(1).map_or(Millis::ZERO, |times| BACKOFF.pause(times))
}
