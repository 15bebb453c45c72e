//! The reasons for a wait that concern the queue rather than a particular site.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::apply::preemption::{PREEMPTIONS_MAX, still_there};
use federation_state::rules::node_quota::binding_limit;
use federation_state::state::{Job, JobPhase, State};
use specs::job::JobSpec;
use specs::unit::Timestamp;
use specs::wire::client::{JobState, QueueWhy};

use super::messages::{Reason, join, span};
use super::{quota, silent_hosts};
use crate::leader::Leader;
use crate::view::{self, deadline, next_step};

/// Empty for a job that has ended, or runs at its full size. Claims are as of the last plan.
#[must_use]
pub fn queue_why(state: &State, leader: &Leader, at: Timestamp, job: &Job) -> Vec<QueueWhy> {
    let spec = job.spec();
    let JobPhase::Queued(_) = job.phase else {
        let is_stopping = view::client::job_state(state, job) == JobState::Stopping;
        if !is_stopping {
            return Vec::from_iter(view::elastic::why(job, &spec, at));
        }
        let mut found = alloc::vec![stopping(state, job, &spec)];
        found.extend(last_yield(job));
        found.extend(view::claims::why(state, leader, at, job));
        return found;
    };
    if state.is_blocked(job) {
        let mut found = view::dependency::why(state, job, at);
        found.extend(view::claims::why(state, leader, at, job));
        return found;
    }
    let mut found = Vec::new();
    if let Some(stopping) =
        victims_stopping(state, job).or_else(|| super::lending::leaving_guests(state, at, job))
    {
        found.push(stopping);
    } else if let Some(limit) = binding_limit(state, job, &spec) {
        let Reason { constraint, change } = quota::describe(state, &limit, &spec);
        found.push(QueueWhy { constraint, change });
    } else if !leader.prefetches().is_waiting(job.id) {
        found.extend(super::lending::protected_guests(state, at, &spec));
    }
    found.extend(view::elastic::why(job, &spec, at));
    found.extend(super::prefetch::meanwhile(state, leader, job));
    found.extend(view::claims::why(state, leader, at, job));
    let reserved = view::reservation::why(state, at, job);
    found.extend(reserved.into_iter().map(|(constraint, change)| QueueWhy { constraint, change }));
    found.extend(last_yield(job).or_else(|| last_preemption(at, job)));
    found.extend(super::lending::last_recall(job));
    found.extend(next_attempt(at, job));
    found.extend(deadline::why(state, leader, at, job));
    found
}

fn stopping(state: &State, job: &Job, spec: &JobSpec) -> QueueWhy {
    let constraint = match silent_hosts::first(state, job) {
        Some(host) => {
            format!("it is being stopped; {host} is unreachable, and may not know that yet")
        }
        None => format!(
            "its processes have been asked to end, and have {} for that (spec.time.grace)",
            span(spec.grace)
        ),
    };
    QueueWhy { constraint, change: String::new() }
}

/// When and where the next attempt is due.
fn next_attempt(at: Timestamp, job: &Job) -> Option<QueueWhy> {
    let constraint = next_step::next_in_words(job, at);
    (!constraint.is_empty()).then(|| QueueWhy { constraint, change: String::new() })
}

/// The jobs that are being preempted for this job.
fn victims_stopping(state: &State, job: &Job) -> Option<QueueWhy> {
    let victims: Vec<_> = still_there(state, job).collect();
    if victims.is_empty() {
        return None;
    }
    let constraint = format!("preempted for it, and still stopping: {}", join(victims, ", "));
    Some(QueueWhy { constraint, change: String::from("their end") })
}

fn last_yield(job: &Job) -> Option<QueueWhy> {
    if job.attempts.last()?.is_over_budget {
        let constraint =
            "it was stopped because a hard budget was spent, which uses no retry".into();
        return Some(QueueWhy { constraint, change: String::new() });
    }
    Some(QueueWhy { constraint: view::yielding::why(job)?, change: String::new() })
}

/// The job for which this job was preempted.
fn last_preemption(at: Timestamp, job: &Job) -> Option<QueueWhy> {
    let preempted = job.attempts.last()?.preempted.as_ref()?;
    let seconds = at.0.saturating_sub(preempted.at.0) / 1_000;
    let left = PREEMPTIONS_MAX.saturating_sub(job.preemptions);
    let next = match left {
        0 => String::from("its next attempt is protected from preemption for an hour"),
        left => format!("it can be preempted {left} more times before it is protected"),
    };
    let constraint = format!("stopped {seconds} s ago for {}; {next}", preempted.by);
    Some(QueueWhy { constraint, change: String::new() })
}
