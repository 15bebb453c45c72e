//! The rights of a running job that acts for its submitter (decision 0082).

use alloc::{format, vec};

use specs::fault::{Fault, FaultCode};
use specs::id::{NodeId, UserId};
use specs::job::JobSpec;
use specs::unit::Timestamp;
use specs::wire::client::UserRole;
use specs::wire::job_call::AttemptCall;

use super::access::{CallingAttempt, Principal, principal_by_name};
use super::files::inputs::inherit_residency;
use super::residency::narrow_sites;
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
    let may_submit = user.role.includes(UserRole::Submitter);
    Ok(Principal {
        role: if may_submit { UserRole::Submitter } else { user.role },
        accounts: vec![job.account()],
        sees_all_accounts: false,
        attempt: Some(CallingAttempt { job: key.job, epoch: key.epoch, peer }),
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

/// Gives a successor the restrictions of its parent, and no access that the parent lacks.
///
/// # Errors
/// The successor is no plain batch script, or could not run anywhere.
pub fn inherit_from_parent(state: &State, parent: &Job, spec: &mut JobSpec) -> Result<(), Fault> {
    if spec.script.is_none() || spec.files.is_some() {
        let message = "a job submits only batch scripts without stored files";
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    let parent = parent.whole_spec();
    spec.account.clone_from(&parent.account);
    spec.pod.clone_from(&parent.pod);
    spec.secrets.clone_from(&parent.secrets);
    spec.env.retain(|name, _| !parent.secrets.sets_variable(name));
    spec.launch.0.has_host_network = parent.launch.has_host_network;
    if spec.container.is_none() {
        spec.container.clone_from(&parent.container);
    }
    spec.placement.spill &= parent.placement.spill;
    let has_site = narrow_sites(&mut spec.placement.sites, &parent.placement.sites);
    if !has_site || !inherit_residency(state, &parent, spec) {
        let message = "the sites and the residency of this job allow its successor no site";
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    check_workdir(&parent, spec)
}

/// An image's directory with the parent's files ends with the parent's container.
fn check_workdir(parent: &JobSpec, spec: &JobSpec) -> Result<(), Fault> {
    let Some(container) = parent.container.as_ref().filter(|_| parent.files.is_some()) else {
        return Ok(());
    };
    if container.mount_at(&spec.workdir).is_some() {
        return Ok(());
    }
    let message = format!("the files in {} end with this job", spec.workdir);
    Err(Fault::new(FaultCode::InvalidArgument, message).with_hint(
        "submit from a mounted directory, or continue this job with `scontrol requeue` and a checkpoint",
    ))
}

fn submitter(state: &State, job: &Job, at: Timestamp) -> Option<Principal> {
    let user = principal_by_name(state, &UserId::new(&job.submitter).ok()?)?;
    let is_valid = user.expires_at.is_none_or(|end| at < end);
    (is_valid && user.owns(job) && user.sees(state, job)).then_some(user)
}

fn not_running() -> Fault {
    Fault::new(FaultCode::Conflict, "this attempt of the job has ended")
}
