//! Allocates Unix user ids to accounts. Files on shared storage outlive their account, so an id is
//! spent for good.
//!
//! # Invariants
//! * An account keeps its id until it is removed, also if the site's range changes.
//! * No id is allocated twice. After a restore this holds if the lost part of the log allocated
//!   fewer ids than [`skip_lost`] skips.
//! * Nothing is written below [`ClusterVersion::ISOLATION`].

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use specs::id::{AccountId, LeaseId, Revision, SiteId};
use specs::version::ClusterVersion;
use specs::wire::peer::LoanBody;

use super::era::era;
use crate::rules::account::identities_within;
use crate::state::charge::account_of_loan;
use crate::state::uid_pool::{AccountIdentity, GuestAccount};
use crate::state::{Lease, State};

/// Most ids for the accounts of one peer. A peer also gets at most one part of the range.
const PEER_UIDS_MAX: u32 = 4_096;
/// The size of the range, divided by this, is one part.
const RANGE_PARTS: u32 = 10;
/// With this many accounts under one top-level account, only accounts that an operator sets up get
/// further ids. A submitter can name any number of subaccounts.
const SUBACCOUNTS_MAX: usize = 4_096;
/// A restore skips one part of the range, within these bounds.
const SKIPPED_MIN: u32 = 10;
const SKIPPED_MAX: u32 = 10_000;
/// A restore also skips up to one id for each minute of a cycle of this many minutes.
const SKIP_CYCLE_MINUTES: u64 = 16_384;

/// The id of an own account for a job. It is allocated at the first call; zero if none is available.
pub(super) fn for_job(state: &mut State, account: &AccountId) -> u32 {
    if state.version < ClusterVersion::ISOLATION {
        return 0;
    }
    let uid = state.identities.get(account).map_or(0, |identity| identity.uid);
    if uid != 0 {
        return uid;
    }
    if state.quotas.contains(account) || !has_too_many_relatives(state, account) {
        return allocate(state, account);
    }
    let identity = identity_of(state, account);
    state.agreed.identities.insert(account.clone(), identity);
    0
}

/// The id of an own account, regardless of the number of its relatives.
pub(super) fn allocate(state: &mut State, account: &AccountId) -> u32 {
    if state.version < ClusterVersion::ISOLATION {
        return 0;
    }
    let mut identity = identity_of(state, account);
    if identity.uid == 0 {
        identity.uid = take(state);
        state.agreed.identities.insert(account.clone(), identity);
    }
    identity.uid
}

/// The id of a guest's account. It is allocated at the first call; zero if none is available.
pub(super) fn for_guest(state: &mut State, home: &SiteId, loan: &LoanBody) -> u32 {
    if state.version < ClusterVersion::ISOLATION {
        return 0;
    }
    let account = account_of_loan(loan);
    let generation = loan.account_generation;
    allocate_to_guest(state, GuestAccount { home: home.clone(), account, generation })
}

/// Removes the identities of an account and its subaccounts. Returns false if there were none.
pub(super) fn retire(state: &mut State, account: &AccountId) -> bool {
    let retired: Vec<AccountId> = identities_within(state, account).cloned().collect();
    for account in &retired {
        state.agreed.identities.remove(account);
    }
    !retired.is_empty()
}

/// Allocates the ids of the existing accounts and leases when the site's version is raised.
pub(super) fn begin(state: &mut State) {
    skip_lost(state);
    let in_use = state.used.keys().map(|key| &key.account);
    let known = state.quotas.keys().chain(state.recent.keys()).chain(in_use);
    let known: BTreeSet<AccountId> = known.cloned().collect();
    for account in known {
        // Hosts know these accounts from loans without a generation.
        let identity = AccountIdentity { uid: 0, generation: Revision(0) };
        state.agreed.identities.insert(account.clone(), identity);
        for_job(state, &account);
    }
    let leases: Vec<LeaseId> = state.leases.keys().copied().collect();
    for id in leases {
        let Some(lease) = state.leases.get(&id).cloned() else { continue };
        let uid = for_earlier_lease(state, &lease);
        if let Some(lease) = state.agreed.leases.get_mut(&id) {
            lease.pool_uid = uid;
        }
    }
}

/// Gives ids to the configured accounts for which the previous range had none left.
pub(super) fn handle_new_range(state: &mut State) {
    skip_lost(state);
    let configured: Vec<AccountId> = state.quotas.keys().cloned().collect();
    for account in &configured {
        allocate(state, account);
    }
}

/// At a site that was ever restored, spends the ids that the lost part of its log may have
/// allocated from the current range. That part may also have raised the version or changed the
/// range, so both skip again. The number grows with the minute of the restore, so that two restores
/// from one backup continue at different ids.
pub(super) fn skip_lost(state: &mut State) {
    let minute = era(state.revision.0);
    if state.version < ClusterVersion::ISOLATION || minute == 0 {
        return;
    }
    let range = state.isolation().uids;
    let base = u64::from((range.size() / RANGE_PARTS).clamp(SKIPPED_MIN, SKIPPED_MAX));
    let drift = minute % SKIP_CYCLE_MINUTES * base / u64::from(SKIPPED_MAX);
    for _ in 0..base + drift {
        state.agreed.spent_uids.0.take(range);
    }
}

fn for_earlier_lease(state: &mut State, lease: &Lease) -> u32 {
    if state.is_own(&lease.home) {
        let account = state.jobs.get(&lease.job).map(|job| job.account());
        return account.map_or(0, |account| for_job(state, &account));
    }
    // A lease does not record its guest's submitter, so this id belongs to one attempt only.
    let Some(account) = lease.spec.account.clone() else { return take(state) };
    let guest = GuestAccount { home: lease.home.clone(), account, generation: Revision(0) };
    allocate_to_guest(state, guest)
}

fn allocate_to_guest(state: &mut State, guest: GuestAccount) -> u32 {
    if let Some(uid) = state.guest_uids.get(&guest) {
        return *uid;
    }
    let limit = state.isolation().uids.size().div_ceil(RANGE_PARTS).min(PEER_UIDS_MAX);
    if count_guest_uids(state, &guest.home) >= limit as usize {
        return 0;
    }
    let uid = take(state);
    if uid != 0 {
        state.agreed.guest_uids.insert(guest, uid);
    }
    uid
}

fn count_guest_uids(state: &State, home: &SiteId) -> usize {
    let account = AccountId::new("0").expect("the constant is the lowest valid account name");
    let first = GuestAccount { home: home.clone(), account, generation: Revision(0) };
    state.guest_uids.range(first..).take_while(|(guest, _)| guest.home == *home).count()
}

/// Spends the next id of the range; zero if it has none left.
fn take(state: &mut State) -> u32 {
    let range = state.isolation().uids;
    state.agreed.spent_uids.0.take(range).unwrap_or(0)
}

/// The account's record, or a new one without an id.
fn identity_of(state: &State, account: &AccountId) -> AccountIdentity {
    let known = state.identities.get(account).copied();
    known.unwrap_or(AccountIdentity { uid: 0, generation: state.revision })
}

fn has_too_many_relatives(state: &State, account: &AccountId) -> bool {
    let Some(top) = account.line().next() else { return false };
    identities_within(state, &top).nth(SUBACCOUNTS_MAX - 1).is_some()
}
