//! Tells an account from earlier accounts of the same name. See `specs/decisions/access.md`.

use alloc::format;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, KeyId};
use specs::version::ClusterVersion;

use super::data_sets::name_digest;
use crate::state::access::FIRST_ADMIN;
use crate::state::{Job, State};

/// True if the job's account was purged after its admission.
#[must_use]
pub fn is_purged(state: &State, job: &Job) -> bool {
    if !job.has_ended() || state.version < ClusterVersion::ISOLATION {
        return false;
    }
    let account = job.account();
    if account.line().any(|name| state.purges.get(&name).is_some_and(|at| *at > job.order)) {
        return true;
    }
    // A purge below `ClusterVersion::TENANTS` has no record. But a job is admitted only if its
    // account or an ancestor has an identity, and only a purge removes one.
    let needs_identity = job.spec.account().is_some() && account.as_str() != FIRST_ADMIN;
    let mut identities = account.line().filter_map(|name| state.identities.get(&name));
    needs_identity && identities.all(|identity| identity.generation > job.order)
}

/// The account and its subaccounts, as far as they have an identity.
pub(crate) fn identities_within<'a>(
    state: &'a State,
    account: &'a AccountId,
) -> impl Iterator<Item = &'a AccountId> {
    let from = state.identities.range(account.clone()..).map(|(other, _)| other);
    let prefixed = from.take_while(|other| other.as_str().starts_with(account.as_str()));
    prefixed.filter(|other| other.is_within(account))
}

/// Stands for the account's identity in the revocation list, which outlives a restore. Holders of the
/// list take it for a key.
pub(crate) fn identity_key(state: &State, account: &AccountId) -> Option<KeyId> {
    let generation = state.identities.get(account)?.generation;
    Some(KeyId(name_digest(&format!("account {account} {generation}"))))
}

/// Refuses to give a user an account that was purged, and that a restore has brought back.
///
/// # Errors
/// `conflict`, with the account to purge again.
pub fn check_not_revived(state: &State, accounts: &[AccountId]) -> Result<(), Fault> {
    let mut related = accounts
        .iter()
        .flat_map(|account| account.line().chain(identities_within(state, account).cloned()));
    let revived = related.find(|it| identity_key(state, it).is_some_and(|it| state.is_revoked(it)));
    let Some(revived) = revived else { return Ok(()) };
    let message =
        format!("{revived} was purged, and a restore has brought its jobs and files back");
    let hint = format!("purge it again first: `federation account rm {revived} --purge`");
    Err(Fault::new(FaultCode::Conflict, message).with_hint(hint))
}
