//! Opens the jobs at an address to other users, and ends that.

use alloc::format;

use specs::fault::{Fault, FaultCode};
use specs::id::EndpointLabel;
use specs::wire::client::UserRole;
use specs::wire::endpoint::SHARED_USERS_MAX;

use crate::command::{Reply, ShareEndpoint};
use crate::rules::access::principal_by_name;
use crate::rules::shares::{active_share, has_active_job, is_colleague};
use crate::state::State;
use crate::state::access::EndpointShare;

pub(crate) fn set(state: &mut State, command: &ShareEndpoint) -> Reply {
    if let Err(fault) = check_user(state, command).and_then(|()| check_audience(state, command)) {
        return Reply::Refused(fault);
    }
    let label = command.endpoint.label();
    if command.audience.is_empty() {
        state.agreed.shares.remove(&label);
        return Reply::Done;
    }
    let share = EndpointShare {
        endpoint: command.endpoint.clone(),
        submitter: command.user.clone(),
        audience: command.audience.clone(),
        changed: state.revision,
    };
    state.agreed.shares.insert(label, share);
    Reply::Done
}

/// Removes a share whose jobs have all ended, so that a later job under that name is private.
pub(crate) fn forget_ended(state: &mut State, label: &EndpointLabel) {
    if state.shares.contains(label) && active_share(state, label).is_none() {
        state.agreed.shares.remove(label);
    }
}

/// An admin may end the share of another user, but not widen it.
fn check_user(state: &State, command: &ShareEndpoint) -> Result<(), Fault> {
    let ShareEndpoint { endpoint, user, audience } = command;
    let principal = principal_by_name(state, user)
        .ok_or_else(|| Fault::new(FaultCode::NotFound, format!("there is no user {user}")))?;
    let label = endpoint.label();
    if audience.is_empty() && principal.role == UserRole::Admin {
        return Ok(());
    }
    if endpoint.user.is_some() || !has_active_job(state, &principal, &label) {
        let message = format!("{user} has no job at {} of {}", endpoint.name, endpoint.account);
        return Err(Fault::new(FaultCode::NotFound, message).with_hint(
            "only the submitter shares a job that has not ended, and a notebook stays private",
        ));
    }
    match active_share(state, &label).filter(|share| share.submitter != *user) {
        None => Ok(()),
        Some(other) => {
            let message = format!("{} shares the address {}", other.submitter, endpoint.name);
            Err(Fault::new(FaultCode::Conflict, message)
                .with_hint("expose your job under another name"))
        }
    }
}

/// The user of another tenant is reported like an unknown one.
fn check_audience(state: &State, command: &ShareEndpoint) -> Result<(), Fault> {
    let account = &command.endpoint.account;
    if command.audience.users.len() > SHARED_USERS_MAX {
        let message = format!("an address is shared with at most {SHARED_USERS_MAX} named users");
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    for name in &command.audience.users {
        if !principal_by_name(state, name).is_some_and(|it| is_colleague(&it, account)) {
            let top = account.line().next().unwrap_or_else(|| account.clone());
            return Err(Fault::new(FaultCode::NotFound, format!("{top} has no user {name}"))
                .with_hint("use the name that the page shows when that person has signed in"));
        }
    }
    Ok(())
}
