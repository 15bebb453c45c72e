//! The results of a job are those of the attempt whose end counts. Late files of other attempts
//! never replace them. The home refuses no result of that attempt, or of a stopped one before it.

use federation_core::{Attempt, Job, JobFiles, JobPhase, State};
use specs::fault::{Fault, FaultCode};
use specs::id::Epoch;
use specs::version::ClusterVersion;
use specs::wire::agent::Ending;
use specs::wire::parts::{Part, PartKind};
use specs::wire::store::WriteRequest;

use super::attempt_of;
use crate::invariant::BrokenProperties;
use crate::world::World;
use crate::world::coverage::Mark;

const OF_LAST_ATTEMPT: &str = "files: results are those of the attempt whose end counts";
const NOT_REFUSED: &str = "files: the results of the attempt whose end counts are accepted";
const NOT_DROPPED: &str = "files: the outputs of an attempt that was stopped with notice are kept";
const LEAVES_HOLDER: &str = "files: the result of an attempt that has ended leaves its holder";

pub(crate) fn note_refusal(world: &mut World, state: &State, write: &WriteRequest, fault: &Fault) {
    let Some(part) = &write.part else { return };
    if fault.code == FaultCode::Busy {
        return check_wait(world, state, part);
    }
    world.note(|_| format!("refused: {fault}: {part:?}"));
    let Some(job) = state.jobs.get(&part.job) else { return };
    world.coverage.add(Mark::LatePartsRefused, u64::from(part.epoch < job.epoch));
    if state.version >= ClusterVersion::REPAIRS
        && part.kept_names.is_some()
        && !job.has_ended()
        && job.kept.is_none()
        && attempt_of(job, part.epoch).is_some_and(was_stopped)
    {
        world.violate(NOT_DROPPED, format!("{fault}: {part:?}"));
    }
    if part.kind == PartKind::Result && !is_given_up_by_host(state, job, part) {
        let truth = world.files.oracle.attempts.entry((part.job, part.epoch)).or_default();
        truth.refusal = Some(format!("{fault}: {part:?}"));
    }
}

fn was_stopped(attempt: &Attempt) -> bool {
    attempt.started_at.0 > 0
        && attempt.outcome.as_ref().is_some_and(|it| it.ending == Ending::Stopped)
}

/// A result waits at its holder only while its attempt is open.
fn check_wait(world: &mut World, state: &State, part: &Part) {
    let attempt = state.jobs.get(&part.job).and_then(|job| attempt_of(job, part.epoch));
    let has_ended = attempt.is_some_and(|attempt| attempt.outcome.is_some());
    if part.kind == PartKind::Result && has_ended && state.version >= ClusterVersion::STORES {
        world.violate(LEAVES_HOLDER, format!("{part:?}"));
    }
}

/// A host that has reported a gang as lost may report its true end later. A home below
/// [`ClusterVersion::STORES`] cannot record the results of its stopped nodes meanwhile.
fn is_given_up_by_host(state: &State, job: &Job, part: &Part) -> bool {
    let attempt = attempt_of(job, part.epoch);
    let outcome = attempt.and_then(|attempt| attempt.outcome.as_ref());
    let host = attempt.and_then(|attempt| state.peers.get(&attempt.host));
    state.version < ClusterVersion::STORES
        && !part.has_exited
        && host.is_some_and(|host| host.suspicion.is_none())
        && outcome.is_some_and(|it| matches!(it.ending, Ending::Lost | Ending::Fenced))
}

pub(super) fn check_stored(world: &World, job: &Job, record: &JobFiles) -> BrokenProperties {
    if record.results.is_empty() && record.result_epoch == Epoch(0) {
        return Vec::new();
    }
    let oracle = &world.files.oracle;
    let digests = record.results.iter().filter_map(|part| part.digest);
    let mut epochs: Vec<Epoch> = digests.map(|digest| oracle.origins[&digest].epoch).collect();
    epochs.dedup();
    let candidates = attempts_with_the_end(job);
    if epochs.len() > 1 || epochs.iter().any(|epoch| !candidates.contains(epoch)) {
        let detail = format!("{} has results of {epochs:?}, not of {candidates:?}", job.id);
        return vec![(OF_LAST_ATTEMPT, detail)];
    }
    let [epoch] = candidates[..] else { return Vec::new() };
    let refusal = oracle.attempts.get(&(job.id, epoch)).and_then(|truth| truth.refusal.clone());
    Vec::from_iter(refusal.map(|refusal| (NOT_REFUSED, refusal)))
}

/// The attempts that ended by themselves with the job's outcome. If the job has another outcome, its
/// last attempt.
fn attempts_with_the_end(job: &Job) -> Vec<Epoch> {
    let outcome = match &job.phase {
        JobPhase::Ended(ended) => Some(&ended.outcome),
        JobPhase::Queued(_) | JobPhase::Leased(_) | JobPhase::Loaned(_) => job.kept.as_deref(),
    };
    let Some(outcome) = outcome else { return Vec::new() };
    let alike = job.attempts.iter().filter(|attempt| attempt.outcome.as_ref() == Some(outcome));
    let epochs = alike.map(|attempt| attempt.epoch);
    epochs.filter(|epoch| outcome.is_own() || *epoch == job.epoch).collect()
}
