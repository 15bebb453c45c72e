//! The owners of data sets, and what peers learn of them. See `residency` for their rules.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use specs::id::{AccountId, DataName};
use specs::signals::DATA_SETS_MAX;
use specs::version::ClusterVersion;
use specs::wire::peer::PeerReport;

use super::account::identities_within;
use crate::state::{PushedSet, State};

/// The owner of a data set for which the operator names none. A known data set keeps its owner. A new
/// one belongs to the longest account that precedes a `/` in its name.
#[must_use]
pub fn default_data_owner(state: &State, name: &DataName) -> Option<AccountId> {
    if state.version < ClusterVersion::TENANTS {
        return None;
    }
    if let Some(known) = state.data_sets.get(name) {
        return known.account.clone();
    }
    name_prefix(name)?.line().filter(|account| is_known_account(state, account)).last()
}

/// The data sets of the account and its subaccounts.
pub fn data_sets_of(state: &State, account: &AccountId) -> Vec<DataName> {
    let mut names = BTreeSet::from_iter(registered_within(state, account));
    names.extend(pushed_within(state, account).map(|(name, _)| name.clone()));
    names.into_iter().collect()
}

/// The data sets that an operator has registered for the account and its subaccounts.
pub(crate) fn registered_within(state: &State, account: &AccountId) -> Vec<DataName> {
    let all = state.data_sets.iter();
    let owned = all.filter(|(_, set)| set.account.as_ref().is_some_and(|it| it.is_within(account)));
    owned.map(|(name, _)| name.clone()).collect()
}

/// The pushed data sets of the account and its subaccounts.
pub(crate) fn pushed_within<'a>(
    state: &'a State,
    account: &'a AccountId,
) -> impl Iterator<Item = (&'a DataName, &'a PushedSet)> {
    let first = DataName::new(account.as_str()).ok();
    let later = first.into_iter().flat_map(|first| state.pushed_sets.range(first..));
    later
        .take_while(|(name, _)| name.as_str().starts_with(account.as_str()))
        .filter(|(_, set)| set.owner.is_within(account) && !set.is_purged)
}

/// The name without its last part, as an account.
pub fn name_prefix(name: &DataName) -> Option<AccountId> {
    AccountId::new(name.as_str().rsplit_once('/')?.0).ok()
}

/// An account of this site, or of a guest that has run here.
fn is_known_account(state: &State, account: &AccountId) -> bool {
    identities_within(state, account).next().is_some()
        || state.guest_uids.keys().any(|guest| guest.account.is_within(account))
}

/// Stands for a name in messages to peers.
pub(crate) fn name_digest(name: &str) -> u128 {
    let mut digest = [0; 16];
    blake3::Hasher::new().update(name.as_bytes()).finalize_xof().fill(&mut digest);
    u128::from_be_bytes(digest)
}

/// The public data sets that this site stores.
pub fn public_names(state: &State) -> Vec<DataName> {
    let public = state.data_sets.iter().filter(|(_, set)| set.held && set.account.is_none());
    public.map(|(name, _)| name.clone()).collect()
}

/// The other data sets that this site stores.
pub fn private_digests(state: &State) -> Vec<u128> {
    let private = state.data_sets.iter().filter(|(_, set)| set.held && set.account.is_some());
    private.map(|(name, _)| name_digest(name.as_str())).collect()
}

/// The data sets that a host stores: its public ones, and those that this site has registered too.
pub fn stored_at(state: &State, report: &PeerReport) -> BTreeSet<DataName> {
    let mut names: BTreeSet<DataName> = report.data.iter().take(DATA_SETS_MAX).cloned().collect();
    let private: BTreeSet<&u128> = report.private_data.iter().take(DATA_SETS_MAX).collect();
    if !private.is_empty() {
        let known = state.data_sets.keys().filter(|it| private.contains(&name_digest(it.as_str())));
        names.extend(known.cloned());
    }
    names
}
