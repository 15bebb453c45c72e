//! Drops surplus copies and checkpoints, and records the loss of checkpoints. See
//! `specs/decisions/files.md`.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;

use specs::id::{JobId, StoreId};
use specs::job::files::{Digest, FolderId};
use specs::version::ClusterVersion;
use specs::wire::client::DiscardedCheckpoint;

use super::folders::collect_garbage;
use crate::command::{DropCopies, Reply};
use crate::rules::files::copies::{all_folders, is_kept_by, surplus_checkpoints, wanted_copies};
use crate::state::State;
use crate::state::files::LostCheckpoint;

pub(crate) fn drop_copies(state: &mut State, command: &DropCopies) -> Reply {
    if command.keepers.contains(&command.store) {
        return Reply::NoOp("a store cannot keep the copies that it drops");
    }
    for id in &command.folders {
        let folder = state.agreed.folders.get_mut(id);
        if let Some(folder) = folder.filter(|it| is_kept_by(it, &command.keepers)) {
            folder.stores.retain(|name| *name != command.store);
        }
    }
    Reply::Done
}

/// Call this after a store has recorded a copy of the folder.
pub(super) fn handle_copy(state: &mut State, id: &FolderId) {
    let Some(job) = id.job.filter(|_| state.version >= ClusterVersion::COPIES) else { return };
    if trim_checkpoints(state, job) {
        collect_garbage(state, job);
    }
}

/// Removes the checkpoints that exceed the job's `keep`, except for the newest one that has all its
/// copies, or else the previous one. Returns true if it has removed any.
pub(super) fn trim_checkpoints(state: &mut State, id: JobId) -> bool {
    let Some((job, record)) = state.jobs.get(&id).zip(state.job_files.get(&id)) else {
        return false;
    };
    let surplus = surplus_checkpoints(job, record);
    if surplus == 0 {
        return false;
    }
    let wanted = wanted_copies(state);
    // Of two checkpoints, the first is the fallback anyway. Its shards need no lookup for each copy.
    let unchecked = usize::from(record.checkpoints.len() == 2);
    let replicated = (unchecked..record.checkpoints.len()).rfind(|position| {
        let checkpoint = &record.checkpoints[*position];
        wanted == 1 || all_folders(state, id, checkpoint, |folder| folder.stores.len() >= wanted)
    });
    let kept = replicated.or(record.checkpoints.len().checked_sub(2));
    let Some(record) = state.agreed.job_files.get_mut(&id) else { return false };
    let before = record.checkpoints.len();
    for position in (0..surplus).rev().filter(|position| Some(*position) != kept) {
        record.checkpoints.remove(position);
    }
    record.checkpoints.len() < before
}

/// Call this when the folders have lost their last copy, before they are removed.
pub(super) fn record_losses(state: &mut State, store: &StoreId, lost: &[FolderId]) {
    if state.version < ClusterVersion::COPIES {
        return;
    }
    let mut by_job: BTreeMap<JobId, BTreeSet<Option<Digest>>> = BTreeMap::new();
    for id in lost {
        let Some(job) = id.job else { continue };
        by_job.entry(job).or_default().insert(Some(id.digest));
    }
    for (job, digests) in by_job {
        let epoch = state.jobs.get(&job).map(|job| job.epoch);
        let Some(record) = state.agreed.job_files.get_mut(&job) else { continue };
        let last = record.checkpoints.last();
        if let Some(last) =
            last.filter(|it| it.parts.iter().any(|part| digests.contains(&part.digest)))
        {
            let reason = format!("its only copy was in the store {store}");
            let checkpoint =
                DiscardedCheckpoint { epoch: last.epoch, saved_at: last.saved_at(), reason };
            record.lost = Some(Box::new(LostCheckpoint { checkpoint, is_final: false }));
            if Some(last.epoch) == epoch {
                record.partial.insert(0, last.clone());
            }
        }
        // The other shards stay, because nodes may send the lost ones again.
        record.partial.retain_mut(|checkpoint| {
            checkpoint.parts.retain(|part| !digests.contains(&part.digest));
            !checkpoint.parts.is_empty()
        });
    }
}
