//! Checks on the outcomes of jobs, and on the state of the sites at the end of a run.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use super::{Checked, breach, check};
use crate::history::{History, JobEnd, RunTime, Submission, is_over};

pub(super) const ALL_END: &str = "every acknowledged job comes to its own end";
pub(super) const TRUE: &str = "an end that is told is one that happened";
pub(super) const KEPT: &str = "a result that was reached is kept";
pub(super) const CANCEL: &str = "a cancelled job stops within its lease";
pub(super) const ONCE: &str = "a request takes effect once, however often it is sent";
pub(super) const TAKES: &str = "sites take jobs again";
pub(super) const CRASH: &str = "programs run until they are stopped";
pub(super) const STOPPED: &str = "nothing ends the run early";
pub(super) const NODES: &str = "every node is back";

/// Allows for signal delivery and busy processors.
const CANCEL_MARGIN_MILLIS: RunTime = 3_000;
const READY: &str = "ready";

/// None unless the run was ended early.
pub(super) fn goes_to_its_end(history: &History) -> Option<Checked> {
    let why = history.stopped.as_ref()?;
    Some(check("bound", STOPPED, why.clone(), Vec::from([breach("", 0, why.clone())])))
}

fn ends(history: &History) -> BTreeMap<&str, &JobEnd> {
    history.ends.iter().map(|end| (end.job.as_str(), end)).collect()
}

/// The jobs of a run never fail by themselves, so any other end than success is due to a fault.
pub(super) fn all_jobs_end(history: &History) -> Checked {
    let ends = ends(history);
    let broken = history.submissions.iter().filter(|it| !it.may_be_lost).filter_map(|it| {
        let why = match ends.get(it.job.as_str()) {
            None => "was acknowledged, and no site tells of it".into(),
            Some(end) if !is_over(&end.state) => format!("is still {}", end.state),
            Some(end) if end.exit_code == Some(0) || it.cancelled_at.is_some() => return None,
            Some(end) => format!("is said to be {}, and nothing was wrong with it", end.state),
        };
        Some(breach(&it.job, it.acknowledged_at, format!("{} {why}", it.job)))
    });
    check("S2, L1", ALL_END, format!("{} jobs", history.submissions.len()), broken.collect())
}

pub(super) fn ends_are_true(history: &History) -> Checked {
    let finished: Vec<_> = history.ends.iter().filter(|end| end.exit_code == Some(0)).collect();
    // An attempt that completed during a cut counts, even if a later attempt has started since.
    let untrue = finished.iter().filter(|end| {
        !history
            .attempts
            .iter()
            .any(|it| it.job == end.job && it.epoch <= end.epoch && it.has_ended)
    });
    let broken =
        untrue.map(|end| breach(&end.job, 0, format!("{} did not end, and is said to", end.job)));
    check("S2", TRUE, format!("{} jobs that ended with 0", finished.len()), broken.collect())
}

/// True if the job was acknowledged and not cancelled, and no fault is expected to destroy it.
fn must_survive(history: &History, job: &str) -> bool {
    let mut submissions = history.submissions.iter();
    submissions.any(|it| it.job == job && it.cancelled_at.is_none() && !it.may_be_lost)
}

pub(super) fn results_are_kept(history: &History) -> Checked {
    let ends = ends(history);
    // A gang has ended when all its tasks have.
    let mut attempts: BTreeMap<(&str, u64), (bool, RunTime)> = BTreeMap::new();
    for trace in &history.attempts {
        let known = attempts.entry((&trace.job, trace.epoch)).or_insert((true, 0));
        *known = (known.0 && trace.has_ended, known.1.max(trace.last()));
    }
    attempts.retain(|(job, _), (has_ended, _)| *has_ended && must_survive(history, job));
    let mut broken: Vec<_> = attempts
        .iter()
        .filter(|((job, _), _)| {
            ends.get(job).is_none_or(|end| is_over(&end.state) && end.exit_code != Some(0))
        })
        .map(|((job, epoch), (_, at))| {
            breach(
                job,
                *at,
                format!("{job} (epoch {epoch}) ended with 0, and its home does not know"),
            )
        })
        .collect();
    broken.dedup_by(|one, other| one.job == other.job);
    check("S3", KEPT, format!("{} attempts that ended with 0", attempts.len()), broken)
}

pub(super) fn cancels_take_effect(history: &History) -> Option<Checked> {
    let rules = &history.rules;
    let cancelled: Vec<(&Submission, RunTime)> =
        history.submissions.iter().filter_map(|it| Some((it, it.cancelled_at?))).collect();
    let mut broken = Vec::new();
    for (submission, at) in &cancelled {
        for trace in history.attempts.iter().filter(|it| it.job == submission.job) {
            let is_away = trace.site != submission.site;
            let lease =
                if is_away { rules.loan + rules.node_lease } else { rules.node_lease * 3 / 2 };
            if trace.last() > at + lease + CANCEL_MARGIN_MILLIS {
                let what = format!(
                    "{} was cancelled at {at} ms, and ran until {}",
                    trace.job,
                    trace.last()
                );
                broken.push(breach(&trace.job, trace.last(), what));
            }
        }
    }
    (!cancelled.is_empty())
        .then(|| check("L3", CANCEL, format!("{} jobs", cancelled.len()), broken))
}

pub(super) fn nodes_are_back(history: &History) -> Option<Checked> {
    let lost: Vec<_> = history.nodes.iter().filter(|it| it.state != READY).collect();
    let broken =
        lost.iter().map(|it| breach("", 0, format!("{} of {} is {}", it.node, it.site, it.state)));
    let seen = format!("{} of {} nodes", history.nodes.len() - lost.len(), history.nodes.len());
    (!history.nodes.is_empty()).then(|| check("L1", NODES, seen, broken.collect()))
}

pub(super) fn requests_count_once(history: &History) -> Checked {
    let broken = history
        .strays
        .iter()
        .map(|job| breach(job, 0, format!("{job} came of a repeated request")));
    check("S2", ONCE, format!("{} requests", history.submissions.len()), broken.collect())
}

pub(super) fn sites_take_jobs_again(history: &History) -> Checked {
    let broken = history.refusals.iter().map(|why| breach("", 0, why.clone()));
    let seen = format!("{} submissions", history.submissions.len() + history.refusals.len());
    check("L1", TAKES, seen, broken.collect())
}

pub(super) fn programs_run_on(history: &History) -> Checked {
    let wrong = history.crashes.iter().filter(|it| !it.has_reason);
    let broken = wrong.map(|it| {
        let what = format!("{} ended by itself at {} ms: {}", it.machine, it.at, it.said);
        breach("", it.at, what)
    });
    let seen = format!("{} ended for a reason", history.crashes.len() - broken.clone().count());
    check("L1", CRASH, seen, broken.collect())
}
