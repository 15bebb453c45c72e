//! Why there is no room for a job at its home: no node would do, those that would are out of use, or others
//! are there.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{GpuClass, Incarnation, NodeId, SiteId};
use specs::job::JobSpec;
use specs::unit::Timestamp;

use super::blocking_leases;
use super::home_site::BindingRule;
use super::messages::{self, Reason};
use crate::leader::placement::feasibility::{self, NodeView, UnmetRule, able, told};
use crate::rules::health::Availability;
use crate::state::{Gpu, Node, State};

/// Most nodes whose return is told.
const RETURNS_MAX: usize = 8;

/// Tells why there is no room for the job, whatever its account. The job avoids some nodes, and quota closes
/// classes to it.
pub(crate) fn why(
    state: &State,
    at: Timestamp,
    spec: &JobSpec,
    (avoided, closed): (&[NodeId], &[GpuClass]),
) -> BindingRule {
    let all = told(state);
    let would_do = match able(spec, &all, NodeView::Whole) {
        Ok(nodes) => nodes,
        Err(lack) => return BindingRule::last(never(state, spec, &lack)),
    };
    let usable: Vec<&Node> = all.iter().copied().filter(|node| node.is_usable()).collect();
    let Ok(sound) = able(spec, &usable, NodeView::Sound) else {
        return out_of_use(state, spec, &all, &would_do);
    };
    // Unless no others could hold it, a job does not return to nodes that lack its directory.
    let others = sound.iter().copied().filter(|node| !avoided.contains(&node.id));
    let open = able(spec, &others.collect::<Vec<_>>(), NodeView::Sound).unwrap_or(sound);
    let Some(lack) = shortage(state, spec, &open) else {
        if state.grants.is_empty() {
            return BindingRule::last(("no place was found for it".into(), String::new()));
        }
        let constraint = "its GPUs are granted and idle, and are being taken back for it";
        return BindingRule::new(
            (constraint.into(), String::new()),
            blocking_leases::idle_back(state),
        );
    };
    let mut constraint = messages::busy(&lack, spec);
    constraint += &tally(state, spec, &open, matches!(lack, UnmetRule::Gpus { .. }));
    let (others, other) = unused(state, spec, &would_do);
    constraint += &others;
    match blocking_leases::find(state, spec, &open, closed) {
        Some(leases) => {
            let change = blocking_leases::in_words(state, &leases, at) + &other;
            BindingRule::new((constraint, change), blocking_leases::ended(state, &leases, at))
        }
        None => BindingRule::last((constraint, "more room".into())),
    }
}

fn none<T: Ord>() -> BTreeSet<T> {
    BTreeSet::new()
}

/// The rule that leaves too few of the nodes as they are; of several classes, the one that comes nearest.
fn shortage(state: &State, spec: &JobSpec, nodes: &[&Node]) -> Option<UnmetRule> {
    let none = none();
    let sight = NodeView::After(state, &none);
    let mut nearest = UnmetRule::Class { nodes: 0 };
    for class in feasibility::classes(spec, nodes) {
        let Ok(able) = feasibility::of_class(spec, &class, nodes, NodeView::Sound) else {
            continue;
        };
        let free = |node: &&&Node| {
            let of_class = node.gpus.iter().filter(|gpu| gpu.info.class == class);
            of_class.filter(|gpu| sight.has(spec, node, gpu)).count()
        };
        let each = usize::try_from(spec.gpus_per_node.0).unwrap_or(usize::MAX);
        let nodes = able.iter().filter(|node| free(node) >= each).count();
        let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
        let lack = if nodes < spec.nodes {
            UnmetRule::Gpus { nodes, most: 0, is_mixed: false }
        } else {
            feasibility::of_class(spec, &class, &able, sight).err()?
        };
        nearest = nearest.max(lack);
    }
    Some(nearest)
}

/// Tells which nodes would do and are out of use, and one whose return would be enough.
fn unused(state: &State, spec: &JobSpec, would_do: &[&Node]) -> (String, String) {
    let off = would_do.iter().filter(|node| !node.is_usable());
    let off: Vec<(UnusableNode, &Node)> =
        off.filter_map(|node| Some((UnusableNode::of(node)?, *node))).collect();
    let named = off.iter().take(RETURNS_MAX);
    let mut said: String =
        named.map(|(off, node)| alloc::format!("; {} is {}", node.id, off.as_str())).collect();
    if let Some(more @ 1..) = off.len().checked_sub(RETURNS_MAX) {
        said += &alloc::format!("; {more} more are out of use");
    }
    let is_enough = |(_, node): &&(UnusableNode, &Node)| {
        let mut back = (*node).clone();
        restore(&mut back);
        able(spec, &[&back], NodeView::Sound).is_ok() && shortage(state, spec, &[&back]).is_none()
    };
    let enough = off.iter().take(RETURNS_MAX).find(is_enough);
    let change = enough.map(|(off, node)| alloc::format!(", or {}", off.end(node)));
    (said, change.unwrap_or_default())
}

/// Counts the GPUs of the nodes by their users. Guests keep theirs until they end.
fn tally(state: &State, spec: &JobSpec, nodes: &[&Node], tells_free: bool) -> String {
    let mut total = 0u32;
    let mut free = 0u32;
    let mut guests: BTreeMap<&SiteId, u32> = BTreeMap::new();
    let mut idle: BTreeMap<&SiteId, u32> = BTreeMap::new();
    let classes = feasibility::classes(spec, nodes);
    for node in nodes {
        let will_do = |gpu: &&Gpu| gpu.is_fit() && classes.contains(&gpu.info.class);
        for gpu in node.gpus.iter().filter(will_do) {
            total += 1;
            free += u32::from(gpu.is_free() && node.alone.is_none());
            let grant = gpu.grant.and_then(|id| state.grants.get(&id));
            if let Some(grant) = grant {
                let of = if gpu.is_leased() { &mut guests } else { &mut idle };
                *of.entry(&grant.home).or_default() += 1;
            }
        }
    }
    let mut said = String::new();
    if tells_free {
        let are = if free == 1 { "is" } else { "are" };
        said +=
            &alloc::format!("; {free} of {} that would do {are} free", messages::gpus(total, spec));
    }
    for (home, gpus) in guests {
        said += &match gpus {
            1 => alloc::format!("; a guest of {home} uses 1 until it ends"),
            _ => alloc::format!("; guests of {home} use {gpus} until they end"),
        };
    }
    for (home, gpus) in idle {
        said += &alloc::format!("; {gpus} granted to {home} and idle");
    }
    said
}

/// The rule that keeps the job from the site's nodes whatever becomes free. Silent nodes count as they
/// last reported.
pub(crate) fn never(state: &State, spec: &JobSpec, lack: &UnmetRule) -> Reason {
    let (mut constraint, change) = messages::lack(lack, spec);
    let silent: Vec<&Node> = told(state).into_iter().filter(|it| it.suspicion.is_some()).collect();
    match silent.as_slice() {
        [] => {}
        [one] => constraint += &alloc::format!(" ({} is silent; what it last told counts)", one.id),
        more => {
            let silent = messages::nodes(u32::try_from(more.len()).unwrap_or(u32::MAX));
            constraint += &alloc::format!(" ({silent} are silent; what they last told counts)");
        }
    }
    let unheard = state.nodes.values().filter(|node| node.incarnation == Incarnation(0)).count();
    if unheard > 0 {
        constraint += &alloc::format!("; {unheard} more have not told yet what they have");
    }
    (constraint, change)
}

/// Why nothing new may start on a node, or less than it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum UnusableNode {
    Drained,
    BurnsIn,
    Silent,
    Unsound,
    Unfit,
}

impl UnusableNode {
    const ALL: [Self; 5] = [Self::Drained, Self::Silent, Self::Unsound, Self::BurnsIn, Self::Unfit];

    /// None for a node that is in use with all of its GPUs.
    fn of(node: &Node) -> Option<Self> {
        if node.draining {
            return Some(Self::Drained);
        }
        if node.suspicion.is_some() {
            return Some(Self::Silent);
        }
        if node.trouble.is_some() {
            return Some(Self::Unsound);
        }
        let mut unfit = node.gpus.iter().filter(|gpu| !gpu.is_fit()).peekable();
        unfit.peek()?;
        let burns_in = |gpu: &Gpu| gpu.availability() == Availability::BurnIn;
        Some(if unfit.all(burns_in) { Self::BurnsIn } else { Self::Unfit })
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Drained => "drained",
            Self::Silent => "silent",
            Self::Unsound => "unsound",
            Self::BurnsIn => "short of GPUs that are being burnt in",
            Self::Unfit => "short of GPUs that are out of service",
        }
    }

    /// The command or the event that brings the node back.
    fn end(self, node: &Node) -> String {
        let id = &node.id;
        match self {
            Self::Drained => alloc::format!("`federation node drain {id} --undo`"),
            Self::Silent if node.trouble.is_some() => {
                alloc::format!("the agent of {id}, which was stopped")
            }
            Self::Silent => alloc::format!("a word of the agent of {id}"),
            Self::Unsound => {
                let why = node.trouble.as_ref().map_or("", |it| it.why.as_str());
                alloc::format!("{id} in order again: {why}")
            }
            Self::BurnsIn => alloc::format!("the end of the burn-ins on {id}"),
            Self::Unfit => {
                alloc::format!("the GPUs of {id} in service; see `federation gpu ls --unfit`")
            }
        }
    }
}

/// Why nothing new runs on a node, whatever its GPUs are; empty if it may.
pub(crate) fn out_of_service(node: &Node) -> String {
    let off = UnusableNode::of(node).filter(|_| !node.is_usable());
    let said = node.trouble.as_ref().filter(|_| !node.draining);
    let said = said.map(|it| alloc::format!(": {}", it.why)).unwrap_or_default();
    off.map(|off| alloc::format!("its node is {}{said}", off.as_str())).unwrap_or_default()
}

/// The job could run on nodes that are not in use. Those in use are not enough.
fn out_of_use(state: &State, spec: &JobSpec, all: &[&Node], would_do: &[&Node]) -> BindingRule {
    let mut counts: BTreeMap<UnusableNode, usize> = BTreeMap::new();
    for off in would_do.iter().filter_map(|node| UnusableNode::of(node)) {
        *counts.entry(off).or_default() += 1;
    }
    let which = if would_do.len() == all.len() { "its nodes" } else { "its nodes that would do" };
    let found = UnusableNode::ALL.into_iter().filter_map(|off| Some((off, *counts.get(&off)?)));
    let parts: Vec<String> = found
        .map(|(off, count)| {
            let are = if count == 1 { "is" } else { "are" };
            alloc::format!("{count} {are} {}", off.as_str())
        })
        .collect();
    let whole = counts.iter().find(|(_, count)| **count == would_do.len());
    let constraint = match whole {
        Some((off, _)) => alloc::format!("all of {which} are {}", off.as_str()),
        None => alloc::format!("of {} of {which}, {}", would_do.len(), parts.join(", ")),
    };
    match returned(state, spec, would_do) {
        Some((change, after)) => BindingRule::new((constraint, change), after),
        None => BindingRule::last((constraint, "more of them in use".into())),
    }
}

/// The nodes that have to return, and the state once they have; none if it takes too many.
fn returned(state: &State, spec: &JobSpec, would_do: &[&Node]) -> Option<(String, State)> {
    let mut off: Vec<(UnusableNode, &Node)> =
        would_do.iter().filter_map(|node| Some((UnusableNode::of(node)?, *node))).collect();
    off.sort_by_key(|(off, node)| (*off, &node.id));
    let is_enough = |state: &State| {
        let usable: Vec<&Node> = told(state).into_iter().filter(|it| it.is_usable()).collect();
        able(spec, &usable, NodeView::Sound).is_ok()
    };
    let after = |nodes: &[(UnusableNode, &Node)]| {
        let mut after = state.clone();
        for (_, node) in nodes {
            if let Some(node) = after.agreed.nodes.get_mut(&node.id) {
                restore(node);
            }
        }
        after
    };
    let most = off.len().min(RETURNS_MAX);
    let count = (1..=most).find(|count| is_enough(&after(&off[..*count])))?;
    let mut needed = off[..count].to_vec();
    for (_, node) in &off[..count] {
        let without: Vec<_> = needed.iter().copied().filter(|it| it.1.id != node.id).collect();
        if is_enough(&after(&without)) {
            needed = without;
        }
    }
    let changes: Vec<String> = needed.iter().map(|(off, node)| off.end(node)).collect();
    Some((changes.join(" and "), after(&needed)))
}

fn restore(node: &mut Node) {
    (node.draining, node.suspicion, node.trouble) = (false, None, None);
    for gpu in &mut node.gpus {
        (gpu.condition, gpu.withheld, gpu.burn_in_request, gpu.permit) = (None, None, None, None);
    }
}
