//! Finds a small set of leases whose end would make room for a job, on as few nodes as it needs.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use federation_state::apply::effect::Effects;
use federation_state::apply::node;
use federation_state::command::RecordParts;
use federation_state::rules::{fits, host_network};
use federation_state::state::{Lease, Node, State};
use specs::id::{GpuClass, LeaseId, NodeId};
use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{AttemptPhase, AttemptReport, Outcome};

use super::messages::{list, span};
use crate::leader::placement::feasibility::{
    NodeView, feasible_in_class, feasible_nodes, matching_classes,
};

/// For larger gangs the answer would be too long to read.
const NODES_MAX: u32 = 64;
/// How many more nodes are examined than the job needs. Nodes with the fewest leases come first.
const EXTRA_NODES_MAX: usize = 64;

/// A node, and the leases that would have to end on it.
struct NodeToClear<'a> {
    node: &'a NodeId,
    leases: BTreeSet<LeaseId>,
}

/// The leases whose end would make room on `nodes`. Classes in `closed` are used only if no other
/// class would do.
pub(super) fn find(
    state: &State,
    spec: &JobSpec,
    nodes: &[&Node],
    closed: &[GpuClass],
) -> Option<BTreeSet<LeaseId>> {
    if spec.nodes > NODES_MAX {
        return None;
    }
    if spec.is_cpu_only() {
        return find_in_class(state, spec, None, nodes);
    }
    let (closed, open): (Vec<GpuClass>, Vec<GpuClass>) =
        matching_classes(spec, nodes).into_iter().partition(|class| closed.contains(class));
    [open, closed].iter().find_map(|classes| {
        let found =
            classes.iter().filter_map(|class| find_in_class(state, spec, Some(class), nodes));
        found.min_by_key(BTreeSet::len)
    })
}

/// `class` is none for a job without GPUs.
fn feasible<'a>(
    spec: &JobSpec,
    class: Option<&GpuClass>,
    nodes: &[&'a Node],
    view: NodeView<'_>,
) -> Option<Vec<&'a Node>> {
    match class {
        Some(class) => feasible_in_class(spec, class, nodes, view).ok(),
        None => feasible_nodes(spec, nodes, view).ok(),
    }
}

fn find_in_class(
    state: &State,
    spec: &JobSpec,
    class: Option<&GpuClass>,
    nodes: &[&Node],
) -> Option<BTreeSet<LeaseId>> {
    let mut feasible = feasible(spec, class, nodes, NodeView::EmptyAndFit)?;
    feasible.sort_by_cached_key(|node| (state.leases_of(&node.id).count(), &node.id));
    let together = spec.needs.together.as_ref().filter(|it| it.required && spec.nodes > 1);
    let wanted = usize::try_from(spec.nodes).ok()?;
    if together.is_none() {
        feasible.truncate(wanted + EXTRA_NODES_MAX);
    }
    let mut one_node = JobSpec { nodes: 1, ..spec.clone() };
    one_node.needs.0.together = None;
    one_node.launch.0.has_host_network = spec.uses_host_network();
    let mut places: BTreeMap<Option<(&str, &str)>, Vec<NodeToClear<'_>>> = BTreeMap::new();
    for node in feasible {
        let place = together.and_then(|together| fits::place_of(&node.facts, together.level));
        if (together.is_none() || place.is_some())
            && let Some(leases) = find_on_node(state, &one_node, class, node)
        {
            places.entry(place).or_default().push(NodeToClear { node: &node.id, leases });
        }
    }
    places.values_mut().for_each(|nodes| nodes.sort_by_key(|it| (it.leases.len(), it.node)));
    let group = together.map_or(0, |together| together.group_nodes);
    let group = if group == 0 { wanted } else { usize::try_from(group).ok()? };
    let mut chosen = BTreeSet::new();
    let mut left = wanted;
    while left > 0 {
        let size = group.min(left);
        let cheapest = places
            .values_mut()
            .filter(|nodes| nodes.len() >= size)
            .min_by_key(|nodes| nodes[..size].iter().map(|it| it.leases.len()).sum::<usize>())?;
        chosen.extend(cheapest.drain(..size).flat_map(|node| node.leases));
        left -= size;
    }
    Some(chosen)
}

/// The leases that would have to end for a single-node job to fit on `node`.
fn find_on_node(
    state: &State,
    spec: &JobSpec,
    class: Option<&GpuClass>,
    node: &Node,
) -> Option<BTreeSet<LeaseId>> {
    let fits_without = |ended: &BTreeSet<LeaseId>| {
        feasible(spec, class, &[node], NodeView::After(state, ended)).is_some()
    };
    let mut ended = BTreeSet::new();
    if fits_without(&ended) {
        return Some(ended);
    }
    let mut leases: Vec<&Lease> = state.leases_of(&node.id).collect();
    if spec.is_cpu_only() {
        let blockers = host_network::blockers(state, node, spec);
        // The end of another job with GPUs leaves its share to the idle GPUs.
        leases.retain(|lease| {
            lease.spec.is_cpu_only()
                || node.alone == Some(lease.id)
                || blockers.iter().any(|it| it.id == lease.id)
        });
    }
    leases.sort_by_key(|lease| {
        let gpus = lease.part(&node.id).map_or(0, |part| part.gpus.len());
        (Reverse(gpus), lease.id)
    });
    let sufficient = leases.iter().filter(|lease| fits_without(&[lease.id].into()));
    if let Some(first) = sufficient.min_by_key(|lease| latest_end(lease, Timestamp(0))) {
        return Some([first.id].into());
    }
    for lease in &leases {
        ended.insert(lease.id);
        if fits_without(&ended) {
            break;
        }
    }
    if !fits_without(&ended) {
        return None;
    }
    for lease in leases {
        if ended.remove(&lease.id) && !fits_without(&ended) {
            ended.insert(lease.id);
        }
    }
    Some(ended)
}

/// When the time limit ends the lease; `u64::MAX` if it has none.
fn latest_end(lease: &Lease, at: Timestamp) -> u64 {
    if lease.spec.time_limit == Millis::ZERO {
        return u64::MAX;
    }
    let starts = lease.parts.iter().map(|part| part.started_at);
    let started_at = starts.filter(|start| *start != Timestamp(0)).min().unwrap_or(at);
    started_at.0.saturating_add(lease.spec.time_limit.0).saturating_add(lease.spec.grace.0)
}

/// `the end of job_1, job_2 (in 55 s at the latest)`.
pub(super) fn describe(state: &State, leases: &BTreeSet<LeaseId>, at: Timestamp) -> String {
    let leases: Vec<&Lease> = leases.iter().filter_map(|id| state.leases.get(id)).collect();
    let mut names = Vec::new();
    for Lease { job, home, .. } in &leases {
        names.push(if state.is_own(home) { format!("{job}") } else { format!("{job} of {home}") });
    }
    let when = match leases.iter().map(|lease| latest_end(lease, at)).max() {
        None | Some(u64::MAX) => String::new(),
        Some(end) => format!(" (in {} at the latest)", span(Millis(end.saturating_sub(at.0)))),
    };
    format!("the end of {}{when}", list(&names))
}

/// The state after the leases have ended. Granted GPUs stay granted: they are reclaimed later, and
/// only for a job that needs them.
pub(super) fn without(state: &State, leases: &BTreeSet<LeaseId>, at: Timestamp) -> State {
    let mut after = state.clone();
    let effects = &mut Effects::default();
    for lease in leases.iter().filter_map(|id| state.leases.get(id)) {
        for part in lease.parts.iter().filter(|part| part.outcome.is_none()) {
            let report = AttemptReport {
                lease: lease.id,
                phase: AttemptPhase::Ended,
                outcome: Some(Outcome::exited(0, 0)),
                started_at: at,
                ended_at: at,
            };
            let record = RecordParts {
                node: part.node.clone(),
                incarnation: part.incarnation,
                attempts: [report].into(),
                at,
                readings: Vec::new(),
            };
            node::record_parts(&mut after, effects, &record);
        }
    }
    after
}
