//! Records the outputs of interrupted attempts.

use core::cmp::Reverse;

use specs::id::JobId;
use specs::job::files::{FileSpec, is_within};
use specs::unit::Timestamp;
use specs::wire::parts::Part;

use super::folders::protect_results;
use crate::state::files::KeptPart;
use crate::state::{Job, JobFiles, State, StoredPart};

/// Most parts of a job. The oldest of the highest rank is dropped first: rank 0 usually has the model.
const PARTS_MAX: usize = 4_096;

/// A part replaces an earlier one with the same rank and the same file names.
pub(super) fn add(record: &mut JobFiles, files: &FileSpec, part: &Part) {
    let kept = record.earlier.get_or_insert_default();
    if let Some(checkpoint) = &files.checkpoint {
        kept.checkpoint_path = Some(checkpoint.path.clone());
        kept.contains_checkpoint = files.outputs.iter().any(|it| is_within(&checkpoint.path, it));
    }
    let names = part.kept_names.unwrap_or_default();
    let new = KeptPart { epoch: part.epoch, names, part: StoredPart::of(part) };
    match kept.parts.iter_mut().find(|it| it.part.rank == part.rank && it.names == names) {
        Some(alike) if alike.epoch > part.epoch => {}
        Some(alike) => *alike = new,
        None => kept.parts.push(new),
    }
    kept.parts.sort_by_key(|it| (Reverse(it.epoch), it.part.rank));
    if kept.parts.len() <= PARTS_MAX {
        return;
    }
    let ranks = kept.parts.iter().map(|it| it.part.rank).enumerate();
    if let Some((position, _)) = ranks.max_by_key(|(_, rank)| *rank) {
        kept.parts.remove(position);
    }
    kept.is_incomplete = true;
}

/// Protects them like results, once the job needs no further space.
pub(super) fn protect(state: &mut State, id: JobId, at: Timestamp) {
    let record = state.job_files.get(&id);
    if record.is_some_and(|it| it.earlier.is_some() || it.carried_parts().next().is_some())
        && state.jobs.get(&id).is_some_and(Job::has_ended)
        && !state.file_waits.contains(&id)
    {
        protect_results(state, id, at);
    }
}
