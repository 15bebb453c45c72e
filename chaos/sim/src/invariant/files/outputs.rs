//! S10: an attempt starts with what the earlier ones wrote to the outputs, and the results have all
//! of it, unless the job has a gap. A stop with notice causes no gap, unless its holders were silent.
//! Source: `specs/decisions/files.md`.

use std::collections::BTreeSet;

use federation_core::{Job, JobPhase, State, job_view, results_at};
use specs::id::Epoch;
use specs::unit::Timestamp;
use specs::wire::agent::{Ending, Launch};
use specs::wire::client::GapKind;
use specs::wire::parts::{NodeFolder, Part, StartFiles};

use super::attempt_of;
use crate::invariant::BrokenProperties;
use crate::invariant::file_history::{FileOracle, OutputWrite};
use crate::world::World;
use crate::world::coverage::Mark;

const KEPT_OR_NAMED: &str = "S10: what a job wrote to its outputs is kept, or it has a gap";
const KEPT_AT_STOP: &str = "S10: after a stop, a job starts with the outputs of that moment";
const NOT_MERGED: &str = "S10: without a gap, no earlier attempt brings back a deleted file";

/// A node has written to the outputs, and packs them. The part also has the node's share of the
/// restored ones.
pub(crate) fn on_part(oracle: &mut FileOracle, launch: &Launch, part: &Part, step: u64) {
    let Some(folder) = &part.folder else { return };
    let restored = launch.files.iter().flat_map(|files| &files.outputs).flat_map(|it| &it.parts);
    let mut writes = writes_in(oracle, restored);
    writes.retain(|write| write.rank % launch.spec.nodes == part.rank);
    let written = &mut oracle.attempts.entry((part.job, part.epoch)).or_default().writes;
    written.insert(OutputWrite { epoch: part.epoch, rank: part.rank, step });
    writes.extend(written.iter().filter(|write| write.rank == part.rank));
    oracle.writes.insert(folder.id.digest, writes);
}

/// Call this after [`super::checkpoints::on_placement`].
pub(super) fn on_placement(world: &mut World, state: &State, job: &Job) -> BrokenProperties {
    let files = start_files(state, job).filter(|files| files.output_rules.restores_outputs);
    let Some(files) = files else { return Vec::new() };
    let previous = Epoch(job.epoch.0 - 1);
    let restored = files.outputs.iter().flat_map(|outputs| &outputs.parts);
    let missing = missing_writes(&world.files.oracle, job, previous, restored);
    world.coverage.add(Mark::OutputsRestored, u64::from(files.outputs.is_some()));
    world.coverage.add(Mark::OutputsLost, u64::from(!missing.is_empty()));
    let outcome = attempt_of(job, previous).and_then(|attempt| attempt.outcome.as_ref());
    let truth = world.files.oracle.attempts.get(&(job.id, previous));
    let was_stopped = outcome.is_some_and(|it| it.ending == Ending::Stopped)
        && truth.is_some_and(|it| {
            it.closed_nodes == job.attempt_size(previous).unwrap_or(0) && !it.was_silent
        });
    if let Some(write) = missing.iter().find(|write| was_stopped && write.epoch == previous) {
        return vec![(KEPT_AT_STOP, format!("{} lacks {write:?} after {outcome:?}", job.id))];
    }
    check_gap(state, job, &missing)
}

/// Call this for a job that has ended.
pub(super) fn check_results(world: &World, state: &State, job: &Job) -> BrokenProperties {
    let record = state.job_files.get(&job.id).filter(|it| it.output_rules().restores_outputs);
    let Some(record) = record.filter(|_| !state.file_waits.contains(&job.id)) else {
        return Vec::new();
    };
    let last = if record.result_epoch == Epoch(0) { job.epoch } else { record.result_epoch };
    let results = results_at(state, job.id, "");
    if record.earlier.is_some() && job_view(state, job, None).gaps.is_empty() {
        return vec![(NOT_MERGED, format!("{} has {:?}", job.id, record.earlier))];
    }
    check_gap(state, job, &missing_writes(&world.files.oracle, job, last, results.all_parts()))
}

fn check_gap(state: &State, job: &Job, missing: &[OutputWrite]) -> BrokenProperties {
    if missing.is_empty()
        || job_view(state, job, None).gaps.iter().any(|it| it.is(GapKind::LostFiles))
    {
        return Vec::new();
    }
    vec![(KEPT_OR_NAMED, format!("{} lacks {missing:?}", job.id))]
}

/// An attempt of which its home knows nothing has left no checkpoint either, so the job repeats it.
fn missing_writes<'a>(
    oracle: &FileOracle,
    job: &Job,
    last: Epoch,
    parts: impl Iterator<Item = &'a NodeFolder>,
) -> Vec<OutputWrite> {
    let stored = writes_in(oracle, parts);
    let known =
        job.attempts.iter().filter(|it| it.epoch <= last && it.started_at != Timestamp::ZERO);
    let truths = known.filter_map(|attempt| oracle.attempts.get(&(job.id, attempt.epoch)));
    truths.flat_map(|truth| truth.writes.difference(&stored)).copied().collect()
}

fn writes_in<'a>(
    oracle: &FileOracle,
    parts: impl Iterator<Item = &'a NodeFolder>,
) -> BTreeSet<OutputWrite> {
    parts.filter_map(|part| oracle.writes.get(&part.folder.id.digest)).flatten().copied().collect()
}

fn start_files<'a>(state: &'a State, job: &'a Job) -> Option<&'a StartFiles> {
    match &job.phase {
        JobPhase::Leased(leased) => state.leases.get(&leased.lease)?.files.as_deref(),
        JobPhase::Loaned(loan) => loan.files.as_deref(),
        JobPhase::Queued(_) | JobPhase::Ended(_) => None,
    }
}
