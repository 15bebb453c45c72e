//! The conditions under which a key or a pass enters its endpoint (`specs/decisions/endpoints.md`).

use alloc::format;

use specs::fault::{Fault, FaultCode};
use specs::id::KeyId;
use specs::unit::Timestamp;
use specs::wire::client::{EndpointVisitor, UserRole};

use super::access::{Principal, authenticate, invalid_key, principal_by_name};
use super::group_rights::{check_member, check_sponsor};
use super::sessions::is_web_gateway;
use super::shares::inviting_share;
use crate::state::State;
use crate::state::access::EndpointKey;

/// The holder of a valid key or pass. A caller that is no gateway gets only its own.
#[must_use]
pub fn endpoint_visitor(
    state: &State,
    caller: &Principal,
    id: KeyId,
    at: Timestamp,
) -> Option<EndpointVisitor> {
    let key = state.endpoint_keys.get(&id)?;
    if !is_web_gateway(state, caller) && caller.user != key.user {
        return None;
    }
    check_key(state, id, key, at).ok()
}

/// Checks a key or a pass against the present rights of its user.
pub fn check_key(
    state: &State,
    id: KeyId,
    key: &EndpointKey,
    at: Timestamp,
) -> Result<EndpointVisitor, Fault> {
    if key.expires_at.is_some_and(|end| end <= at) {
        return Err(Fault::new(FaultCode::TokenExpired, "the key has expired"));
    }
    // The key's revocation may still be in the list of an agent or a peer.
    if state.recovering.is_some() && !key.is_pass {
        return Err(Fault::new(FaultCode::Forbidden, "the site recovers from a restore"));
    }
    let principal = if key.is_pass {
        Some(authenticate(state, key.creator, at)?)
    } else {
        principal_by_name(state, &key.user)
    };
    let principal = principal.filter(|_| !is_revoked(state, id, key));
    let principal = principal.ok_or_else(|| invalid_key(state, id))?;
    state.users.get(&key.user).map_or(Ok(()), |user| check_member(&key.user, user, at))?;
    check_sponsor(state, key.sponsor.as_ref(), at)?;
    // A pass reaches the jobs of one submitter, so that no page of one job calls another's.
    let share = inviting_share(state, &principal, &key.endpoint.label()).filter(|_| key.is_pass);
    if share.is_some() != key.is_invited {
        return Err(Fault::new(FaultCode::Forbidden, "the sharing of the address has changed"));
    }
    if let Some(share) = share {
        let user = share.submitter.clone();
        state.users.get(&user).map_or(Ok(()), |record| check_member(&user, record, at))?;
        return Ok(EndpointVisitor { id, user, enters_all: false, is_invited: true });
    }
    let account = &key.endpoint.account;
    let may_submit =
        principal.role.includes(UserRole::Submitter) && principal.sees_account(account);
    if !may_submit || principal.expires_at.is_some_and(|end| end <= at) {
        let message = format!("{} may not submit jobs to {account}", key.user);
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    let enters_all = key.enters_all && principal.role == UserRole::Admin;
    Ok(EndpointVisitor { id, user: principal.user, enters_all, is_invited: false })
}

/// True if the key, the credential that has created it, or its user is permanently gone.
pub(crate) fn is_revoked(state: &State, id: KeyId, key: &EndpointKey) -> bool {
    state.is_revoked(id)
        || state.is_revoked(key.creator)
        || state.users.get(&key.user).is_none_or(|user| user.created != key.user_created)
}
