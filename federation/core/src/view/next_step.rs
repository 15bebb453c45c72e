//! Notices of a job's next step: an upcoming eviction, or a retry.

use alloc::string::String;
use alloc::vec::Vec;

use federation_state::apply::eviction::is_in_the_way;
use federation_state::rules;
use federation_state::state::{Job, Lease, State};
use specs::id::NodeId;
use specs::unit::{Millis, Timestamp};

use super::why::messages::span;

/// An evicting reservation is announced this long before it begins.
const NOTICE_PERIOD: Millis = Millis(86_400_000);

/// When and why a local job will be evicted; none if no eviction is scheduled.
pub(crate) fn notice(state: &State, lease: &Lease, at: Timestamp) -> Option<String> {
    if at == Timestamp(0) {
        return None;
    }
    let evictions = lease.parts.iter().filter_map(|part| eviction(state, lease, &part.node, at));
    let Eviction { when, why, node } = evictions.min()?;
    let left = span(Millis(when.0.saturating_sub(at.0)));
    let then = if lease.spec.retries == 0 && lease.spec.elastic.is_none() {
        "then ends, because it allows no retry"
    } else {
        "then restarts elsewhere without using a retry"
    };
    Some(alloc::format!("will be stopped in {left}, because {node} {why}; it {then}"))
}

/// A scheduled eviction from one node. The earliest sorts first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Eviction<'a> {
    when: Timestamp,
    why: &'static str,
    node: &'a NodeId,
}

fn eviction<'a>(
    state: &State,
    lease: &Lease,
    id: &'a NodeId,
    at: Timestamp,
) -> Option<Eviction<'a>> {
    let node = state.nodes.get(id)?;
    let drain = node.drained.as_ref().filter(|note| node.draining && note.evicts_at.0 > 0);
    let drain = drain.map(|note| Eviction { when: note.evicts_at, why: "is drained", node: id });
    let reservations = rules::reservation::of_node(state, id)
        .filter(|(_, it)| it.start > at && it.start.0 - at.0 < NOTICE_PERIOD.0)
        .filter(|(_, it)| is_in_the_way(state, lease, it, it.start))
        .map(|(_, it)| Eviction { when: it.start, why: "will be reserved for others", node: id });
    drain.into_iter().chain(reservations).min()
}

/// The conditions of a queued job's retry; empty before its first attempt, and if it is not queued.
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
