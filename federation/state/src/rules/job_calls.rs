//! The rights of a running job that acts for its submitter (`specs/decisions/batch-scripts.md`).

use alloc::vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{NodeId, UserId};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::client::UserRole;
use specs::wire::job_call::AttemptCall;

use super::access::{CallingAttempt, Principal, principal_by_name};
use super::account::is_purged;
use crate::command::AttemptKey;
use crate::state::{Job, JobPhase, Lease, State};

/// At the host: the lease of the calling attempt.
///
/// # Errors
/// The attempt does not run on that node.
pub fn calling_lease<'a>(
    state: &'a State,
    node: &NodeId,
    call: &AttemptCall,
) -> Result<&'a Lease, Fault> {
    let lease = state.leases.get(&call.lease).ok_or_else(not_running)?;
    let is_open = lease.part(node).is_some_and(|part| part.outcome.is_none());
    if !is_open || lease.job != call.job || lease.epoch != call.epoch {
        return Err(not_running());
    }
    Ok(lease)
}

/// At the home: the submitter's present rights, at most those of a submitter of the job's account.
///
/// # Errors
/// The attempt is not the job's running one, or the submitter has lost its access to the job.
pub fn principal_of_attempt(
    state: &State,
    key: &AttemptKey,
    at: Timestamp,
) -> Result<Principal, Fault> {
    // A restored state may list users and attempts that have ended since.
    if state.recovering.is_some() {
        return Err(Fault::new(FaultCode::Busy, "the site recovers from a restore"));
    }
    let job = state.jobs.get(&key.job).filter(|job| job.epoch == key.epoch);
    let job = job.ok_or_else(not_running)?;
    let peer = match &job.phase {
        JobPhase::Leased(_) => None,
        JobPhase::Loaned(loan) => Some(loan.peer.clone()),
        JobPhase::Queued(_) | JobPhase::Ended(_) => return Err(not_running()),
    };
    let user = submitter(state, job, at).ok_or_else(|| {
        Fault::new(FaultCode::Forbidden, "the job's submitter has lost its access to the job")
            .with_hint("ask an admin of the job's home site")
    })?;
    let is_of_former_member = is_former_member(state, &user, job);
    let may_submit = is_of_former_member || user.role.includes(UserRole::Submitter);
    Ok(Principal {
        role: if may_submit { UserRole::Submitter } else { user.role },
        accounts: vec![job.account()],
        sees_all_accounts: false,
        attempt: Some(CallingAttempt { job: key.job, epoch: key.epoch, peer, is_of_former_member }),
        ..user
    })
}

impl Principal {
    /// The calling attempt, as a log entry names it.
    #[must_use]
    pub fn attempt_key(&self) -> Option<AttemptKey> {
        self.attempt.as_ref().map(|attempt| AttemptKey { job: attempt.job, epoch: attempt.epoch })
    }
}

fn submitter(state: &State, job: &Job, at: Timestamp) -> Option<Principal> {
    let user = principal_by_name(state, &UserId::new(&job.submitter).ok()?)?;
    let is_valid = user.expires_at.is_none_or(|end| at < end);
    let has_access = user.sees(state, job) || is_former_member(state, &user, job);
    (is_valid && user.owns(job) && has_access).then_some(user)
}

/// True if the groups of the submitter would not let it submit the job again.
fn is_former_member(state: &State, submitter: &Principal, job: &Job) -> bool {
    if state.version < ClusterVersion::KEY_ROTATION || is_purged(state, job) {
        return false;
    }
    let may_submit = submitter.role.includes(UserRole::Submitter) && submitter.sees(state, job);
    let user = state.users.get(&submitter.user);
    user.is_some_and(|user| user.follows_groups && (user.is_suspended || !may_submit))
}

fn not_running() -> Fault {
    Fault::new(FaultCode::Conflict, "this attempt of the job has ended")
}
