//! The outputs that pass from each attempt of a job to the next. Since `ClusterVersion::V35`.
//!
//! # Invariants
//! * An attempt starts with the latest part from each node of the attempt before it.
//! * The parts of an attempt stay until every node of a later one has sent its share.
//! * What no store has when the next attempt is placed becomes a gap, and is merged if it arrives.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{Epoch, JobId, NodeId, Revision};
use specs::unit::Timestamp;
use specs::wire::parts::{EarlierOutputs, Part, PartKind, SnapshotOrder};

use super::parts::{folder_of, node_folders};
use crate::state::files::CarriedPart;
use crate::state::{Attempt, Job, JobFiles, State, StoredPart};

/// Most nodes that a message names.
const NAMED_MAX: usize = 3;

/// A job with its record.
pub(crate) type RecordedJob<'a> = (JobId, &'a JobFiles);

/// True if the part belongs to the outputs of the job's next attempt.
pub(crate) fn is_carried(job: &Job, record: &JobFiles, part: &Part) -> bool {
    let rules = record.output_rules();
    if part.epoch != job.epoch || record.result_epoch != Epoch(0) {
        return false;
    }
    if part.kind == PartKind::Outputs {
        return rules.restores_any();
    }
    // A node on which the attempt has not started sends nothing else.
    let is_empty = part.folder.is_none() && !part.is_incomplete;
    part.kind == PartKind::Result
        && job.attempt(part.epoch).is_some_and(|attempt| attempt.outcome.is_some())
        && (rules.restores_outputs || (rules.restores_streams && is_empty))
}

/// The copies of its outputs that the job's running attempt is to send; none if there are none.
#[must_use]
pub fn snapshot_order(state: &State, job: JobId) -> Option<SnapshotOrder> {
    let record = state.job_files.get(&job)?;
    let epoch = state.jobs.get(&job)?.epoch;
    let saved = record.checkpoints.last().filter(|it| it.epoch == epoch);
    let saved = saved.filter(|_| record.output_rules().restores_any());
    let checkpoint_at = saved.and_then(|it| it.parts.first()).map(|part| part.saved_at);
    let request = record.snapshot_request;
    (request != Revision(0) || checkpoint_at.is_some()).then(|| SnapshotOrder {
        job,
        request,
        checkpoint_at: checkpoint_at.unwrap_or_default(),
    })
}

/// The nodes from which the attempt after this one needs outputs. A batch script writes its standard
/// output on the first node.
fn writers<'a>(job: &Job, record: &JobFiles, attempt: &'a Attempt) -> &'a [NodeId] {
    let rules = record.output_rules();
    if !rules.restores_any() {
        return &[];
    }
    let is_first_only = !rules.restores_outputs && job.spec.has_script();
    attempt.nodes.get(..1).filter(|_| is_first_only).unwrap_or(&attempt.nodes)
}

/// The writers of that attempt whose last outputs have not arrived, with their latest parts.
fn unsent<'a>(
    job: &Job,
    record: &'a JobFiles,
    attempt: &'a Attempt,
) -> impl Iterator<Item = (&'a NodeId, Option<&'a CarriedPart>)> {
    let own = record.carried_parts().filter(|it| it.epoch == attempt.epoch);
    let by_node = BTreeMap::from_iter(own.map(|it| (&it.part.node, it)));
    let latest = writers(job, record, attempt).iter().map(move |it| (it, by_node.get(it).copied()));
    latest.filter(|(_, part)| part.is_none_or(|it| !it.is_last || it.part.is_incomplete))
}

/// The ranks whose last outputs an attempt that starts now does not get.
pub(crate) fn unsent_ranks(job: &Job, record: &JobFiles, attempt: &Attempt) -> Vec<u32> {
    let nodes = BTreeSet::from_iter(unsent(job, record, attempt).map(|(node, _)| node));
    let ranks = (0..).zip(&attempt.nodes).filter(|(_, node)| nodes.contains(node));
    ranks.map(|(rank, _)| rank).collect()
}

/// True if a later attempt has started with the node's last outputs. A node sends them again if its
/// home has dropped or lost them.
pub(crate) fn was_passed_on(job: &Job, record: &JobFiles, part: &Part) -> bool {
    let carried = record.carried.as_ref().filter(|it| it.rules.restores_outputs);
    let Some(carried) = carried.filter(|_| part.epoch < job.epoch) else { return false };
    !carried.unsent.iter().any(|it| it.epoch == part.epoch && it.ranks.contains(&part.rank))
}

/// True if the part only adds a store to outputs that a later attempt has started with.
pub(crate) fn is_repeated(job: &Job, record: &JobFiles, part: &Part) -> bool {
    let Some(folder) = part.folder.as_ref().filter(|_| part.kind == PartKind::Result) else {
        return false;
    };
    part.epoch < job.epoch
        && part.epoch != record.result_epoch
        && record.carried_parts().any(|it| it.part.digest == Some(folder.id.digest))
}

/// True until each node of the job's latest attempt has sent its last outputs, or has given up.
pub fn are_awaited(job: &Job, record: &JobFiles) -> bool {
    let Some(attempt) = job.attempts.last() else { return false };
    let last = record.carried_parts().filter(|it| it.epoch == attempt.epoch && it.is_last);
    last.count() < attempt.nodes.len()
        && unsent(job, record, attempt).any(|(_, part)| part.is_none_or(|it| !it.is_last))
}

/// What the outputs of an attempt that has ended lack.
pub(crate) fn loss_of(job: &Job, record: &JobFiles, attempt: &Attempt) -> Option<String> {
    let epoch = attempt.epoch;
    let has_saved = record.checkpoints.iter().any(|it| it.epoch == epoch);
    if attempt.started_at == Timestamp::ZERO && !has_saved {
        return None;
    }
    let unsent = Vec::from_iter(unsent(job, record, attempt));
    let (_, first) = unsent.first()?;
    let nodes = node_list(unsent.iter().map(|(node, _)| *node));
    let rules = record.output_rules();
    let what =
        if rules.restores_outputs { "outputs" } else { "files for standard output and error" };
    let is_partial = unsent.iter().all(|(_, part)| part.is_some_and(|it| !it.part.is_incomplete));
    let since = if is_partial { " after its last checkpoint" } else { "" };
    let reason = match first.filter(|it| it.part.is_incomplete) {
        Some(CarriedPart { part, .. }) => &part.note,
        None => "the node was lost, or no store took its files in time",
    };
    Some(format!("the {what} lack what attempt {epoch} wrote on {nodes}{since}: {reason}"))
}

/// The first names, and the number of the others.
pub(crate) fn node_list<'a>(mut nodes: impl Iterator<Item = &'a NodeId>) -> String {
    let named = Vec::from_iter(nodes.by_ref().take(NAMED_MAX).map(NodeId::as_str)).join(", ");
    match nodes.count() {
        0 => named,
        further => format!("{named} and {further} more nodes"),
    }
}

/// The jobs whose results this one still inherits, the latest first. Each is older than its heir.
pub(crate) fn ancestors<'a>(
    state: &'a State,
    record: &'a JobFiles,
) -> impl Iterator<Item = RecordedJob<'a>> {
    core::iter::successors(parent(state, record), |(_, record)| parent(state, record))
}

fn parent<'a>(state: &'a State, record: &JobFiles) -> Option<RecordedJob<'a>> {
    let job = record.carried.as_ref()?.inherits?;
    Some((job, state.job_files.get(&job).filter(|record| !record.is_deleted)?))
}

/// True if a store has lost or evicted any of them, or they were deleted with another job's files.
pub(crate) fn lack_folders(state: &State, job: JobId, record: &JobFiles) -> bool {
    let own = record.carried_parts().map(|it| &it.part);
    own.filter(|part| part.digest.is_some()).any(|it| folder_of(state, job, record, it).is_none())
        || lack_inherited(state, record)
}

pub(crate) fn lack_inherited(state: &State, record: &JobFiles) -> bool {
    let oldest = ancestors(state, record).last().map_or(record, |(_, record)| record);
    oldest.carried.as_ref().is_some_and(|carried| carried.inherits.is_some())
        || ancestors(state, record).any(|(job, record)| {
            let mut stored = record.result_parts().filter(|part| part.digest.is_some());
            stored.any(|part| folder_of(state, job, record, part).is_none())
        })
}

/// What the job's next attempt starts with; none if that is nothing.
pub(crate) fn for_next_attempt(
    state: &State,
    job: JobId,
    record: &JobFiles,
) -> Option<EarlierOutputs> {
    let mut outputs = of_own_attempts(state, job, record);
    if record.output_rules().restores_outputs {
        add_inherited(state, record, &mut outputs);
    }
    (!outputs.parts.is_empty()).then_some(outputs)
}

pub(super) fn of_own_attempts(state: &State, job: JobId, record: &JobFiles) -> EarlierOutputs {
    let checkpoint_path = record.carried.as_ref().and_then(|it| it.checkpoint_path.clone());
    let mut outputs =
        EarlierOutputs { parts: Vec::new(), checkpoint_path, attempt_sizes: Vec::new() };
    add_attempts(state, job, record, &mut outputs);
    outputs
}

/// Appends the results of the job's ancestors.
pub(super) fn add_inherited(state: &State, record: &JobFiles, outputs: &mut EarlierOutputs) {
    for (job, record) in ancestors(state, record) {
        add_attempt(state, job, record, &record.results, outputs);
        add_attempts(state, job, record, outputs);
    }
    for (job, record) in ancestors(state, record) {
        let earlier = Vec::from_iter(record.earlier_parts().cloned());
        outputs.parts.extend(node_folders(state, job, record, &earlier));
    }
}

fn add_attempts(state: &State, job: JobId, record: &JobFiles, outputs: &mut EarlierOutputs) {
    let all = record.carried.as_ref().map_or(&[][..], |carried| &carried.parts);
    for attempt in all.chunk_by(|one, other| one.epoch == other.epoch) {
        let parts = Vec::from_iter(attempt.iter().map(|it| it.part.clone()));
        add_attempt(state, job, record, &parts, outputs);
    }
}

fn add_attempt(
    state: &State,
    job: JobId,
    record: &JobFiles,
    parts: &[StoredPart],
    outputs: &mut EarlierOutputs,
) {
    let folders = node_folders(state, job, record, parts);
    outputs.attempt_sizes.extend(u32::try_from(folders.len()).ok().filter(|size| *size > 0));
    outputs.parts.extend(folders);
}
