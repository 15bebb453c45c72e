//! What fills the storage of accounts.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use federation_state::rules::access::Principal;
use federation_state::state::State;
use specs::id::{AccountId, DataName, JobId};
use specs::job::files::FolderId;
use specs::wire::client::{StorageItem, StorageItems, StorageQuery};

const ITEMS_MAX: usize = 200;

/// What deletes a folder.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum FolderHolder {
    Job(JobId),
    DataSet(DataName),
    None,
}

/// Linear in the site's folders and jobs.
#[must_use]
pub fn storage_items(state: &State, principal: &Principal, query: &StorageQuery) -> StorageItems {
    let holders = upload_holders(state, principal);
    let mut sizes: BTreeMap<(&AccountId, FolderHolder), u64> = BTreeMap::new();
    for (id, folder) in state.folders.iter() {
        let is_selected = state.is_own(&id.home)
            && principal.sees_account(&id.account)
            && query.account.as_ref().is_none_or(|account| id.account.is_within(account));
        if is_selected {
            let holder = id.job.map(FolderHolder::Job).or_else(|| holders.get(id).cloned());
            *sizes.entry((&id.account, holder.unwrap_or(FolderHolder::None))).or_default() +=
                folder.bytes;
        }
    }
    let mut sizes = Vec::from_iter(sizes.into_iter().filter(|(_, bytes)| *bytes > 0));
    sizes.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let further_bytes = sizes.iter().skip(ITEMS_MAX).map(|(_, bytes)| bytes).sum();
    let largest = sizes.into_iter().take(ITEMS_MAX);
    let items = largest.map(|((account, holder), bytes)| item(state, account, holder, bytes));
    StorageItems { items: items.collect(), further_bytes }
}

/// An upload of several jobs counts for the last one.
fn upload_holders(state: &State, principal: &Principal) -> BTreeMap<FolderId, FolderHolder> {
    let mut holders = BTreeMap::new();
    for job in state.jobs.values().filter(|job| job.array_index == 0 && principal.sees(state, job))
    {
        for folder in job.spec.files().iter().flat_map(|files| files.uploaded()) {
            holders.insert(folder.id.clone(), FolderHolder::Job(job.id));
        }
    }
    for (name, set) in state.pushed_sets.iter() {
        for folder in set.current() {
            holders.insert(folder.id.clone(), FolderHolder::DataSet(name.clone()));
        }
    }
    holders
}

fn item(state: &State, account: &AccountId, holder: FolderHolder, bytes: u64) -> StorageItem {
    let (id, data_set) = match holder {
        FolderHolder::Job(id) => (Some(id), None),
        FolderHolder::DataSet(name) => (None, Some(name)),
        FolderHolder::None => (None, None),
    };
    let job = id.and_then(|id| state.jobs.get(&id));
    let record = id.and_then(|id| state.job_files.get(&id));
    StorageItem {
        account: account.clone(),
        job: id,
        data_set,
        name: job.map_or_else(String::new, |job| job.spec().name().into()),
        bytes,
        is_active: job.is_some_and(|job| !job.has_ended()),
        is_notebook: record.is_some_and(|record| record.notebook.is_some()),
    }
}
