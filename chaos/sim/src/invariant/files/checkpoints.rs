//! Every attempt starts from the last complete checkpoint that its home had recorded at its
//! placement. After a stop with notice that is the one saved then, unless its holders were silent
//! for a loan term, or a node was suspected while it had it.
//! A home records checkpoints only of the latest attempt.

use std::collections::BTreeSet;

use federation_core::{Command, Job, State};
use gpu_agent_core::KnownAttempt;
use specs::id::Epoch;
use specs::job::files::{CheckpointSpec, Digest};
use specs::site::CLOCK_DRIFT_PERMILLE_MAX;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{Ending, Launch};
use specs::wire::parts::{Part, PartKind, PendingFiles};

use super::{AttemptTruth, attempt_of};
use crate::invariant::BrokenProperties;
use crate::machine::clock::Time;
use crate::world::coverage::Mark;
use crate::world::elastic::SizeOracle;
use crate::world::{CtlRef, World};

const LATEST: &str = "files: only the latest attempt's checkpoints are recorded";
const LAST_COMPLETE: &str = "files: an attempt starts from the last complete checkpoint";
const SAVED_AT_STOP: &str = "files: after a stop, a job starts from the checkpoint saved then";
const NOT_PLANNED: &str = "files: no plan places a job that waits for its checkpoint";

/// The log would drop such an assignment, and the leader would propose it again at once.
pub(crate) fn on_poll(state: &State, commands: &[Command]) -> BrokenProperties {
    let plans = commands.iter().filter_map(|it| {
        if let Command::CommitPlan(plan) = it { Some(&plan.assignments) } else { None }
    });
    let waiting = plans.flatten().filter(|it| state.file_waits.contains(&it.job));
    waiting.map(|it| (NOT_PLANNED, format!("{it:?}"))).collect()
}

/// The home has accepted a part.
pub(super) fn on_record(world: &mut World, before: &State, part: &Part) -> BrokenProperties {
    let Some(folder) = part.folder.as_ref().filter(|_| part.kind == PartKind::Checkpoint) else {
        return Vec::new();
    };
    world.mark(Mark::CheckpointsRecorded);
    let oracle = &mut world.files.oracle;
    let origin = oracle.origins[&folder.id.digest];
    let shards = oracle.recorded.entry(part.job).or_default().entry(origin).or_default();
    shards.insert(part.rank, folder.id.digest);
    if before.jobs.get(&part.job).is_some_and(|job| job.epoch == part.epoch) {
        return Vec::new();
    }
    vec![(LATEST, format!("{part:?}"))]
}

pub(super) fn on_requeue(world: &mut World, job: &Job) {
    let truth = world.files.oracle.attempts.entry((job.id, job.epoch)).or_default();
    truth.reported_at = Some(world.now);
}

/// A leader receives a report of pending files.
pub(crate) fn on_report(world: &mut World, at: CtlRef, pending: &[PendingFiles]) {
    if !world.is_true_leader(at) {
        return;
    }
    if !pending.is_empty() {
        world.note(|world| format!("{} hears of {pending:?}", world.sites[at.site].name));
    }
    for it in pending.iter().filter(|it| it.home == world.sites[at.site].name) {
        if let Some(truth) = world.files.oracle.attempts.get_mut(&(it.job, it.epoch)) {
            note_silence(truth, world.now, world.knobs.terms.loan_term);
        }
    }
}

/// Nothing waits for long for the files of a node that its site takes for dead.
pub(super) fn note_dead_nodes(world: &mut World, site: usize, state: &State) {
    let dead = world.files.nodes.keys().filter(|at| {
        at.site == site
            && state.nodes.get(&world.node(**at).id).is_none_or(|it| it.suspicion.is_some())
    });
    let held: Vec<PendingFiles> = dead.flat_map(|at| world.pending_files(*at)).collect();
    for it in held.iter().filter(|it| !it.lacks_checkpoint || state.version >= ClusterVersion::V35)
    {
        world.files.oracle.attempts.entry((it.job, it.epoch)).or_default().was_silent = true;
    }
}

pub(super) fn note_silence(truth: &mut AttemptTruth, now: Time, loan_term: Millis) {
    let Some(reported_at) = &mut truth.reported_at else { return };
    let by_fastest_clock = now.since(*reported_at).0 * (1_000 + CLOCK_DRIFT_PERMILLE_MAX) / 1_000;
    truth.was_silent |= by_fastest_clock + 1 >= loan_term.0;
    *reported_at = now;
}

pub(super) fn on_placement(world: &mut World, state: &State, job: &Job) -> BrokenProperties {
    let Some(spec) = job.spec.files().and_then(|files| files.checkpoint) else { return Vec::new() };
    let sizes = &world.oracle.sizes;
    let previous = Epoch(job.epoch.0 - 1);
    let parts = part_count(sizes, job, &spec, previous);
    let oracle = &mut world.files.oracle;
    let recorded = oracle.recorded.get(&job.id).into_iter().flatten();
    let last = recorded
        .rev()
        .find(|(origin, shards)| shards.len() == part_count(sizes, job, &spec, origin.epoch));
    let last: Vec<Digest> =
        last.into_iter().flat_map(|(_, shards)| shards.values().copied()).collect();
    oracle.attempts.entry((job.id, job.epoch)).or_default().starts_from.clone_from(&last);
    let is_resized = !last.is_empty() && last.len() != part_count(sizes, job, &spec, job.epoch);
    world.coverage.add(Mark::ResumedAtAnotherSize, u64::from(is_resized));
    let outcome = attempt_of(job, previous).and_then(|attempt| attempt.outcome.as_ref());
    let truth = oracle.attempts.entry((job.id, previous)).or_default();
    note_silence(truth, world.now, state.terms().loan_term);
    if truth.final_parts.len() < parts || outcome.is_none_or(|it| it.ending != Ending::Stopped) {
        return Vec::new();
    }
    if truth.final_parts == BTreeSet::from_iter(last) {
        world.mark(Mark::ResumedFromStop);
        world.coverage.add(Mark::ResumedFromShards, u64::from(parts > 1));
        return Vec::new();
    }
    if truth.was_silent {
        return Vec::new();
    }
    vec![(SAVED_AT_STOP, format!("{} epoch {} after {outcome:?}", job.id, job.epoch))]
}

/// The number of parts in a checkpoint of that attempt.
fn part_count(sizes: &SizeOracle, job: &Job, spec: &CheckpointSpec, epoch: Epoch) -> usize {
    if spec.is_sharded {
        sizes.nodes(job.id, epoch).unwrap_or(job.spec.nodes()) as usize
    } else {
        1
    }
}

pub(crate) fn on_launch(world: &World, known: &KnownAttempt, launch: &Launch) -> BrokenProperties {
    let truth = world.files.oracle.attempts.get(&(known.job, known.epoch));
    let expected = truth.map_or(&[][..], |truth| &truth.starts_from);
    let named = launch
        .files
        .as_ref()
        .map(|files| Vec::from_iter(files.checkpoint.iter().map(|folder| folder.id.digest)));
    if named.as_deref() == Some(expected) {
        return Vec::new();
    }
    vec![(LAST_COMPLETE, format!("{known:?} starts from {named:?}, not {expected:?}"))]
}
