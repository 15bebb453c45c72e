//! Only a job that declares `spec.resume` is displaced or called back, and only after it has run
//! long enough. It is displaced only by a job of its account and priority with less service, and
//! called back only if it resumes at any site. It loses no retry, and it is not stopped again after
//! a stop without a checkpoint. Source: `specs/decisions/queueing.md`.

use federation_core::{Attempt, Command, Job, JobPhase, State, YieldReason};
use specs::job::JobSpec;
use specs::unit::Timestamp;
use specs::wire::agent::Cause;

use super::BrokenProperties;
use crate::workload::accounts;
use crate::world::World;
use crate::world::coverage::Mark;

const ALLOWED: &str = "yielding: only a job that can resume, and not too often";
const DISPLACED: &str = "yielding: only for a job of its group with less service";
const FREE: &str = "yielding: costs no retry and no preemption";

pub(super) fn are_in_one_group(one: &JobSpec, other: &JobSpec) -> bool {
    one.priority == other.priority && accounts::of(one) == accounts::of(other)
}

pub(super) fn on_commit(
    world: &mut World,
    command: &Command,
    before: &State,
    after: &State,
) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    if !world.knobs.has_resumable_jobs {
        return found;
    }
    for job in before.jobs.values() {
        let Some(next) = after.jobs.get(&job.id) else { continue };
        let Some(attempt) = job.attempts.last() else { continue };
        let Some(ended) = next.attempts.iter().find(|it| it.epoch == job.epoch) else { continue };
        if attempt.yielded.is_some() {
            found.extend(check_retry(job, next, ended));
            continue;
        }
        if let Command::PreemptJobs(it) = command
            && let Some(by) = before.jobs.get(&it.job)
            && attempt.preempted != ended.preempted
            && are_in_one_group(&by.spec(), &job.spec())
            && (ended.yielded.is_some() || !super::preemption::is_repair(before, by))
        {
            world.coverage.mark(Mark::JobsDisplaced);
            found.extend(check_allowed(job, attempt, it.at));
            found.extend(check_displacement(job, next, by, it.at));
        } else if let Command::CallBackJobs(it) = command
            && !is_loan_stopping(job)
            && is_loan_stopping(next)
        {
            let is_deferred = ended.yielded == Some(YieldReason::Deferred);
            world.coverage.mark(if is_deferred { Mark::JobsDeferred } else { Mark::JobsReturning });
            found.extend(check_allowed(job, attempt, it.at));
            let is_named = it
                .returning
                .iter()
                .chain(&it.deferred)
                .any(|key| (key.job, key.epoch) == (job.id, job.epoch));
            if !is_named || !job.spec().resume.is_some_and(|resume| resume.at_any_site) {
                found.push((ALLOWED, format!("{} is called back", job.id)));
            }
        } else if ended.yielded.is_some() {
            found.push((ALLOWED, format!("{} yields without a cause", job.id)));
        }
    }
    found
}

fn is_loan_stopping(job: &Job) -> bool {
    matches!(&job.phase, JobPhase::Loaned(loan) if loan.stop.is_some())
}

fn check_allowed(job: &Job, attempt: &Attempt, at: Timestamp) -> Option<(&'static str, String)> {
    let spec = job.spec();
    let earlier = job.attempts.iter().filter(|it| it.yielded.is_some());
    let mut saved = earlier.clone().filter_map(|it| it.outcome.as_ref()).map(|it| it.saved_at);
    let ran = run_time(job, at);
    let why = match spec.resume {
        None => "it cannot resume",
        Some(_) if spec.deadline.is_some() => "it has a deadline",
        Some(_) if attempt.started_at == Timestamp(0) => "it has not started",
        Some(resume) if ran < resume.min_run.0 * (earlier.count() as u64 + 1) => "it is too early",
        Some(_) if saved.any(|at| at == Timestamp(0)) => "it lost work the last time",
        Some(_) => return None,
    };
    Some((ALLOWED, format!("{} yields, but {why}", job.id)))
}

/// No job of a run waits long enough to count as starved.
fn check_displacement(job: &Job, next: &Job, by: &Job, at: Timestamp) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let ran = run_time(job, at);
    let service = gpu_seconds(job) + u64::from(job.spec().gpus().0) * ran / 1_000;
    if service <= gpu_seconds(by) {
        found.push((DISPLACED, format!("{} is displaced by {}", job.id, by.id)));
    }
    if next.preemptions != job.preemptions {
        found.push((FREE, format!("{} counts as preempted", job.id)));
    }
    found
}

/// Milliseconds since the job was last placed, by the clocks of its leaders.
fn run_time(job: &Job, at: Timestamp) -> u64 {
    job.service.as_ref().map_or(0, |service| at.0.saturating_sub(service.placed_at.0))
}

fn gpu_seconds(job: &Job) -> u64 {
    job.service.as_ref().map_or(0, |service| service.gpu_seconds)
}

/// A task that failed or reached its time limit before it received the stop counts against the job.
fn check_retry(job: &Job, next: &Job, ended: &Attempt) -> Option<(&'static str, String)> {
    let outcome = ended.outcome.as_ref()?;
    let has_failed = outcome.is_own() && outcome.cause() != Some(Cause::Evicted);
    let has_ended = next.has_ended() && !job.has_ended() && !next.cancel && job.kept.is_none();
    let is_charged = next.losses > job.losses
        || (has_ended && !job.is_queued() && job.spec().reservation.is_none());
    (is_charged && !has_failed).then(|| (FREE, format!("{} has lost a try", job.id)))
}
