//! The outputs of attempts that were interrupted. They complete the job's results, wherever no later
//! attempt has the same path. Since `ClusterVersion::REPAIRS`.

use alloc::vec::Vec;

use specs::id::{Epoch, JobId};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending};
use specs::wire::parts::{EarlierOutputs, NodeFolder, Part};

use super::carried_outputs;
use super::parts::node_folders;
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
        && !carried_outputs::is_carried(job, record, part)
        && !carried_outputs::was_passed_on(job, record, part)
        && part.kept_names.is_some()
        && part.folder.is_some()
        && job.attempt(part.epoch).is_some_and(|attempt| was_interrupted(record, attempt))
}

/// True if such outputs of the job may be in transit.
pub(crate) fn are_possible(state: &State, id: JobId, record: &JobFiles) -> bool {
    let job = state.jobs.get(&id).filter(|_| state.version >= ClusterVersion::REPAIRS);
    let Some(job) = job else { return false };
    let carried = record.carried.as_ref().filter(|it| it.rules.restores_outputs);
    if carried.is_some_and(|it| it.losses.is_empty()) && record.result_epoch != Epoch(0) {
        return false;
    }
    job.attempts.iter().any(|attempt| was_interrupted(record, attempt)) && has_results(job, record)
}

/// True if the job names outputs, or has default results.
pub fn has_results(job: &Job, record: &JobFiles) -> bool {
    record.output_rules().has_default_results
        || job.spec.files().is_some_and(|files| !files.outputs.is_empty())
}

pub(super) fn was_interrupted(record: &JobFiles, attempt: &Attempt) -> bool {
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

/// All that completes the job's results, including carried and inherited outputs; none if that is
/// nothing.
pub fn stored(state: &State, job: JobId, record: &JobFiles) -> Option<EarlierOutputs> {
    let mut outputs = carried_outputs::of_own_attempts(state, job, record);
    let kept: Vec<StoredPart> = record.earlier_parts().cloned().collect();
    let kept = node_folders(state, job, record, &kept);
    if record.output_rules().restores_outputs {
        carried_outputs::add_inherited(state, record, &mut outputs);
        outputs.parts.extend(kept);
    } else {
        // No attempt has seen the inherited files, so they only fill paths.
        let attempts = outputs.attempt_sizes.len();
        outputs.parts.extend(kept);
        carried_outputs::add_inherited(state, record, &mut outputs);
        outputs.attempt_sizes.truncate(attempts);
    }
    if let Some(kept) = &record.earlier {
        outputs.checkpoint_path.clone_from(&kept.checkpoint_path);
    }
    (!outputs.parts.is_empty()).then_some(outputs)
}

/// The results of the attempt whose end counts. If the job has ended between two attempts, its last
/// checkpoint stands in for them.
pub fn last_results(state: &State, job: JobId, record: &JobFiles) -> Vec<NodeFolder> {
    let stands_in = record.result_epoch == Epoch(0)
        && record.interrupted_path.is_some()
        && (record.earlier.as_ref().is_some_and(|kept| kept.contains_checkpoint)
            || record.carried.as_ref().is_some_and(|it| it.contains_checkpoint));
    let checkpoint = record.checkpoints.last().filter(|_| stands_in);
    node_folders(state, job, record, checkpoint.map_or(&record.results, |it| &it.parts))
}
