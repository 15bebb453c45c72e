//! The visitors of another user's jobs at an address (`specs/decisions/endpoints.md`).
//!
//! Only one submitter shares an address at a time, and a user with a job there reaches only its own.
//! Otherwise a colleague could attract visitors by exposing a job under the same name.

use specs::id::{AccountId, EndpointLabel};
use specs::wire::client::UserRole;
use specs::wire::endpoint::Audience;

use super::access::{Principal, principal_by_name};
use crate::state::State;
use crate::state::access::EndpointShare;

/// True if the user has a job at the address that has not ended.
#[must_use]
pub fn has_active_job(state: &State, principal: &Principal, label: &EndpointLabel) -> bool {
    let mut jobs = state.exposed_jobs(label);
    jobs.any(|job| !job.has_ended() && principal.owns(job) && principal.sees(state, job))
}

/// The share of an address, while its submitter has a job there and may use it.
#[must_use]
pub fn active_share<'a>(state: &'a State, label: &EndpointLabel) -> Option<&'a EndpointShare> {
    let share = state.shares.get(label)?;
    let submitter = principal_by_name(state, &share.submitter)?;
    let is_active = submitter.created <= share.changed
        && submitter.role.includes(UserRole::Submitter)
        && has_active_job(state, &submitter, label);
    is_active.then_some(share)
}

/// The share through which the user enters the address.
#[must_use]
pub fn inviting_share<'a>(
    state: &'a State,
    principal: &Principal,
    label: &EndpointLabel,
) -> Option<&'a EndpointShare> {
    let share = active_share(state, label)?;
    let account = &share.endpoint.account;
    let is_member =
        share.audience.has_account && principal.accounts.iter().any(|own| account.is_within(own));
    let may_visit =
        principal.role.includes(UserRole::Viewer) && (is_member || is_named(share, principal));
    (may_visit && !has_active_job(state, principal, label)).then_some(share)
}

/// The share's audience without the users that no longer enter, such as removed ones.
#[must_use]
pub fn present_audience(state: &State, share: &EndpointShare) -> Audience {
    let mut audience = share.audience.clone();
    audience
        .users
        .retain(|name| principal_by_name(state, name).is_some_and(|it| is_named(share, &it)));
    audience
}

/// A later user of the same name is not meant.
fn is_named(share: &EndpointShare, principal: &Principal) -> bool {
    share.audience.users.contains(&principal.user)
        && principal.created <= share.changed
        && is_colleague(principal, &share.endpoint.account)
}

/// True if the user has an account below the same top-level account.
pub(crate) fn is_colleague(principal: &Principal, account: &AccountId) -> bool {
    let top = account.line().next();
    principal.accounts.iter().any(|own| own.line().next() == top)
}
