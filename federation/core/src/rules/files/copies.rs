//! The rules for second copies. See decision 0074.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{JobId, StoreId};
use specs::job::files::FolderId;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::parts::StoreAddress;

use super::parts::id_of;
use super::space::{EVICTED_MAX, FoldersInUse, SpaceShortage};
use crate::command::DropCopies;
use crate::state::{Job, JobFiles, State, StoredCheckpoint, StoredFolder};

/// The number of copies of each folder, at a site with enough stores.
pub(crate) const COPIES: usize = 2;

/// The number of copies that the site keeps of each folder.
pub(crate) fn wanted_copies(state: &State) -> usize {
    if state.version < ClusterVersion::COPIES {
        return 1;
    }
    let stores = state.stores.values().filter(|it| !it.is_draining && !it.address.is_empty());
    stores.take(COPIES).count().max(1)
}

/// False for an unknown store, and for one that is being removed.
pub(crate) fn takes_copies(state: &State, name: &StoreId) -> bool {
    state.stores.get(name).is_some_and(|store| !store.is_draining)
}

/// True if the log has each folder of the checkpoint, and each passes the test.
pub(crate) fn all_folders(
    state: &State,
    job: JobId,
    checkpoint: &StoredCheckpoint,
    test: impl Fn(&StoredFolder) -> bool,
) -> bool {
    let Some(record) = state.job_files.get(&job) else { return false };
    checkpoint.parts.iter().all(|part| {
        let id = part.digest.and_then(|digest| id_of(state, job, record, digest));
        id.and_then(|id| state.folders.get(&id)).is_some_and(&test)
    })
}

/// The number of the job's oldest checkpoints that exceed its `keep`. Zero while a node may still
/// be reading the checkpoint that the attempt starts from.
pub(crate) fn surplus_checkpoints(job: &Job, record: &JobFiles) -> usize {
    let is_starting = job.attempts.last().is_some_and(|attempt| {
        attempt.started_at == Timestamp(0) && attempt.outcome.is_none() && attempt.nodes.len() > 1
    });
    if is_starting || record.checkpoints.len() <= 1 {
        return 0;
    }
    let keep = job.spec.files().and_then(|files| files.checkpoint).map_or(0, |it| it.keep);
    record.checkpoints.len().saturating_sub(keep as usize)
}

/// What an attempt that starts from the job's checkpoints is told about a lost one; usually empty.
pub(crate) fn loss_notice(state: &State, job: JobId) -> String {
    let Some(record) = state.job_files.get(&job) else { return String::new() };
    let Some(lost) = record.lost.as_ref().map(|it| &it.checkpoint) else { return String::new() };
    let start = match record.checkpoints.last() {
        Some(last) if last.epoch > lost.epoch => return String::new(),
        Some(_) => "from an earlier checkpoint",
        None => "without a checkpoint",
    };
    format!("the last checkpoint was lost: {}; this attempt starts {start}", lost.reason)
}

/// The copies that a full store gives up for a write, before anything is evicted. Another store
/// that is `up` has each of them. Those of protected folders go only if evictions would not be
/// enough, and never for another second copy.
#[must_use]
pub fn select_dropped_copies(
    state: &State,
    shortage: SpaceShortage<'_>,
    up: &[StoreAddress],
    at: Timestamp,
) -> Option<DropCopies> {
    let store = shortage.store;
    if shortage.bytes == 0 || wanted_copies(state) < COPIES {
        return None;
    }
    let mut keepers: Vec<StoreId> = up.iter().map(|it| it.name.clone()).collect();
    keepers.retain(|name| name != store && takes_copies(state, name));
    let in_use = FoldersInUse::of(state);
    let mut unprotected = Vec::new();
    let mut protected = Vec::new();
    let mut evictable_bytes = 0_u64;
    for (id, folder) in state.folders.iter().filter(|(_, it)| it.stores.contains(store)) {
        let copy = SpareCopy { used_at: folder.used_at, id, bytes: folder.bytes.max(1) };
        match (is_kept_by(folder, &keepers), in_use.protects(id, folder, at)) {
            (true, true) => protected.push(copy),
            (true, false) => unprotected.push(copy),
            (false, false) => evictable_bytes = evictable_bytes.saturating_add(copy.bytes),
            (false, true) => {}
        }
    }
    let written = shortage.folder.and_then(|folder| state.folders.get(&folder.id));
    if written.is_some_and(|folder| is_kept_by(folder, &keepers)) {
        protected.clear();
    }
    let mut folders = Vec::new();
    let lacking = take_oldest(unprotected, shortage.bytes, &mut folders);
    let lacking = take_oldest(protected, lacking.saturating_sub(evictable_bytes), &mut folders);
    folders.truncate(EVICTED_MAX);
    (lacking == 0 && !folders.is_empty()).then(|| DropCopies {
        store: store.clone(),
        folders,
        keepers,
    })
}

pub(crate) fn is_kept_by(folder: &StoredFolder, stores: &[StoreId]) -> bool {
    folder.stores.iter().any(|name| stores.contains(name))
}

struct SpareCopy<'a> {
    used_at: Timestamp,
    id: &'a FolderId,
    bytes: u64,
}

/// Appends copies of that size to `selected`. Returns how much is still lacking.
fn take_oldest(
    mut copies: Vec<SpareCopy<'_>>,
    mut bytes: u64,
    selected: &mut Vec<FolderId>,
) -> u64 {
    copies.sort_by_key(|copy| copy.used_at);
    for copy in copies {
        if bytes == 0 {
            break;
        }
        bytes = bytes.saturating_sub(copy.bytes);
        selected.push(copy.id.clone());
    }
    bytes
}
