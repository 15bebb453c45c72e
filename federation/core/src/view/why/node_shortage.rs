//! Why the home site lacks the resources for a job: no node is suitable, the suitable nodes are out
//! of service, or other jobs occupy them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::apply::peering::reclaim;
use federation_state::rules::fits;
use federation_state::rules::health::Availability;
use federation_state::state::{Node, State};
use specs::id::{GpuClass, Incarnation, NodeId, SiteId};
use specs::job::JobSpec;
use specs::unit::Timestamp;

use super::home_site::Hint;
use super::messages::{self, Reason};
use super::{blocking_leases, cpu_shortage};
use crate::leader::placement::feasibility::{
    NodeView, UnmetRule, feasible_in_class, feasible_nodes, matching_classes, registered_nodes,
};

/// The maximum number of out-of-service nodes that a message names.
const NAMED_MAX: usize = 8;

/// Explains the shortage. The hint prefers nodes that are not `avoided` and classes that are not
/// `closed`.
pub(super) fn why(
    state: &State,
    at: Timestamp,
    spec: &JobSpec,
    avoided: &[NodeId],
    closed: &[GpuClass],
) -> Hint {
    let all = registered_nodes(state);
    let suitable = match feasible_nodes(spec, &all, NodeView::Empty) {
        Ok(nodes) => nodes,
        Err(rule) => return Hint::last(never(state, spec, &rule)),
    };
    let Ok(in_service) = feasible_in_service(state, spec) else {
        return too_few_in_service(state, spec, &all, &suitable);
    };
    // A job returns to nodes that lack its working directory only if no others could hold it.
    let others: Vec<&Node> =
        in_service.iter().copied().filter(|node| !avoided.contains(&node.id)).collect();
    let nodes = feasible_nodes(spec, &others, NodeView::EmptyAndFit).unwrap_or(in_service);
    let unusable = degraded(suitable.iter().copied().filter(|node| !node.is_usable()));
    if spec.is_cpu_only() {
        let mut hint = cpu_shortage::why(state, at, spec, &nodes);
        hint.reason.constraint += &describe_unusable(&unusable);
        add_remedy(state, spec, &unusable, &mut hint.reason.change);
        return hint;
    }
    let Some(rule) = shortage(state, spec, &nodes) else { return waits_for_reclaim(state) };
    let mut constraint = messages::not_met_now(&rule, spec);
    constraint += &describe_use(state, spec, &nodes, matches!(rule, UnmetRule::Gpus { .. }));
    if nodes.iter().any(|node| has_fraction_of_others(state, spec, node)) {
        constraint += "; a GPU is shared only with jobs of the same account";
    }
    constraint += &describe_unusable(&unusable);
    let Some(leases) = blocking_leases::find(state, spec, &nodes, closed) else {
        return Hint::last(Reason::new(constraint, "more room"));
    };
    let mut change = blocking_leases::describe(state, &leases, at);
    add_remedy(state, spec, &unusable, &mut change);
    Hint::new(Reason::new(constraint, change), blocking_leases::without(state, &leases, at))
}

/// Describes the rule that the site's nodes would not meet even if they were empty. Silent nodes
/// count as they last reported.
pub(super) fn never(state: &State, spec: &JobSpec, rule: &UnmetRule) -> Reason {
    let Reason { mut constraint, change } = messages::never_met(rule, spec);
    if !spec.excluded_nodes.is_empty() {
        constraint += " (without the nodes that it excludes)";
    }
    let mut silent = registered_nodes(state);
    silent.retain(|node| node.suspicion.is_some());
    match silent.as_slice() {
        [] => {}
        [one] => constraint += &format!(" ({} is silent; its last report is used)", one.id),
        several => {
            let nodes = messages::nodes(u32::try_from(several.len()).unwrap_or(u32::MAX));
            constraint += &format!(" ({nodes} are silent; their last reports are used)");
        }
    }
    let unregistered = state
        .nodes
        .values()
        .filter(|it| it.incarnation == Incarnation(0) && !it.is_temporary())
        .count();
    if unregistered > 0 {
        constraint += &format!("; {unregistered} more have not reported their resources yet");
    }
    Reason { constraint, change }
}

/// Why no job starts on a node, regardless of its GPUs. Empty if the node is usable.
pub(crate) fn out_of_service(node: &Node) -> String {
    let Some(cause) = DegradedBy::of(node).filter(|_| !node.is_usable()) else {
        return String::new();
    };
    match node.why_unsound().filter(|_| !node.draining) {
        Some(why) => format!("its node is {}: {why}", cause.as_str()),
        None => format!("its node is {}", cause.as_str()),
    }
}

/// The usable nodes that could hold the job if they were empty.
fn feasible_in_service<'a>(state: &'a State, spec: &JobSpec) -> Result<Vec<&'a Node>, UnmetRule> {
    let mut usable = registered_nodes(state);
    usable.retain(|node| node.is_usable());
    feasible_nodes(spec, &usable, NodeView::EmptyAndFit)
}

/// The job would fit if idle granted GPUs counted as free.
fn waits_for_reclaim(state: &State) -> Hint {
    if state.grants.is_empty() {
        return Hint::last(Reason::new("no node can take the job now", ""));
    }
    let after =
        if state.version >= reclaim::SINCE { reclaim::without_idle(state) } else { state.clone() };
    Hint::new(
        Reason::new("its GPUs are granted and idle, and are being taken back for it", ""),
        after,
    )
}

/// The rule that too few of the nodes meet now, in the class that comes closest to fitting.
fn shortage(state: &State, spec: &JobSpec, nodes: &[&Node]) -> Option<UnmetRule> {
    let no_leases = BTreeSet::new();
    let view = NodeView::After(state, &no_leases);
    let mut closest = UnmetRule::Class { nodes: 0 };
    for class in matching_classes(spec, nodes) {
        let Ok(feasible) = feasible_in_class(spec, &class, nodes, NodeView::EmptyAndFit) else {
            continue;
        };
        let with_gpus = feasible
            .iter()
            .filter(|node| view.count_gpus(spec, node, &class) >= spec.gpus_per_node.0);
        let with_gpus = u32::try_from(with_gpus.count()).unwrap_or(u32::MAX);
        let rule = if with_gpus < spec.nodes {
            UnmetRule::Gpus { nodes: with_gpus, most: 0, is_mixed: false }
        } else {
            feasible_in_class(spec, &class, &feasible, view).err()?
        };
        closest = closest.max(rule);
    }
    Some(closest)
}

/// Adds the return of a node to service, if that would also let the job start.
fn add_remedy(state: &State, spec: &JobSpec, unusable: &[DegradedNode<'_>], change: &mut String) {
    if let Some(node) = unusable.iter().take(NAMED_MAX).find(|it| would_fit(state, spec, it.node)) {
        let separator = if change.is_empty() { "" } else { ", or " };
        *change += &format!("{separator}{}", node.remedy());
    }
}

/// True if the job would fit on this node alone once it is back in service.
fn would_fit(state: &State, spec: &JobSpec, node: &Node) -> bool {
    let mut restored = node.clone();
    restore(&mut restored);
    if spec.is_cpu_only() {
        return feasible_nodes(spec, &[&restored], NodeView::After(state, &BTreeSet::new()))
            .is_ok();
    }
    feasible_nodes(spec, &[&restored], NodeView::EmptyAndFit).is_ok()
        && shortage(state, spec, &[&restored]).is_none()
}

/// True if the job's fraction is free on a GPU that another account uses.
fn has_fraction_of_others(state: &State, spec: &JobSpec, node: &Node) -> bool {
    let milli = spec.needs.gpu_milli;
    let mut with_room = node.gpus.iter().filter(|gpu| milli > 0 && gpu.milli_left() >= milli);
    with_room.any(|gpu| !fits::may_share(state, spec, node, gpu))
}

fn describe_unusable(nodes: &[DegradedNode<'_>]) -> String {
    let mut text = String::new();
    for DegradedNode { cause, node } in nodes.iter().take(NAMED_MAX) {
        text += &format!("; {} is {}", node.id, cause.as_str());
    }
    if nodes.len() > NAMED_MAX {
        text += &format!("; {} more are out of use", nodes.len() - NAMED_MAX);
    }
    text
}

/// Counts the GPUs of the nodes by their use.
fn describe_use(state: &State, spec: &JobSpec, nodes: &[&Node], with_free: bool) -> String {
    let mut total = 0u32;
    let mut free = 0u32;
    let mut guests: BTreeMap<&SiteId, u32> = BTreeMap::new();
    let mut idle: BTreeMap<&SiteId, u32> = BTreeMap::new();
    let classes = matching_classes(spec, nodes);
    for node in nodes {
        for gpu in node.gpus.iter().filter(|gpu| gpu.is_fit() && classes.contains(&gpu.info.class))
        {
            total += 1;
            free += u32::from(gpu.is_free() && node.alone.is_none());
            if let Some(grant) = gpu.grant.and_then(|id| state.grants.get(&id)) {
                let by_home = if gpu.is_leased() { &mut guests } else { &mut idle };
                *by_home.entry(&grant.home).or_default() += 1;
            }
        }
    }
    let mut text = String::new();
    if with_free {
        let are = if free == 1 { "is" } else { "are" };
        text +=
            &format!("; {free} of {} that match the job {are} free", messages::gpus(total, spec));
    }
    for (home, gpus) in guests {
        text += &match gpus {
            1 => format!("; a guest of {home} uses 1"),
            _ => format!("; guests of {home} use {gpus}"),
        };
    }
    for (home, gpus) in idle {
        text += &format!("; {gpus} granted to {home} and idle");
    }
    text
}

/// Enough nodes are suitable for the job, but too few of them are in service.
fn too_few_in_service(state: &State, spec: &JobSpec, all: &[&Node], suitable: &[&Node]) -> Hint {
    let mut degraded = degraded(suitable.iter().copied());
    degraded.retain(|it| !spec.is_cpu_only() || !it.node.is_usable());
    let mut counts: BTreeMap<DegradedBy, usize> = BTreeMap::new();
    for node in &degraded {
        *counts.entry(node.cause).or_default() += 1;
    }
    let which = if suitable.len() == all.len() { "its nodes" } else { "its suitable nodes" };
    let mut parts = Vec::new();
    for cause in DegradedBy::ALL {
        if let Some(&count) = counts.get(&cause) {
            let are = if count == 1 { "is" } else { "are" };
            parts.push(format!("{count} {are} {}", cause.as_str()));
        }
    }
    let constraint = match counts.iter().find(|(_, count)| **count == suitable.len()) {
        Some((cause, _)) => format!("all of {which} are {}", cause.as_str()),
        None => format!("of {} of {which}, {}", suitable.len(), parts.join(", ")),
    };
    let Some(needed) = nodes_to_restore(state, spec, degraded) else {
        return Hint::last(Reason::new(constraint, "more of them in service"));
    };
    let remedies: Vec<String> = needed.iter().map(DegradedNode::remedy).collect();
    Hint::new(Reason::new(constraint, remedies.join(" and ")), with_restored(state, &needed))
}

/// A minimal set of nodes that have to return to service. None if too many would have to.
fn nodes_to_restore<'a>(
    state: &State,
    spec: &JobSpec,
    mut degraded: Vec<DegradedNode<'a>>,
) -> Option<Vec<DegradedNode<'a>>> {
    degraded.sort_by_key(|it| (it.cause, &it.node.id));
    let count = (1..=degraded.len().min(NAMED_MAX)).find(|count| {
        feasible_in_service(&with_restored(state, &degraded[..*count]), spec).is_ok()
    })?;
    let mut needed = degraded[..count].to_vec();
    for candidate in &degraded[..count] {
        let others: Vec<_> =
            needed.iter().copied().filter(|other| other.node.id != candidate.node.id).collect();
        if feasible_in_service(&with_restored(state, &others), spec).is_ok() {
            needed = others;
        }
    }
    Some(needed)
}

fn with_restored(state: &State, nodes: &[DegradedNode<'_>]) -> State {
    let mut after = state.clone();
    for degraded in nodes {
        if let Some(node) = after.agreed.nodes.get_mut(&degraded.node.id) {
            restore(node);
        }
    }
    after
}

fn restore(node: &mut Node) {
    node.draining = false;
    node.suspicion = None;
    node.trouble = None;
    node.network_fault = None;
    for gpu in &mut node.gpus {
        gpu.condition = None;
        gpu.withheld = None;
        gpu.burn_in_request = None;
        gpu.permit = None;
    }
}

fn degraded<'a>(nodes: impl Iterator<Item = &'a Node>) -> Vec<DegradedNode<'a>> {
    nodes.filter_map(|node| Some(DegradedNode { cause: DegradedBy::of(node)?, node })).collect()
}

/// A node that is unusable, or that has GPUs out of service.
#[derive(Debug, Clone, Copy)]
struct DegradedNode<'a> {
    cause: DegradedBy,
    node: &'a Node,
}

impl DegradedNode<'_> {
    /// The command or event that returns the node to service.
    fn remedy(&self) -> String {
        let Node { id, trouble, .. } = self.node;
        match self.cause {
            DegradedBy::Drain => format!("`federation node drain {id} --undo`"),
            DegradedBy::Silence if trouble.is_some() => {
                format!("a start of the agent of {id}, which was stopped")
            }
            DegradedBy::Silence => format!("contact with the agent of {id}"),
            DegradedBy::Trouble => {
                let why = self.node.why_unsound().unwrap_or_default();
                format!("a repair of {id}: {why}")
            }
            DegradedBy::BurnIn => format!("the end of the burn-ins on {id}"),
            DegradedBy::UnfitGpus => {
                format!("the GPUs of {id} in service; see `federation gpu ls --unfit`")
            }
        }
    }
}

/// Ordered by which nodes a hint restores first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DegradedBy {
    Drain,
    BurnIn,
    Silence,
    Trouble,
    UnfitGpus,
}

impl DegradedBy {
    /// In the order of messages.
    const ALL: [Self; 5] =
        [Self::Drain, Self::Silence, Self::Trouble, Self::BurnIn, Self::UnfitGpus];

    /// None if the node and all of its GPUs are in service.
    fn of(node: &Node) -> Option<Self> {
        if node.draining {
            return Some(Self::Drain);
        }
        if node.suspicion.is_some() {
            return Some(Self::Silence);
        }
        if node.why_unsound().is_some() {
            return Some(Self::Trouble);
        }
        let mut unfit = node.gpus.iter().filter(|gpu| !gpu.is_fit()).peekable();
        unfit.peek()?;
        let all_burn_in = unfit.all(|gpu| gpu.availability() == Availability::BurnIn);
        Some(if all_burn_in { Self::BurnIn } else { Self::UnfitGpus })
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Drain => "drained",
            Self::Silence => "silent",
            Self::Trouble => "unsound",
            Self::BurnIn => "short of GPUs that are being burnt in",
            Self::UnfitGpus => "short of GPUs that are out of service",
        }
    }
}
