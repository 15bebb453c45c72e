//! The progress of the copies of a job's large inputs to its nodes.

use alloc::format;
use alloc::string::String;

use federation_state::state::{Job, State};
use specs::id::SiteId;
use specs::job::files::size_text;
use specs::released::reason::TIME;
use specs::unit::Millis;
use specs::wire::client::QueueWhy;

use super::messages::{Reason, list, span};
use crate::leader::Leader;
use crate::leader::placement::prefetches::JobPrefetch;

/// The reason of a job that has found GPUs at a peer, or else at this site.
pub(super) fn wait(
    state: &State,
    leader: &Leader,
    job: &Job,
    peer: Option<&SiteId>,
) -> Option<Reason> {
    let prefetch = leader.prefetches().get(job.id).filter(|it| it.is_waiting)?;
    progress(state, leader, prefetch).filter(|_| prefetch.target.peer.as_ref() == peer)
}

/// The copies for a job that also waits for something else.
pub(super) fn meanwhile(state: &State, leader: &Leader, job: &Job) -> Option<QueueWhy> {
    let prefetch = leader.prefetches().get(job.id).filter(|it| !it.is_waiting)?;
    let Reason { constraint, change } = progress(state, leader, prefetch)?;
    let site = prefetch.target.peer.as_ref().map_or_else(String::new, |it| format!("at {it}, "));
    Some(QueueWhy { constraint: format!("{site}{constraint}"), change })
}

fn progress(state: &State, leader: &Leader, prefetch: &JobPrefetch) -> Option<Reason> {
    let missing = leader.prefetches().missing(state, &prefetch.inputs, &prefetch.target);
    if missing.nodes.is_empty() {
        return None;
    }
    let total = prefetch.inputs.iter().map(|input| input.bytes).fold(0, u64::saturating_add);
    let constraint = format!(
        "its inputs are being copied to {}: {} of {}",
        list(&missing.nodes),
        size_text(total.saturating_sub(missing.most_bytes)),
        size_text(total)
    );
    let change = match missing.remaining {
        Some(remaining) => format!("{TIME}: about {}", span(remaining.max(Millis(1_000)))),
        None => String::from(TIME),
    };
    Some(Reason::new(constraint, change))
}
