//! Notices of a job's next step: a stop that is near, or another try.

use alloc::string::String;
use alloc::vec::Vec;

use specs::id::NodeId;
use specs::unit::{Millis, Timestamp};

use super::why::messages::span;
use crate::apply::eviction::is_in_the_way;
use crate::rules;
use crate::state::{Job, Lease, Reservation, State};

/// So long before a reservation that stops them, jobs are told.
const TOLD_BEFORE: Millis = Millis(86_400_000);

/// When a job that runs here will have to leave its node, and why; nothing if it need not.
pub(crate) fn notice(state: &State, lease: &Lease, at: Timestamp) -> Option<String> {
    if at == Timestamp(0) {
        return None;
    }
    let of_node = |id: &NodeId| {
        let node = state.nodes.get(id)?;
        let drained = node.drained.as_ref().filter(|note| node.draining && note.evicts_at.0 > 0);
        let drained = drained.map(|note| (note.evicts_at, "is drained"));
        let begins = |it: &Reservation| it.start > at && it.start.0 - at.0 < TOLD_BEFORE.0;
        let reserved = rules::reservation::of_node(state, id).filter(|(_, it)| begins(it));
        let reserved = reserved.filter(|(_, it)| is_in_the_way(state, lease, it, it.start));
        let reserved = reserved.map(|(_, it)| (it.start, "is reserved for others then"));
        let (when, why) = drained.into_iter().chain(reserved).min()?;
        Some((when, why, id.clone()))
    };
    let (when, why, node) = lease.parts.iter().filter_map(|part| of_node(&part.node)).min()?;
    let left = span(Millis(when.0.saturating_sub(at.0)));
    let then = if lease.spec.retries == 0 {
        "ends, since it allows no retry"
    } else {
        "starts elsewhere, and loses no retry"
    };
    Some(alloc::format!("is stopped in {left}, for {node} {why}; it {then}"))
}

/// The conditions of a waiting job's next try; empty before the first and for one that does not
/// wait.
pub(crate) fn next_in_words(job: &Job, at: Timestamp) -> String {
    let Some(tries) = job.tries.as_ref().filter(|_| job.is_queued()) else { return String::new() };
    let when = match job.rests(at).0.div_ceil(1_000) {
        0 => String::from("it is tried again as soon as there is room"),
        seconds => alloc::format!("it is tried again in {seconds} s"),
    };
    let avoided: Vec<&str> = tries.avoided.iter().map(NodeId::as_str).collect();
    let elsewhere = match avoided.as_slice() {
        [] => String::new(),
        nodes => alloc::format!(", on another node than {} if there is one", nodes.join(", ")),
    };
    let sites = tries.refusers.iter().map(|it| (&it.site, job.avoids(&it.site, at)));
    let sites = sites.filter(|(_, span)| *span > Millis::ZERO);
    let not_there: String = sites
        .map(|(site, span)| alloc::format!(", not at {site} for {} s", span.0.div_ceil(1_000)))
        .collect();
    let left = job.spec().retries.saturating_sub(job.losses);
    alloc::format!("{when}{elsewhere}{not_there}; {left} retries are left")
}
