//! The reasons in the queue why a job waits, before any site is looked at.

use alloc::string::String;
use alloc::vec::Vec;

use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{JobState, QueueWhy};

use super::messages::span;
use super::silent_hosts;
use crate::apply::preemption::{PREEMPTIONS_MAX, still_there};
use crate::leader::Leader;
use crate::leader::queue::backfill::{Backfill, latest_start};
use crate::rules::quota::{PlannedUse, QuotaExceeded};
use crate::state::{Job, JobPhase, State};
use crate::view::{self, deadline, next_step};

/// Nothing for a job that neither waits nor is being stopped. The leader tells what the last plan saw.
#[must_use]
pub fn queue_why(state: &State, leader: &Leader, at: Timestamp, job: &Job) -> Vec<QueueWhy> {
    let spec = job.spec();
    let JobPhase::Queued(_) = job.phase else {
        let is_stopping = view::client::job_state(state, job) == JobState::Stopping;
        return if is_stopping { [of_stop(state, job, &spec)].into() } else { Vec::new() };
    };
    if state.is_blocked(job) {
        return view::dependency::why(state, job);
    }
    let bound = PlannedUse::default().closed(state, job, &spec).err();
    let bound = bound.map(|bound| of_bound(state, &bound, spec.gpus().0));
    let mut found: Vec<QueueWhy> = of_stops(state, job)
        .or(bound)
        .or_else(|| of_turn(state, leader.backfill(), at, job))
        .into_iter()
        .collect();
    let reserved = view::reservation::why(state, at, job);
    found.extend(reserved.into_iter().map(|(constraint, change)| QueueWhy { constraint, change }));
    found.extend(of_preemption(at, job));
    found.extend(of_tries(at, job));
    found.extend(deadline::why(state, leader, at, job));
    found
}

fn of_stop(state: &State, job: &Job, spec: &JobSpec) -> QueueWhy {
    let constraint = match silent_hosts::first(state, job) {
        Some(who) => {
            alloc::format!("it is to stop; {who} may not know that yet, since it is silent")
        }
        None => alloc::format!(
            "its processes have been asked to end, and have {} for that (spec.time.grace)",
            span(spec.grace)
        ),
    };
    QueueWhy { constraint, change: String::new() }
}

/// When its next try is due, and where.
fn of_tries(at: Timestamp, job: &Job) -> Option<QueueWhy> {
    let constraint = next_step::next_in_words(job, at);
    (!constraint.is_empty()).then(|| QueueWhy { constraint, change: String::new() })
}

/// The jobs that are being stopped for it.
fn of_stops(state: &State, job: &Job) -> Option<QueueWhy> {
    let leaving: Vec<String> = still_there(state, job).map(|id| alloc::format!("{id}")).collect();
    if leaving.is_empty() {
        return None;
    }
    let constraint = alloc::format!("stopped for it, and still there: {}", leaving.join(", "));
    Some(QueueWhy { constraint, change: String::from("their end") })
}

/// The job that it was stopped for.
fn of_preemption(at: Timestamp, job: &Job) -> Option<QueueWhy> {
    let preempted = job.attempts.last()?.preempted.as_ref()?;
    let seconds = at.0.saturating_sub(preempted.at.0) / 1_000;
    let left = PREEMPTIONS_MAX.saturating_sub(job.preemptions);
    let next = match left {
        0 => String::from("next time it runs for an hour at least"),
        left => alloc::format!("may be {left} times more before it is spared for a time"),
    };
    let constraint = alloc::format!("stopped {seconds} s ago for {}; {next}", preempted.by);
    Some(QueueWhy { constraint, change: String::new() })
}

/// Tells which nodes are kept for the job. Jobs in its way are told with its home
/// ([`crate::view::why`]).
fn of_turn(state: &State, backfill: &Backfill, at: Timestamp, job: &Job) -> Option<QueueWhy> {
    backfill.before(job.id)?;
    let kept = backfill.kept().filter(|kept| kept.job == job.id)?;
    let constraint = match kept.nodes.len() {
        1 => String::from("1 node is kept for it until it is free"),
        nodes => alloc::format!("{nodes} nodes are kept for it until all of them are free"),
    };
    // The planner's estimate from earlier jobs can be wrong by any amount, so it is not shown.
    let change = match latest_start(state, kept, at) {
        Some(start) => {
            let left = span(Millis(start.0.saturating_sub(at.0)));
            alloc::format!("time: at most {left}, by the time limits of the jobs there")
        }
        None => String::from("time: nobody knows how long the jobs there will run"),
    };
    Some(QueueWhy { constraint, change })
}

/// The limit that binds, and how it could allow for the job.
pub(crate) fn of_bound(state: &State, bound: &QuotaExceeded, asked: u32) -> QueueWhy {
    let (account, class, max, used) = match bound {
        QuotaExceeded::Account { account, class, max, used, .. } => (account, class, max, used),
        QuotaExceeded::Array { .. } => {
            let change = String::from("the end of one of them");
            return QueueWhy { constraint: alloc::format!("{bound}"), change };
        }
        QuotaExceeded::Closed { account } => {
            let change = alloc::format!(
                "`federation quota set {account} --weight 1`, which sets it up again"
            );
            return QueueWhy { constraint: alloc::format!("{bound}"), change };
        }
    };
    let needed = u64::from(used.0) + u64::from(asked);
    let limits = state.quotas.get(account).into_iter().flat_map(|quota| &quota.limits);
    // A part of the limit that is not repeated is taken away with the old limit.
    let guaranteed = limits.filter(|limit| limit.class == *class).map(|limit| limit.guaranteed.0);
    let guaranteed = guaranteed.filter(|gpus| *gpus > 0).max();
    let of = class.as_ref().map(|class| alloc::format!(" --class {class}")).unwrap_or_default();
    let kept = guaranteed.map(|gpus| alloc::format!(" --guaranteed {gpus}")).unwrap_or_default();
    let set = alloc::format!("`federation quota set {account}{of} --max {needed}{kept}`");
    let gpus = |count: u64| alloc::format!("{count} {}", if count == 1 { "GPU" } else { "GPUs" });
    let change = match (u64::from(asked) <= u64::from(max.0), max.0) {
        (true, _) => {
            let over = needed.saturating_sub(u64::from(max.0));
            alloc::format!("{set}, or {} less in use by {account}", gpus(over))
        }
        (false, 0) => set,
        (false, max) => alloc::format!("{set}, or a job of at most {}", gpus(max.into())),
    };
    QueueWhy { constraint: alloc::format!("{bound}; the job asks {asked}"), change }
}
