//! The views of stores, and of the files that depend on one store.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::rules::files::inputs::start_files;
use federation_state::rules::files::parts::id_of;
use federation_state::rules::files::space::evictable_bytes;
use federation_state::rules::files::stores::{is_orphaned, sole_folders};
use federation_state::state::{Job, State, StoredFolder};
use specs::id::{AccountId, JobId, StoreId};
use specs::job::files::{FolderId, size_text};
use specs::unit::{Instant, Timestamp};
use specs::wire::client::{SingleCopies, SoleFiles, StoreView};
use specs::wire::parts::{NodeFolder, StoreAddress};

use crate::leader::Leader;

/// Most entries in a list of files.
const ENTRIES_MAX: usize = 1_000;
/// A store is full if less than this share of it is free or evictable.
const FULL_BELOW_PERCENT: u64 = 10;

/// The stores as they have reported to the leader. [`mark_full_stores`] sets `is_full`, and
/// `mark_single_copies` completes `single_copies`.
#[must_use]
pub fn store_views(state: &State, leader: &Leader, now: Instant) -> Vec<StoreView> {
    let stores = &leader.files().stores;
    let views = state.stores.iter().filter_map(|(name, store)| {
        let tracked = stores.get(name);
        Some(StoreView {
            store: stores.address_of(state, name)?,
            is_up: stores.is_up(name),
            max_bytes: store.max_bytes,
            used_bytes: tracked.map_or(0, |it| it.used_bytes),
            heard: tracked.map(|it| now.since(it.heard_at)),
            pending: tracked.map_or(0, |it| it.pending.len() as u64),
            owner: store.owner.clone(),
            is_standby: !store.is_draining && !stores.takes_new_files(state, name),
            space: tracked.and_then(|it| it.space),
            is_full: false,
            single_copies: Some(SingleCopies {
                obstacle: leader.copy_obstacle(name),
                ..SingleCopies::default()
            })
            .filter(|it| !it.obstacle.is_empty()),
        })
    });
    views.collect()
}

/// Decides which stores are full, for the web page, `doctor` and the metrics. It may read every
/// folder of the site, so it is a separate step that needs no lock on the leader.
pub fn mark_full_stores(state: &State, views: &mut [StoreView], at: Timestamp) {
    if !views.iter().any(|view| is_full(view, 0)) {
        return;
    }
    let evictable = evictable_bytes(state, at);
    for view in views {
        view.is_full = is_full(view, evictable.get(&view.store.name).copied().unwrap_or_default());
    }
}

/// Every busy store fills up with files that it may evict, so those count as free.
fn is_full(view: &StoreView, evictable: u64) -> bool {
    if !view.is_up || view.store.is_read_only {
        return false;
    }
    let below_limit = view.max_bytes.saturating_sub(view.used_bytes);
    let available = view.space.map_or(below_limit, |space| space.available_bytes);
    let size = view.used_bytes.saturating_add(available).max(1);
    let idle = view.space.map_or(0, |space| space.idle_guest_bytes);
    let free = available.saturating_add(evictable).saturating_add(idle);
    free.saturating_mul(100) < size.saturating_mul(FULL_BELOW_PERCENT)
}

/// The files of one job, or the uploads of one account.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Entry<'a> {
    Results(JobId),
    Checkpoints(JobId),
    Logs(JobId),
    Uploads(&'a AccountId),
}

/// The files that would be lost with the store.
#[must_use]
pub fn sole_files(state: &State, store: &StoreId) -> SoleFiles {
    sole_files_except(state, store, |_| false)
}

/// The files that would be lost with the store, if a copy of it has some of its folders.
pub fn sole_files_except(
    state: &State,
    store: &StoreId,
    is_copied: impl Fn(&FolderId) -> bool,
) -> SoleFiles {
    let folders: Vec<_> = sole_folders(state, store).filter(|(id, _)| !is_copied(id)).collect();
    let mut entries = describe_folders(state, folders.iter().copied());
    SoleFiles {
        store: store.clone(),
        bytes: folders.iter().map(|(_, folder)| folder.bytes).sum(),
        folders: folders.len() as u64,
        entries: entries.by_ref().take(ENTRIES_MAX).collect(),
        further: entries.len() as u64,
        owner: state.stores.get(store).and_then(|store| store.owner.clone()),
    }
}

/// The files of an account and its subaccounts, including results that have not arrived.
pub(super) fn files_of_account(state: &State, account: &AccountId) -> Vec<String> {
    let folders = state.folders.iter().filter(|(id, _)| id.account.is_within(account));
    let awaited = state.file_waits.keys().filter(|job| {
        state.job_files.get(*job).is_some_and(|record| record.account.is_within(account))
    });
    let awaited = awaited.map(|job| format!("results of {}: in transit", job_text(state, *job)));
    let mut entries = describe_folders(state, folders).chain(awaited);
    let mut listed: Vec<String> = entries.by_ref().take(ENTRIES_MAX).collect();
    let further = entries.count();
    listed.extend((further > 0).then(|| format!("and {further} more")));
    listed
}

fn describe_folders<'a>(
    state: &State,
    folders: impl Iterator<Item = (&'a FolderId, &'a StoredFolder)>,
) -> impl ExactSizeIterator<Item = String> {
    let mut sizes: BTreeMap<Entry<'_>, u64> = BTreeMap::new();
    for (id, folder) in folders {
        *sizes.entry(entry_of(state, id)).or_default() += folder.bytes;
    }
    sizes.into_iter().map(|(entry, bytes)| {
        let what = match entry {
            Entry::Results(job) => format!("results of {}", job_text(state, job)),
            Entry::Checkpoints(job) => format!("checkpoints of {}", job_text(state, job)),
            Entry::Logs(job) => format!("logs of {}", job_text(state, job)),
            Entry::Uploads(account) => format!("uploads of the account {account}"),
        };
        format!("{what}: {}", size_text(bytes))
    })
}

fn entry_of<'a>(state: &State, id: &'a FolderId) -> Entry<'a> {
    let Some(job) = id.job else { return Entry::Uploads(&id.account) };
    if state.folders.get(id).is_some_and(|folder| folder.log.is_some()) {
        return Entry::Logs(job);
    }
    let record = state.job_files.get(&job);
    let checkpoints = record.into_iter().flat_map(|it| it.checkpoints.iter().chain(&it.partial));
    let mut parts = checkpoints.flat_map(|checkpoint| &checkpoint.parts);
    let mut results = record.into_iter().flat_map(|it| &it.results);
    let is_checkpoint = parts.any(|part| part.digest == Some(id.digest))
        && results.all(|part| part.digest != Some(id.digest));
    if is_checkpoint { Entry::Checkpoints(job) } else { Entry::Results(job) }
}

fn job_text(state: &State, id: JobId) -> String {
    match state.jobs.get(&id) {
        Some(job) => format!("{} ({id})", job.spec().name()),
        None => format!("{id}"),
    }
}

/// The stores that the job or its user waits for: those that have a folder of the job or would take
/// its next files, if none of them is up.
pub(super) fn down_stores(state: &State, leader: &Leader, job: &Job) -> Vec<StoreAddress> {
    let stores = &leader.files().stores;
    let Some(record) = state.job_files.get(&job.id) else { return Vec::new() };
    if state.stores.keys().all(|name| stores.is_up(name)) {
        return Vec::new();
    }
    let own = record.needed_digests().filter_map(|digest| id_of(state, job.id, record, digest));
    let inputs = start_files(state, job).filter(|_| !job.has_ended());
    let inputs = inputs.iter().flat_map(|files| files.folders()).map(|folder| folder.id.clone());
    let mut down = BTreeSet::new();
    for folder in own.chain(inputs).filter_map(|id| state.folders.get(&id)) {
        if !folder.stores.iter().any(|name| stores.is_up(name)) {
            down.extend(folder.stores.iter().cloned());
        }
    }
    if !job.has_ended() || state.file_waits.contains(&job.id) {
        let writable = stores.writable(state).into_iter().map(|store| store.name);
        down.extend(writable.filter(|name| !stores.is_up(name)));
    }
    down.iter().filter_map(|name| stores.address_of(state, name)).collect()
}

/// A store that is down, whose controller is gone, and that alone has one of the folders.
pub(super) fn orphaned_holder<'a>(
    state: &'a State,
    leader: &Leader,
    folders: &[NodeFolder],
) -> Option<&'a StoreId> {
    let stores = &leader.files().stores;
    let mut stored = folders.iter().filter_map(|it| state.folders.get(&it.folder.id));
    let lost = stored
        .find(|it| it.stores.iter().all(|name| is_orphaned(state, name) && !stores.is_up(name)));
    lost?.stores.first()
}
