//! The outputs of attempts that were interrupted. They complete the job's results, wherever no later
//! attempt has the same path. Since `ClusterVersion::REPAIRS`.

use alloc::vec::Vec;

use specs::id::{Epoch, JobId};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending};
use specs::wire::parts::{EarlierOutputs, NodeFolder, Part};

use super::inputs::node_folders;
use crate::state::{Attempt, Job, JobFiles, State, StoredPart};

/// A task that fails for one of these causes is not at fault.
const INTERRUPTIONS: [Cause; 7] = [
    Cause::Node,
    Cause::Lease,
    Cause::Gpu,
    Cause::Evicted,
    Cause::Stalled,
    Cause::Restarted,
    Cause::TimeLimit,
];

/// True if the result is kept although the end of its attempt does not count.
pub(crate) fn is_kept(state: &State, job: &Job, record: &JobFiles, part: &Part) -> bool {
    state.version >= ClusterVersion::REPAIRS
        && part.kept_names.is_some()
        && part.folder.is_some()
        && job.attempt(part.epoch).is_some_and(|attempt| was_interrupted(record, attempt))
}

/// True if such outputs of the job may be in transit.
pub(crate) fn are_possible(state: &State, id: JobId, record: &JobFiles) -> bool {
    let job = state.jobs.get(&id).filter(|_| state.version >= ClusterVersion::REPAIRS);
    let Some(job) = job else { return false };
    job.attempts.iter().any(|attempt| was_interrupted(record, attempt))
        && job.spec.files().is_some_and(|files| !files.outputs.is_empty())
}

fn was_interrupted(record: &JobFiles, attempt: &Attempt) -> bool {
    let Some(outcome) = &attempt.outcome else { return false };
    if attempt.started_at == Timestamp(0) || !record.is_earlier(attempt.epoch) {
        return false;
    }
    match outcome.ending {
        Ending::Stopped => true,
        Ending::Exited => outcome.cause().is_some_and(|cause| INTERRUPTIONS.contains(&cause)),
        // The other nodes of a gang are stopped with notice.
        Ending::Lost | Ending::Fenced | Ending::Refused => attempt.nodes.len() > 1,
    }
}

/// The stored ones; none if there are none.
pub fn stored(state: &State, job: JobId, record: &JobFiles) -> Option<EarlierOutputs> {
    let kept = record.earlier.as_ref()?;
    let parts: Vec<StoredPart> = kept.parts.iter().map(|it| it.part.clone()).collect();
    let parts = node_folders(state, job, record, &parts);
    let checkpoint_path = kept.checkpoint_path.clone();
    (!parts.is_empty()).then_some(EarlierOutputs { parts, checkpoint_path })
}

/// The results of the attempt whose end counts. If the job has ended between two attempts, its last
/// checkpoint stands in for them.
pub fn last_results(state: &State, job: JobId, record: &JobFiles) -> Vec<NodeFolder> {
    let stands_in = record.result_epoch == Epoch(0)
        && record.interrupted_path.is_some()
        && record.earlier.as_ref().is_some_and(|kept| kept.contains_checkpoint);
    let checkpoint = record.checkpoints.last().filter(|_| stands_in);
    node_folders(state, job, record, checkpoint.map_or(&record.results, |it| &it.parts))
}
