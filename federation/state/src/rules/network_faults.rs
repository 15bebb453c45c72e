//! Which gangs have their network checked, and how many nodes may be withdrawn for theirs.

use specs::version::ClusterVersion;
use specs::wire::agent::AttemptPhase;

use crate::state::{Lease, Node, State};

/// The site version that introduces this feature.
pub(crate) const SINCE: ClusterVersion = ClusterVersion::ELASTIC;
/// Four nodes are the fewest with a good pair beside a bad one.
const DEFAULT_GANG_NODES: u32 = 4;
const WITHDRAWN_PERCENT_MAX: usize = 10;
/// This many nodes may be withdrawn at a site of any size.
const WITHDRAWN_FEW: usize = 2;

/// The smallest gang that is checked before it starts. None if no check begins by itself.
#[must_use]
pub fn checked_gang_nodes(state: &State) -> Option<u32> {
    let nodes = state.network_check_nodes.unwrap_or(DEFAULT_GANG_NODES);
    (state.version >= SINCE && nodes > 0).then_some(nodes)
}

/// How many more nodes may be withdrawn. Linear in the site's nodes.
pub fn withdrawals_left(state: &State) -> usize {
    let nodes = state.nodes.values().filter(|node| node.is_permanent()).count();
    let withdrawn = state.nodes.values().filter(|node| node.is_withdrawn()).count();
    (nodes * WITHDRAWN_PERCENT_MAX / 100).max(WITHDRAWN_FEW).saturating_sub(withdrawn)
}

/// The first node of a gang that is withdrawn.
pub fn withdrawn_member<'a>(state: &'a State, lease: &Lease) -> Option<&'a Node> {
    let mut nodes = lease.parts.iter().filter_map(|part| state.nodes.get(&part.node));
    nodes.find(|node| node.is_withdrawn()).filter(|_| lease.parts.len() > 1)
}

pub fn is_unstarted(lease: &Lease) -> bool {
    lease.stop.is_none() && lease.parts.iter().all(|part| part.phase == AttemptPhase::Starting)
}
