//! The rules for second copies. See `specs/decisions/files.md`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{JobId, StoreId};
use specs::job::files::FolderId;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;

use super::logs::is_recent_log;
use super::parts::id_of;
use super::space::{EVICTED_MAX, FoldersInUse, SpaceShortage, WriteKind};
use crate::command::DropCopies;
use crate::state::{Job, JobFiles, State, StoredCheckpoint, StoredFolder};

/// The number of copies of each folder, at a site with enough stores.
pub const COPIES: usize = 2;

/// The number of copies that the site keeps of each folder.
pub fn wanted_copies(state: &State) -> usize {
    if state.version < ClusterVersion::COPIES {
        return 1;
    }
    let stores = state.stores.values().filter(|it| !it.is_draining && !it.address.is_empty());
    stores.take(COPIES).count().max(1)
}

/// False for an unknown store, and for one that is being removed.
pub fn takes_copies(state: &State, name: &StoreId) -> bool {
    state.stores.get(name).is_some_and(|store| !store.is_draining)
}

/// True if the log has each folder of the checkpoint, and each passes the test.
pub fn all_folders(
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
/// be reading the checkpoint that the attempt starts from, or while an earlier one is selected.
pub(crate) fn surplus_checkpoints(job: &Job, record: &JobFiles) -> usize {
    let is_starting = job.attempts.last().is_some_and(|attempt| {
        attempt.started_at == Timestamp(0) && attempt.outcome.is_none() && attempt.nodes.len() > 1
    });
    if is_starting || record.selected.is_some() || record.checkpoints.len() <= 1 {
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

/// The copies that a full store gives up for a write, before anything is evicted. One of `keepers`
/// has each of them. Those of protected folders and of recent logs never go for another second copy,
/// and only if it is not enough to evict what a second copy would.
#[must_use]
pub fn select_dropped_copies(
    state: &State,
    shortage: SpaceShortage<'_>,
    keepers: &[StoreId],
    at: Timestamp,
) -> Option<DropCopies> {
    let SpaceShortage { store, bytes, kind, .. } = shortage;
    if bytes == 0 || wanted_copies(state) < COPIES {
        return None;
    }
    let in_use = FoldersInUse::of(state);
    let mut unprotected = Vec::new();
    let mut protected = Vec::new();
    let mut evicted_first = 0_u64;
    let mut evicted_last = 0_u64;
    for (id, folder) in state.folders.iter().filter(|(_, it)| it.stores.contains(store)) {
        let copy = SpareCopy { used_at: folder.used_at, id, bytes: folder.bytes.max(1) };
        let is_protected = in_use.protects(id, folder, at);
        if is_kept_by(folder, keepers) {
            let is_needed = is_protected || is_recent_log(state, folder, at);
            let list = if is_needed { &mut protected } else { &mut unprotected };
            list.push(copy);
        } else if !is_protected && kind.may_evict(state, id, folder, at) {
            let is_first = WriteKind::SecondCopy.may_evict(state, id, folder, at);
            let sum = if is_first { &mut evicted_first } else { &mut evicted_last };
            *sum = sum.saturating_add(copy.bytes);
        }
    }
    if matches!(
        kind,
        WriteKind::SecondCopy | WriteKind::UnverifiedResult | WriteKind::DefaultResult
    ) {
        protected.clear();
    }
    let mut folders = Vec::new();
    let lacking = take_oldest(unprotected, bytes, &mut folders);
    let lacking = take_oldest(protected, lacking.saturating_sub(evicted_first), &mut folders);
    folders.truncate(EVICTED_MAX);
    let is_enough = lacking <= evicted_last && !folders.is_empty();
    is_enough.then(|| DropCopies { store: store.clone(), folders, keepers: keepers.to_vec() })
}

pub fn is_kept_by(folder: &StoredFolder, stores: &[StoreId]) -> bool {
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
