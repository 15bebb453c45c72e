//! Recovery times after faults.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::Serialize;

use crate::history::{History, Injected, RunTime};

/// The longest waits during and after one fault, in milliseconds. Absent where nothing waited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Recovery {
    pub fault: String,
    /// The longest wait of a submission for its acknowledgement.
    pub submission: Option<RunTime>,
    /// The longest wait of a job that lost its attempt for the next one.
    pub restart: Option<RunTime>,
}

/// A period for which a job waited.
pub(super) struct Delay<'a> {
    pub(super) job: &'a str,
    pub(super) from: RunTime,
    pub(super) lasts: RunTime,
}

/// The tasks of a gang as one attempt, which runs from the earliest start to the earliest end.
struct GangRun {
    first: RunTime,
    last: RunTime,
    has_ended: bool,
}

/// The time at which each job first ran.
pub(super) fn first_starts(history: &History) -> BTreeMap<&str, RunTime> {
    let mut first: BTreeMap<&str, RunTime> = BTreeMap::new();
    for trace in &history.attempts {
        let known = first.entry(&trace.job).or_insert(RunTime::MAX);
        *known = (*known).min(trace.first());
    }
    first
}

/// The gaps between an interrupted attempt and the job's next one.
pub(super) fn restarts(history: &History) -> Vec<Delay<'_>> {
    let mut attempts: BTreeMap<(&str, u64), GangRun> = BTreeMap::new();
    for trace in &history.attempts {
        let empty = GangRun { first: RunTime::MAX, last: RunTime::MAX, has_ended: true };
        let run = attempts.entry((&trace.job, trace.epoch)).or_insert(empty);
        run.first = run.first.min(trace.first());
        run.last = run.last.min(trace.last());
        run.has_ended &= trace.has_ended;
    }
    let mut gaps = Vec::new();
    for (((job, _), run), ((next_job, _), next)) in attempts.iter().zip(attempts.iter().skip(1)) {
        if job == next_job && !run.has_ended {
            gaps.push(Delay { job, from: run.last, lasts: next.first.saturating_sub(run.last) });
        }
    }
    gaps
}

pub(super) fn recoveries(history: &History) -> Vec<Recovery> {
    let restarts = restarts(history);
    history.faults.iter().map(|fault| recovery(history, &restarts, fault)).collect()
}

fn recovery(history: &History, restarts: &[Delay<'_>], fault: &Injected) -> Recovery {
    let from = fault.from;
    let until = fault.until + history.rules.node_lease;
    let submissions =
        history.submissions.iter().filter(|it| it.acknowledged_at >= from && it.asked_at <= until);
    let restarts = restarts.iter().filter(|gap| (from..=until).contains(&gap.from));
    Recovery {
        fault: fault.fault.clone(),
        submission: submissions.map(|it| it.acknowledged_at.saturating_sub(it.asked_at)).max(),
        restart: restarts.map(|gap| gap.lasts).max(),
    }
}
