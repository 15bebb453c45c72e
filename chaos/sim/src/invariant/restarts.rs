//! A restart stops only the attempt that it names, and costs no retry. Source:
//! `specs/manual/use/stopping.md`.

use federation_core::{Command, Job, State, job_state};
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Outcome};

use super::BrokenProperties;

const RULE: &str = "a restart stops one attempt and costs no retry";

pub(crate) fn on_commit(command: &Command, before: &State, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    if before.version < ClusterVersion::REPAIRS {
        return found;
    }
    for job in before.jobs.values().filter(|job| !job.has_ended() && !job.is_queued()) {
        let Some(next) = after.jobs.get(&job.id) else { continue };
        if let Command::RestartJob(it) = command
            && (it.job != job.id || it.epoch != job.epoch)
            && job_state(before, job) != job_state(after, next)
        {
            found.push((RULE, format!("epoch {} of {} is stopped", job.epoch, job.id)));
        }
        if is_charged(job, next) {
            found.push((RULE, format!("{} has lost a retry", job.id)));
        }
    }
    found
}

fn is_charged(job: &Job, next: &Job) -> bool {
    let attempt = next.attempts.last().filter(|attempt| attempt.is_restarted);
    let Some(outcome) = attempt.and_then(|attempt| attempt.outcome.as_ref()) else { return false };
    if outcome.is_own() && outcome.cause() != Some(Cause::Restarted) {
        return false;
    }
    let may_end = job.cancel
        || job.kept.is_some()
        || has_late_result(job, next)
        || job.spec().reservation.is_some();
    next.losses > job.losses || (next.has_ended() && !may_end)
}

/// One report of a host can bring the result of an earlier attempt, and the end of the current one.
fn has_late_result(job: &Job, next: &Job) -> bool {
    let mut earlier =
        job.attempts.iter().zip(&next.attempts).filter(|(it, _)| it.epoch < job.epoch);
    earlier.any(|(before, after)| {
        before.outcome != after.outcome && after.outcome.as_ref().is_some_and(Outcome::is_own)
    })
}
