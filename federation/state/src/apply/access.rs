//! Access control in the log: users, keys, the revocation list and the audit log.

pub(crate) mod api_tokens;
pub(crate) mod audit;
mod audit_values;
pub mod authority;
pub(crate) mod endpoint_keys;
pub mod expired_tokens;
pub(crate) mod group_rights;
mod job_calls;
pub(crate) mod keys;
pub mod machines;
pub(crate) mod merge;
pub mod revocations;
pub(crate) mod shares;
pub(crate) mod sso;
pub(crate) mod sso_settings;
mod subject;
pub mod users;

use alloc::format;

use specs::fault::{Fault, FaultCode};
use specs::id::JobId;
use specs::unit::Timestamp;
use specs::wire::client::{Actor, UserRole};
use specs::wire::method::Method;
use specs::wire::permission::Permission;

use crate::command::{AdmitJobs, Audited, Command};
use crate::rules::access::{Principal, authenticate};
use crate::rules::files::notebooks::check_notebook_access;
use crate::rules::job_calls::principal_of_attempt;
use crate::rules::pushed_sets::check_owner;
use crate::rules::reservation::check_extension;
use crate::state::State;
use subject::{Subject, Subjects, subjects};

/// Checks that the sender of a request may still call its method. A removal or a change of role may
/// have entered the log after the leader's own check. Returns none for a process of the site.
pub(crate) fn authorize(state: &State, request: &Audited) -> Result<Option<Principal>, Fault> {
    if request.method.permission() == Permission::Internal {
        return Ok(None);
    }
    if let Some(attempt) = &request.attempt {
        let principal = principal_of_attempt(state, attempt, request.at)?;
        principal.authorize(request.method)?;
        return Ok(Some(principal));
    }
    if let Some(gateway) = &request.gateway {
        authenticate_actor(state, gateway, request.at)?.authorize(Method::GatewayCall)?;
        // The user has no key before a sign-in, whose command checks the user's claims. Nor has it
        // one when a refused sign-in ends its sessions.
        let ends_sessions = request.method == Method::SsoSignOut && request.actor.key.is_none();
        if request.method == Method::SsoSignIn || ends_sessions {
            return Ok(None);
        }
    }
    let principal = authenticate_actor(state, &request.actor, request.at)?;
    principal.authorize(request.method)?;
    if request.method == Method::JobShow {
        // It enters the log only to record a read of secrets.
        principal.authorize_secrets()?;
    }
    Ok(Some(principal))
}

fn authenticate_actor(state: &State, actor: &Actor, at: Timestamp) -> Result<Principal, Fault> {
    let Some(key) = actor.key else {
        return Err(Fault::new(FaultCode::TokenInvalid, "the request names no key"));
    };
    authenticate(state, key, at)
}

/// Checks that a command names only accounts, jobs and reservations that the principal may see.
fn check_scope(
    state: &State,
    principal: &Principal,
    command: &Command,
    at: Timestamp,
) -> Result<(), Fault> {
    let jobs = changed_jobs(state, command);
    job_calls::check(state, principal, command, jobs)?;
    api_tokens::check_scope(state, principal, command)?;
    endpoint_keys::check_scope(state, principal, command)?;
    if let Command::AdmitJobs(admit) = command {
        return check_admission(state, principal, admit);
    }
    if let Command::UpdateUser(it) = command {
        return group_rights::check_own_change(state, principal, &it.change);
    }
    if let Command::AdmitDependentJobs(it) = command {
        check_admission(state, principal, &it.admit)?;
        return it.after.iter().try_for_each(|after| check_jobs(state, principal, &after.jobs));
    }
    if let Some(name) = changed_data_set(command) {
        return check_owner(state, principal, name).map(drop);
    }
    if let Subjects::One(Subject::RegistryLogin(key) | Subject::Secret(key)) =
        subjects(state, command)
        && !principal.sees_account(&key.account)
    {
        let message = format!("there is no account {}", key.account);
        return Err(Fault::new(FaultCode::NotFound, message));
    }
    if let Command::DeleteJobFiles(it) = command {
        let records = it.jobs.iter().filter_map(|job| state.job_files.get(job));
        let uploads = it.uploads.iter().map(|id| &id.account);
        let mut accounts = records.map(|record| &record.account).chain(uploads);
        if accounts.any(|account| !principal.sees_account(account)) {
            return Err(Fault::new(FaultCode::NotFound, "there are no such files"));
        }
    }
    if let Command::OpenImport(it) = command
        && !principal.sees_account(&it.import.account)
    {
        let message = format!("there is no account {}", it.import.account);
        return Err(Fault::new(FaultCode::NotFound, message));
    }
    check_jobs(state, principal, jobs)?;
    if matches!(command, Command::DeleteJobFiles(_) | Command::DeleteNotebook(_)) {
        return jobs.iter().try_for_each(|job| check_notebook_access(state, principal, *job));
    }
    if let Command::SetTimeLimit(it) = command
        && !principal.role.includes(UserRole::Operator)
    {
        let mut jobs = it.jobs.iter().filter_map(|id| state.jobs.get(id));
        return jobs.try_for_each(|job| check_extension(state, job, it.time_limit, at));
    }
    Ok(())
}

fn changed_data_set(command: &Command) -> Option<&specs::id::DataName> {
    if let Command::BeginDataPush(it) = command {
        Some(&it.push.name)
    } else if let Command::CommitDataPush(it) = command {
        Some(&it.push.name)
    } else if let Command::ChangeData(it) = command {
        Some(&it.name)
    } else if let Command::DeleteData(it) = command {
        Some(&it.name)
    } else {
        None
    }
}

/// The existing jobs that a user's command changes.
fn changed_jobs<'a>(state: &State, command: &'a Command) -> &'a [JobId] {
    if let Subjects::Jobs(jobs) = subjects(state, command) { jobs } else { &[] }
}

fn check_admission(state: &State, principal: &Principal, admit: &AdmitJobs) -> Result<(), Fault> {
    let named = admit.spec.account();
    let account = principal.account_for(state, named.as_ref())?;
    if account != named {
        let message = "the user's accounts have changed during the submission";
        return Err(Fault::new(FaultCode::Busy, message));
    }
    if principal.sees_all_accounts {
        return Ok(());
    }
    admit.spec.reservation().map_or(Ok(()), |name| principal.check_reservation(state, &name))
}

fn check_jobs(state: &State, principal: &Principal, ids: &[JobId]) -> Result<(), Fault> {
    if principal.sees_all_accounts {
        return Ok(());
    }
    let mut jobs = ids.iter().filter_map(|id| state.jobs.get(id));
    match jobs.find(|job| !principal.sees_account(&job.account())) {
        Some(job) => Err(Fault::new(FaultCode::NotFound, format!("there is no job {}", job.id))),
        None => Ok(()),
    }
}
