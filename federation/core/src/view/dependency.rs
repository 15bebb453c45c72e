//! Describes the dependencies, the hold and the start time that a blocked job waits for.

use alloc::string::String;
use alloc::vec::Vec;

use federation_state::state::dependencies::{Awaited, AwaitedKey};
use federation_state::state::{Job, State};
use specs::unit::{Millis, Timestamp};
use specs::wire::client::QueueWhy;

use super::why::messages::span;

/// Maximum number of awaited jobs that `job why` lists.
const LISTED_MAX: usize = 10;

/// The reason in listings. Its cost does not depend on the number of dependencies.
pub(crate) fn reason(state: &State, job: &Job) -> Option<String> {
    let mut awaited = state.awaited_by(job.order);
    let (first, _) = awaited.next()?;
    let others = if awaited.next().is_some() { " and others" } else { "" };
    let name = state.jobs.get(&first.job).map(|it| alloc::format!(" ({})", it.spec().name()));
    Some(alloc::format!("waits for the end of {}{}{others}", first.job, name.unwrap_or_default()))
}

/// One line for each awaited job, and one for a hold or a start time.
pub(crate) fn why(state: &State, job: &Job, at: Timestamp) -> Vec<QueueWhy> {
    let listed = state.awaited_by(job.order).take(LISTED_MAX);
    let mut lines: Vec<QueueWhy> =
        listed.filter_map(|(key, awaited)| line(state, key, awaited)).collect();
    let more = state.awaited_by(job.order).skip(LISTED_MAX).count();
    if more > 0 {
        let constraint = alloc::format!("it waits for {more} more jobs");
        lines.push(QueueWhy { constraint, change: String::new() });
    }
    lines.extend(start_wait(job, at));
    lines
}

/// Describes a hold or a start time.
fn start_wait(job: &Job, at: Timestamp) -> Option<QueueWhy> {
    let wait = job.start_wait.as_ref()?;
    if wait.is_held {
        let change = alloc::format!("`scontrol release {}`", job.script_number()?);
        return Some(QueueWhy { constraint: "it is held".into(), change });
    }
    let left = span(Millis(wait.until.0.saturating_sub(at.0)));
    let change = alloc::format!("a wait of {left}");
    Some(QueueWhy { constraint: "its start time has not come".into(), change })
}

fn line(state: &State, key: &AwaitedKey, awaited: &Awaited) -> Option<QueueWhy> {
    let other = state.jobs.get(&key.job)?;
    let phase = if other.is_queued() { "is queued" } else { "is running" };
    let constraint = alloc::format!(
        "it starts after {} ({}, condition `{}`), which {phase}",
        other.id,
        other.spec().name(),
        awaited.condition
    );
    Some(QueueWhy { constraint, change: alloc::format!("the end of {}", other.id) })
}
