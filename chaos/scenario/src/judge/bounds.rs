//! The bounds that a scenario sets itself.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use super::recovery::{Delay, first_starts, restarts};
use super::{Breach, Checked, breach, check};
use crate::history::{History, RunTime};

pub(super) const SUBMISSION: &str = "submissions are acknowledged in time";
pub(super) const RESTART: &str = "a job that lost its attempt runs again in time";
pub(super) const UNDISTURBED: &str = "no fault costs a job its attempt";
pub(super) const START: &str = "jobs start in time";

pub(super) fn all(history: &History) -> Vec<Checked> {
    [submissions(history), restart(history), undisturbed(history), starts(history)]
        .into_iter()
        .flatten()
        .chain(restarts_of_loads(history))
        .collect()
}

fn bound(what: &'static str, within: RunTime, waits: &[Delay<'_>]) -> Checked {
    let longest = waits.iter().map(|wait| wait.lasts).max().unwrap_or_default();
    let late = waits.iter().filter(|wait| wait.lasts > within);
    let broken = late.map(|Delay { job, from, lasts }| {
        breach(job, *from, format!("{job} waited for {lasts} ms, {within} are allowed"))
    });
    check(
        "bound",
        what,
        format!("{} jobs, the longest wait was {longest} ms", waits.len()),
        broken.collect(),
    )
}

fn submissions(history: &History) -> Option<Checked> {
    let within = history.rules.submission_within?;
    let waits: Vec<_> = history
        .submissions
        .iter()
        .map(|it| Delay {
            job: &it.job,
            from: it.asked_at,
            lasts: it.acknowledged_at.saturating_sub(it.asked_at),
        })
        .collect();
    Some(bound(SUBMISSION, within, &waits))
}

fn restart(history: &History) -> Option<Checked> {
    let within = history.rules.restart_within?;
    Some(bound(RESTART, within, &restarts(history)))
}

/// One check for each value of `restartsWithin`.
fn restarts_of_loads(history: &History) -> impl Iterator<Item = Checked> {
    let limits = restart_limits(history).into_iter();
    limits.map(|within| bound(RESTART, within, &restarts_under(history, within)))
}

/// True if a `restartsWithin` had no restart to judge.
pub(super) fn lacks_restart(history: &History) -> bool {
    restart_limits(history).into_iter().any(|within| restarts_under(history, within).is_empty())
}

fn restart_limits(history: &History) -> BTreeSet<RunTime> {
    history.submissions.iter().filter_map(|it| it.restarts_within).collect()
}

fn restarts_under(history: &History, within: RunTime) -> Vec<Delay<'_>> {
    let limited = history.submissions.iter().filter(|it| it.restarts_within == Some(within));
    let jobs: BTreeSet<&str> = limited.map(|it| it.job.as_str()).collect();
    restarts(history).into_iter().filter(|delay| jobs.contains(delay.job)).collect()
}

fn undisturbed(history: &History) -> Option<Checked> {
    if !history.rules.undisturbed {
        return None;
    }
    let mut last: BTreeMap<&str, (u64, RunTime)> = BTreeMap::new();
    for trace in &history.attempts {
        let known = last.entry(&trace.job).or_default();
        *known = (*known).max((trace.epoch, trace.first()));
    }
    let again = last.iter().filter(|(_, (epoch, _))| *epoch > 1);
    let broken: Vec<Breach> = again
        .map(|(job, (epoch, at))| {
            breach(job, *at, format!("{job} was stopped, and runs in epoch {epoch}"))
        })
        .collect();
    Some(check("L4", UNDISTURBED, format!("{} jobs", last.len()), broken))
}

fn starts(history: &History) -> Option<Checked> {
    let first = first_starts(history);
    let within = history.submissions.iter().filter_map(|it| it.starts_within).max()?;
    let urgent = history.submissions.iter().filter(|it| it.starts_within.is_some());
    let waits: Vec<_> = urgent
        .map(|it| {
            let from = it.acknowledged_at;
            let started = first.get(it.job.as_str());
            let lasts = started.map_or(RunTime::MAX, |at| at.saturating_sub(from));
            Delay { job: &it.job, from, lasts }
        })
        .collect();
    Some(bound(START, within, &waits))
}
