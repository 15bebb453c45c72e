//! Chooses the imports and exports that a store starts. Each store keeps slots free for accounts
//! without a running try, so that a long transfer does not delay other tenants.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use federation_state::command::BucketAssignment;
use federation_state::rules::buckets::tries::is_due;
use federation_state::rules::files::parts::folder_of;
use federation_state::state::{BucketTask, State};
use specs::id::{AccountId, StoreId};
use specs::unit::Timestamp;
use specs::wire::bucket::{BucketStatus, BucketTaskId};

use crate::leader::files::stores::TrackedStores;

/// Any task starts while the store runs fewer tries than this.
const COMMON_SLOTS: usize = 4;
/// The same for the first try of an account.
const ACCOUNT_SLOTS: usize = 8;
/// The same for the first try of a top-level account and all its subaccounts.
const TENANT_SLOTS: usize = 16;
/// A task moves to the next store after this many failures in a row.
const TRIES_PER_STORE: u32 = 3;

/// The tasks that the store starts once the tries in `ended` are over.
pub(super) fn assign(
    at: Timestamp,
    state: &State,
    stores: &TrackedStores,
    name: &StoreId,
    ended: &[BucketStatus],
) -> Vec<BucketAssignment> {
    let running = state.open_bucket_tasks.iter().filter(|(id, task)| {
        task.running_try().is_some_and(|it| it.store == *name)
            && ended.iter().all(|status| status.id.task != **id)
    });
    let mut busy = Vec::from_iter(running.map(|(_, task)| &task.account));
    let mut due: BTreeMap<&AccountId, Vec<BucketTaskId>> = BTreeMap::new();
    for (id, task) in state.open_bucket_tasks.iter().filter(|(id, it)| is_due(state, **id, it, at))
    {
        let ids = due.entry(&task.account).or_default();
        if ids.len() < COMMON_SLOTS && preferred_stores(state, stores, *id, task).contains(&name) {
            ids.push(*id);
        }
    }
    let mut started = Vec::new();
    for round in 0..COMMON_SLOTS {
        let next = due.iter().filter_map(|(account, ids)| Some((*ids.get(round)?, *account)));
        for (task, account) in BTreeMap::from_iter(next) {
            if busy.len() < slots_for(account, &busy) {
                busy.push(account);
                started.push(BucketAssignment { task, store: name.clone() });
            }
        }
    }
    started
}

fn slots_for(account: &AccountId, busy: &[&AccountId]) -> usize {
    if busy.contains(&account) {
        return COMMON_SLOTS;
    }
    let top = account.line().next();
    if busy.iter().any(|other| other.line().next() == top) { ACCOUNT_SLOTS } else { TENANT_SLOTS }
}

/// The stores that could run the task at present.
pub(crate) fn able_stores<'a>(
    state: &State,
    stores: &'a TrackedStores,
    id: BucketTaskId,
) -> Vec<&'a StoreId> {
    let up = stores.up().filter(|(_, it)| it.serves_buckets && it.is_in_era).map(|(name, _)| name);
    up.filter(|name| id.job.is_some() || stores.takes_new_files(state, name)).collect()
}

/// An export begins where its files are, and a URL is always imported by the same store, which reuses
/// its blocks. Stores take turns after failures, because one may lack space or a route.
fn preferred_stores<'a>(
    state: &State,
    stores: &'a TrackedStores,
    id: BucketTaskId,
    task: &BucketTask,
) -> Vec<&'a StoreId> {
    let able = able_stores(state, stores, id);
    if let Some(last) = &task.last_try {
        let moves = task.failures > 0 && task.failures.is_multiple_of(TRIES_PER_STORE);
        let next =
            able.iter().find(|name| ***name > last.store || (***name == last.store && !moves));
        return Vec::from_iter(next.or(able.first()).copied());
    }
    if id.job.is_none() {
        let sum: usize = task.url.bucket.bytes().chain(task.url.key.bytes()).map(usize::from).sum();
        return Vec::from_iter(sum.checked_rem(able.len()).map(|position| able[position]));
    }
    let holders = holders(state, id).unwrap_or_default();
    let local = Vec::from_iter(able.iter().copied().filter(|name| holders.contains(name)));
    if local.is_empty() { able } else { local }
}

/// The stores with the first part of an export.
fn holders(state: &State, id: BucketTaskId) -> Option<&[StoreId]> {
    let job = id.job?;
    let record = state.job_files.get(&job)?;
    let folder = record.results.iter().find_map(|part| folder_of(state, job, record, part))?;
    Some(&state.folders.get(&folder.id)?.stores)
}
