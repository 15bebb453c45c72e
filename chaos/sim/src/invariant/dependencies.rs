//! A job enters the queue exactly when its conditions hold, and ends exactly when one can no longer
//! hold. The rule is evaluated here from the ends of all named jobs, without the records that
//! `apply` keeps. Source: `specs/decisions/queueing.md`.

use federation_core::{Job, JobPhase, State};
use specs::id::JobId;
use specs::job::dependency::{Condition, Dependency};
use specs::wire::agent::Cause;

use super::{BrokenProperties, write_backs};
use crate::world::World;

const RULE: &str = "a job starts when its conditions hold";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Holds,
    Undecided,
    Fails,
}

pub(crate) fn on_commit(world: &World, site: usize, after: &State) -> BrokenProperties {
    if !world.knobs.has_workflows && !world.knobs.has_files {
        return BrokenProperties::new();
    }
    let open = world.oracle.open.range((site, JobId(0))..=(site, JobId(u128::MAX)));
    let jobs = open.filter_map(|(_, id)| after.jobs.get(id));
    let mut found = BrokenProperties::new();
    for job in jobs.filter(|job| job.spec.has_dependencies()) {
        let spec = job.whole_spec();
        let verdicts = spec.after.all.iter().map(|dependency| judge(world, site, dependency));
        let verdict = verdicts.max().unwrap_or(Verdict::Holds);
        if !job.has_ended() && !after.blocked.contains(&job.order) {
            found.extend(write_backs::check(world, site, after, job));
        }
        let verdict = with_files(world, site, after, job, verdict);
        if !agrees(after, job, verdict) {
            found.push((
                RULE,
                format!("{} is {:?}; its conditions: {verdict:?}", job.id, job.phase),
            ));
        }
    }
    found
}

/// A job whose conditions hold may still wait for a write-back or its collection, or end with one.
fn with_files(world: &World, site: usize, state: &State, job: &Job, verdict: Verdict) -> Verdict {
    let spec = job.whole_spec();
    let named = spec.after.all.iter().flat_map(|dependency| world.named_jobs(site, dependency));
    let mut scripts = named.filter_map(|id| world.sites[site].log.job(&id));
    if !spec.writes_back() && !scripts.any(|script| script.spec().writes_back()) {
        return verdict;
    }
    let mut awaited = state.awaited.keys().filter(|key| key.admission == job.order);
    match &job.phase {
        JobPhase::Ended(ended) if ended.outcome.cause() == Some(Cause::Dependency) => {
            Verdict::Fails
        }
        JobPhase::Queued(_) if awaited.any(|key| state.folder_syncs.contains(&key.job)) => {
            verdict.max(Verdict::Undecided)
        }
        JobPhase::Queued(_) | JobPhase::Leased(_) | JobPhase::Loaned(_) | JobPhase::Ended(_) => {
            verdict
        }
    }
}

fn agrees(state: &State, job: &Job, verdict: Verdict) -> bool {
    if let JobPhase::Ended(ended) = &job.phase {
        if ended.outcome.cause() == Some(Cause::Dependency) {
            return verdict == Verdict::Fails;
        }
        return verdict == Verdict::Holds || job.attempts.is_empty();
    }
    match verdict {
        Verdict::Holds => {
            !state.is_blocked(job)
                || state.file_waits.contains(&job.id)
                || state.secret_waits.contains(&job.id)
        }
        Verdict::Undecided => state.is_blocked(job),
        Verdict::Fails => false,
    }
}

fn judge(world: &World, site: usize, dependency: &Dependency) -> Verdict {
    let ids = world.named_jobs(site, dependency);
    let jobs: Vec<&Job> = ids.iter().filter_map(|id| world.sites[site].log.job(id)).collect();
    let has_failure = jobs.iter().any(|job| job.has_ended() && !job.has_succeeded());
    if dependency.condition == Condition::Ok && has_failure {
        return Verdict::Fails;
    }
    if !jobs.iter().all(|job| job.has_ended()) {
        return Verdict::Undecided;
    }
    if dependency.condition == Condition::Failed && !has_failure {
        return Verdict::Fails;
    }
    Verdict::Holds
}
