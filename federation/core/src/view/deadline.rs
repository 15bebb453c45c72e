//! Explains whether a job can still meet its deadline. A late job is not stopped, because that
//! would help no one.

use alloc::string::String;

use federation_state::state::{Job, State};
use specs::unit::{Millis, Timestamp};
use specs::wire::client::QueueWhy;

use super::why::messages::span;
use crate::leader::Leader;
use crate::leader::placement::sites::run_of;
use crate::leader::queue::backfill::latest_start;
use crate::leader::queue::claims::ClaimKind;

/// The advice that follows from a waiting job's deadline; nothing without one.
pub(crate) fn why(state: &State, leader: &Leader, at: Timestamp, job: &Job) -> Option<QueueWhy> {
    let due = job.due()?;
    if at > due {
        let passed = between(due, at);
        return Some(QueueWhy {
            constraint: alloc::format!(
                "its deadline passed {passed} ago; it still runs when it can"
            ),
            change: String::new(),
        });
    }
    let run = run_of(state, job, &job.spec());
    let latest = Timestamp(due.0.saturating_sub(run.0));
    let takes = span(run);
    let left = between(at, due);
    if at > latest {
        let late = between(latest, at);
        return Some(QueueWhy {
            constraint: alloc::format!(
                "cannot be expected to end by its deadline in {left}: it takes {takes}"
            ),
            change: alloc::format!("a deadline {late} later, or a shorter spec.time.limit"),
        });
    }
    let kept = leader.claim_list().get(job.id, ClaimKind::Backfill);
    if let Some(starts_at) =
        kept.and_then(|it| latest_start(state, it, at)).filter(|it| *it > latest)
    {
        let starts = between(at, starts_at);
        let late = between(latest, starts_at);
        return Some(QueueWhy {
            constraint: alloc::format!(
                "may have to wait {starts}, too long for its deadline in {left}"
            ),
            change: alloc::format!("a start {late} sooner"),
        });
    }
    let within = between(at, latest);
    Some(QueueWhy {
        constraint: alloc::format!(
            "has to start within {within} for its deadline in {left}: it takes {takes}"
        ),
        change: String::new(),
    })
}

/// The time from `start` to `end` in words; zero if `end` is earlier.
pub(super) fn between(start: Timestamp, end: Timestamp) -> String {
    span(Millis(end.0.saturating_sub(start.0)))
}
