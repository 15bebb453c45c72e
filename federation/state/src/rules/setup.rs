//! The retry of a setup step that has worked in an earlier attempt. Such a step fails because of its
//! site or of an outage, for example of a package index, and every move of the job runs it again.

use specs::id::SiteId;
use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Outcome};

use super::fits;
use crate::state::{Attempt, Job, State};

/// How long a peer is avoided after one failure. Each further one doubles it, so that a peer that
/// always fails the step takes days to use up the job's retries.
const PEER_AVOIDED: Millis = Millis(600_000);
/// How long the job waits for a peer after a failure at its home, beyond the time after which it
/// may spill.
const HOME_AVOIDED: Millis = Millis(60_000);

/// True if the job is retried after an attempt with that cause.
pub(crate) fn is_retried(version: ClusterVersion, job: &Job, spec: &JobSpec, cause: Cause) -> bool {
    let is_default = version >= ClusterVersion::V35 && spec.retry_on == 0;
    spec.retries_on(cause) || (cause == Cause::Setup && is_default && has_worked(job))
}

/// No record says when the step ends, so any other end of an attempt that has run counts.
fn has_worked(job: &Job) -> bool {
    let mut ended = job.attempts.iter().filter(|it| it.outcome.is_some());
    // A job keeps only its latest attempts. By default, no other failure of its own is retried.
    job.own_failures > 0 || ended.any(has_run_tasks)
}

/// False if the attempt has not started, or has ended in its setup step.
pub(crate) fn has_run_tasks(attempt: &Attempt) -> bool {
    attempt.started_at != Timestamp::ZERO && !has_failed(attempt)
}

/// The sites that the job avoids while another one could run it. A site may be listed twice.
pub fn avoided_sites(job: &Job, at: Timestamp) -> impl Iterator<Item = &SiteId> {
    let failed = job.attempts.iter().filter(|attempt| has_failed(attempt));
    failed.map(|attempt| &attempt.host).filter(move |site| {
        let there = job.attempts.iter().rev().filter(|it| it.host == **site);
        let started = there.filter(|it| it.started_at != Timestamp::ZERO);
        let mut failures = started.take_while(|it| has_failed(it));
        let Some(last) = failures.next() else { return false };
        at.since(last.ended_at) < PEER_AVOIDED.times(1 << failures.count())
    })
}

/// True while the job waits for a peer, because its step has just failed at its home.
pub fn avoids_home(state: &State, job: &Job, spec: &JobSpec, at: Timestamp) -> bool {
    job.attempts.last().is_some_and(|last| has_failed(last) && state.is_own(&last.host))
        && job.since_backoff(at) < state.terms().spill_after.plus(HOME_AVOIDED)
        && !job.is_homebound()
        && fits::may_leave(state, spec)
        && state.peers.values().any(|peer| {
            fits::may_go_to(state, spec, peer)
                && avoided_sites(job, at).all(|site| *site != peer.site)
        })
}

/// True if the attempt has ended in its setup step.
pub fn has_failed(attempt: &Attempt) -> bool {
    attempt.outcome.as_ref().and_then(Outcome::cause) == Some(Cause::Setup)
}
