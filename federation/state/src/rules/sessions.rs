//! The users that may open a session in a job, and the place to which the session leads.

use alloc::format;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, LeaseId, NodeId, SiteId};
use specs::job::JobSpec;
use specs::version::ClusterVersion;
use specs::wire::agent::AttemptPhase;
use specs::wire::client::UserRole;
use specs::wire::method::Method;
use specs::wire::session::{Session, SessionKind};

use super::access::Principal;
use super::files::access::FolderCaller;
use crate::state::{GuestKey, Job, JobPhase, State};

/// The place of a session's task, as far as this site knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SessionPlace {
    Node { node: NodeId, lease: LeaseId },
    Peer(SiteId),
}

/// Checks that the user may enter a job that it sees. A session acts as the job's Unix user, so
/// neither the account nor the role `operator` is enough.
///
/// # Errors
/// `forbidden`.
pub fn check_session_user(principal: &Principal, job: &Job) -> Result<(), Fault> {
    if principal.role == UserRole::Admin || principal.owns(job) {
        return Ok(());
    }
    let message =
        format!("{} may not open a session in a job of {}", principal.user, job.submitter);
    Err(Fault::new(FaultCode::Forbidden, message)
        .with_hint("only the job's submitter and the admins of its home may"))
}

/// True for the shared web server. The sender of notifications has the same role.
#[must_use]
pub fn is_web_gateway(state: &State, principal: &Principal) -> bool {
    principal.role == UserRole::Gateway
        && state.users.get(&principal.user).and_then(|user| user.sends).is_none()
}

/// True if the principal may send requests to the job. A user needs the right to forward its ports.
#[must_use]
pub fn may_serve(state: &State, principal: &Principal, job: &Job) -> bool {
    let may_forward = Method::JobPortForward.permission().is_granted(principal.role, false)
        && principal.sees(state, job)
        && check_session_user(principal, job).is_ok();
    job.spec.expose().is_some() && (may_forward || is_web_gateway(state, principal))
}

/// The account by which stores limit the job's streams. Users can invent subaccounts, so it is the
/// top-level one.
#[must_use]
pub fn session_tenant(job: &Job) -> Option<AccountId> {
    job.account().line().next()
}

/// Checks the rights of a store's caller, at the start of a session and while it lasts. The
/// attempt may have ended: its last output can still be in transit.
///
/// # Errors
/// The session is refused or has to be closed.
pub fn authorize_session(
    state: &State,
    caller: &FolderCaller,
    session: &Session,
) -> Result<(), Fault> {
    match caller {
        FolderCaller::User(principal) if principal.user == session.user => {
            if session.kind == SessionKind::Serve {
                return authorize_serving(state, principal, session);
            }
            principal.authorize(session.kind.method())?;
            let job = state.jobs.get(&session.job).filter(|job| principal.sees(state, job));
            check_session_user(principal, job.ok_or_else(|| not_running(session))?)
        }
        FolderCaller::Store(home) if state.peers.contains(home) => {
            let obstacle = state.own().and_then(|own| obstacle_at(own, allows_guests(state)));
            obstacle.map_or(Ok(()), Err)
        }
        FolderCaller::User(_) | FolderCaller::Store(_) | FolderCaller::Node(_) => {
            Err(Fault::new(FaultCode::Forbidden, "the caller may not open this session"))
        }
    }
}

/// Authorizes a new session, and finds its task. A peer reaches only its own guests.
///
/// # Errors
/// The session is refused, or its attempt does not run.
pub fn locate_session(
    state: &State,
    caller: &FolderCaller,
    session: &Session,
) -> Result<SessionPlace, Fault> {
    authorize_session(state, caller, session)?;
    if let FolderCaller::Store(home) = caller {
        let key = GuestKey { home: home.clone(), job: session.job, epoch: session.epoch };
        let lease = state.guests.get(&key).and_then(|guest| guest.lease);
        return place_in(state, lease.ok_or_else(|| not_running(session))?, session);
    }
    let job = state.jobs.get(&session.job).filter(|job| job.epoch == session.epoch);
    match job.map(|job| &job.phase) {
        Some(JobPhase::Leased(leased)) => place_in(state, leased.lease, session),
        Some(JobPhase::Loaned(loan)) => Ok(SessionPlace::Peer(loan.peer.clone())),
        Some(JobPhase::Queued(_) | JobPhase::Ended(_)) | None => Err(not_running(session)),
    }
}

/// The rank of the node that has the task.
///
/// # Errors
/// The job has no such task.
pub fn node_rank_of(spec: &JobSpec, task: u32) -> Result<u32, Fault> {
    task.checked_div(spec.tasks_per_node).filter(|rank| *rank < spec.nodes).ok_or_else(|| {
        let last = spec.nodes.saturating_mul(spec.tasks_per_node).saturating_sub(1);
        let message = format!("there is no task {task}: the job's last task is {last}");
        Fault::new(FaultCode::InvalidArgument, message)
    })
}

/// Whether this site admits sessions in its guests; none if its version has no sessions.
pub fn allows_guests(state: &State) -> Option<bool> {
    (state.version >= ClusterVersion::SESSIONS).then(|| !state.isolation().refuses_guest_sessions)
}

/// Why a host with that result of [`allows_guests`] admits no sessions.
pub fn obstacle_at(host: &SiteId, allows: Option<bool>) -> Option<Fault> {
    let Some(allows) = allows else {
        let message = format!("{host} is of an earlier release, which has no sessions");
        let hint = format!("upgrade {host}, then run `federation upgrade finalize` there");
        return Some(Fault::new(FaultCode::VersionMismatch, message).with_hint(hint));
    };
    (!allows).then(|| {
        let hint =
            format!("an admin of {host} can run `federation site set --guest-sessions allow`");
        Fault::new(FaultCode::Forbidden, format!("{host} refuses sessions for guests"))
            .with_hint(hint)
    })
}

fn authorize_serving(state: &State, principal: &Principal, session: &Session) -> Result<(), Fault> {
    let job = state.jobs.get(&session.job).filter(|job| may_serve(state, principal, job));
    let job = job.ok_or_else(|| not_running(session))?;
    if session.task != 0 || session.tenant != session_tenant(job) {
        let message = "a session for an endpoint has to name task 0 and the job's tenant";
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    Ok(())
}

fn place_in(state: &State, lease: LeaseId, session: &Session) -> Result<SessionPlace, Fault> {
    let lease = state.leases.get(&lease).ok_or_else(|| not_running(session))?;
    let rank = node_rank_of(&lease.spec, session.task)?;
    let part = lease.parts.get(rank as usize).filter(|part| part.phase != AttemptPhase::Ended);
    let part = part.ok_or_else(|| not_running(session))?;
    if part.phase == AttemptPhase::Starting {
        return Err(Fault::new(FaultCode::Busy, format!("the job is starting on {}", part.node)));
    }
    Ok(SessionPlace::Node { node: part.node.clone(), lease: lease.id })
}

fn not_running(session: &Session) -> Fault {
    let Session { job, epoch, task, .. } = session;
    Fault::new(FaultCode::Conflict, format!("task {task} of {job} does not run in attempt {epoch}"))
}
