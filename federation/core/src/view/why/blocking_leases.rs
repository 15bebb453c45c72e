//! Finds leases whose end would make room for a job: few of them, on as few nodes as the job needs.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use specs::id::{GpuClass, LeaseId, NodeId};
use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{AttemptPhase, AttemptReport, Outcome};

use super::messages::{list, span};
use crate::apply::effect::Effects;
use crate::apply::{node, peering};
use crate::command::RecordParts;
use crate::leader::placement::feasibility::{self, NodeView};
use crate::rules::fits;
use crate::state::{Lease, Node, State};

/// For larger gangs nobody could follow the answer.
const NODES_MAX: u32 = 64;
/// Nodes that are looked at beyond those that the job needs: those with the fewest leases.
const FURTHER_MAX: usize = 64;

/// A node, and the leases that would have to end there.
type Offer<'a> = (usize, &'a NodeId, BTreeSet<LeaseId>);

/// The leases whose end would make room on the nodes; those on classes that quota closes to the job only
/// if others would not do.
pub(crate) fn find(
    state: &State,
    spec: &JobSpec,
    nodes: &[&Node],
    closed: &[GpuClass],
) -> Option<BTreeSet<LeaseId>> {
    if spec.nodes > NODES_MAX {
        return None;
    }
    let (closed, open): (Vec<GpuClass>, Vec<GpuClass>) =
        feasibility::classes(spec, nodes).into_iter().partition(|class| closed.contains(class));
    let best = |classes: &[GpuClass]| {
        let found = classes.iter().filter_map(|class| of_class(state, spec, class, nodes));
        found.min_by_key(BTreeSet::len)
    };
    best(&open).or_else(|| best(&closed))
}

fn of_class(
    state: &State,
    spec: &JobSpec,
    class: &GpuClass,
    nodes: &[&Node],
) -> Option<BTreeSet<LeaseId>> {
    let able = feasibility::of_class(spec, class, nodes, NodeView::Sound).ok()?;
    let counted = able.into_iter().map(|node| (state.leases_of(&node.id).count(), node));
    let mut able: Vec<(usize, &Node)> = counted.collect();
    able.sort_by_key(|(leases, node)| (*leases, &node.id));
    let together = spec.needs.together.as_ref().filter(|it| it.required && spec.nodes > 1);
    let nodes = usize::try_from(spec.nodes).ok()?;
    if together.is_none() {
        able.truncate(nodes + FURTHER_MAX);
    }
    let mut one = spec.clone();
    (one.nodes, one.needs.0.together) = (1, None);
    let mut places: BTreeMap<Option<(&str, &str)>, Vec<Offer<'_>>> = BTreeMap::new();
    for (_, node) in able {
        let place = together.map(|it| fits::place_of(&node.facts, it.level));
        if let (Some(gone), false) = (on_node(state, &one, class, node), place == Some(None)) {
            places.entry(place.flatten()).or_default().push((gone.len(), &node.id, gone));
        }
    }
    places.values_mut().for_each(|offers| offers.sort());
    let group = together.map_or(0, |it| it.group_nodes);
    let group = if group == 0 { nodes } else { usize::try_from(group).ok()? };
    let mut chosen = BTreeSet::new();
    let mut left = nodes;
    while left > 0 {
        let size = group.min(left);
        let able = places.values_mut().filter(|offers| offers.len() >= size);
        let cost = |offers: &Vec<Offer<'_>>| offers[..size].iter().map(|it| it.0).sum::<usize>();
        let best = able.min_by_key(|offers| cost(offers))?;
        chosen.extend(best.drain(..size).flat_map(|(_, _, gone)| gone));
        left -= size;
    }
    Some(chosen)
}

/// The leases that would have to end for a part of the job to have room on the node.
fn on_node(
    state: &State,
    one: &JobSpec,
    class: &GpuClass,
    node: &Node,
) -> Option<BTreeSet<LeaseId>> {
    let fits = |gone: &BTreeSet<LeaseId>| {
        feasibility::of_class(one, class, &[node], NodeView::After(state, gone)).is_ok()
    };
    let mut gone = BTreeSet::new();
    if fits(&gone) {
        return Some(gone);
    }
    let mut users: Vec<&Lease> = state.leases_of(&node.id).collect();
    users.sort_by_key(|lease| {
        let gpus = lease.part(&node.id).map_or(0, |part| part.gpus.len());
        (Reverse(gpus), lease.id)
    });
    let enough = users.iter().filter(|lease| fits(&[lease.id].into()));
    if let Some(one) = enough.min_by_key(|lease| latest(lease, Timestamp(0))) {
        return Some([one.id].into());
    }
    for lease in &users {
        gone.insert(lease.id);
        if fits(&gone) {
            break;
        }
    }
    if !fits(&gone) {
        return None;
    }
    for lease in users {
        if gone.remove(&lease.id) && !fits(&gone) {
            gone.insert(lease.id);
        }
    }
    Some(gone)
}

/// When its time limit ends the lease, if it has one.
fn latest(lease: &Lease, at: Timestamp) -> u64 {
    if lease.spec.time_limit == Millis::ZERO {
        return u64::MAX;
    }
    let starts = lease.parts.iter().map(|part| part.started_at);
    let started_at = starts.filter(|it| *it != Timestamp(0)).min().unwrap_or(at);
    started_at.0.saturating_add(lease.spec.time_limit.0).saturating_add(lease.spec.grace.0)
}

/// `the end of job_1, job_2 (in 55 s at the latest)`.
pub(crate) fn in_words(state: &State, leases: &BTreeSet<LeaseId>, at: Timestamp) -> String {
    let leases: Vec<&Lease> = leases.iter().filter_map(|id| state.leases.get(id)).collect();
    let name = |lease: &&Lease| {
        if state.is_own(&lease.home) {
            alloc::format!("{}", lease.job)
        } else {
            alloc::format!("{} of {}", lease.job, lease.home)
        }
    };
    let names: Vec<String> = leases.iter().map(name).collect();
    let when = match leases.iter().map(|lease| latest(lease, at)).max() {
        None | Some(u64::MAX) => String::new(),
        Some(end) => {
            alloc::format!(" (in {} at the latest)", span(Millis(end.saturating_sub(at.0))))
        }
    };
    alloc::format!("the end of {}{when}", list(&names))
}

/// The state once the leases have ended. GPUs that are granted and idle come back only for a job that needs
/// them, and later: see [`idle_back`].
pub(crate) fn ended(state: &State, leases: &BTreeSet<LeaseId>, at: Timestamp) -> State {
    let mut after = state.clone();
    let fx = &mut Effects::default();
    for lease in leases.iter().filter_map(|id| state.leases.get(id)) {
        for part in lease.parts.iter().filter(|part| part.outcome.is_none()) {
            let report = AttemptReport {
                lease: lease.id,
                phase: AttemptPhase::Ended,
                outcome: Some(Outcome::exited(0, 0)),
                started_at: at,
                ended_at: at,
            };
            let node = part.node.clone();
            let incarnation = part.incarnation;
            let attempts = [report].into();
            node::record_parts(&mut after, fx, &RecordParts { node, incarnation, attempts, at });
        }
    }
    after
}

/// The state once what was granted and is idle is back.
pub(crate) fn idle_back(state: &State) -> State {
    if state.version >= peering::reclaim::SINCE {
        peering::reclaim::without_idle(state)
    } else {
        state.clone()
    }
}
