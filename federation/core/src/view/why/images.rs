//! Why nodes and peers cannot run a job with an image.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use federation_state::rules::fits;
use federation_state::state::{Node, Peer, State};
use specs::id::{Incarnation, NodeId};
use specs::job::{JobFeature, JobSpec};

use super::messages::{Reason, list};
use crate::leader::Leader;

/// The most reasons that one answer lists.
const OBSTACLES_MAX: usize = 4;

/// Adds the nodes of this site that would suit the job if they could run its image.
pub(super) fn name_nodes(state: &State, leader: &Leader, spec: &JobSpec, reason: &mut Reason) {
    if spec.container.is_none() {
        return;
    }
    let feature = if spec.is_cpu_only() { JobFeature::Image } else { JobFeature::ImageGpus };
    let attribute = feature.attribute();
    let mut by_obstacle: BTreeMap<&str, Vec<&NodeId>> = BTreeMap::new();
    for node in state.nodes.values().filter(|node| node.is_permanent() && would_suit(node, spec)) {
        if !node.facts.attributes.contains_key(&attribute) {
            by_obstacle.entry(obstacle(leader, node)).or_default().push(&node.id);
        }
    }
    for (obstacle, nodes) in by_obstacle.iter().take(OBSTACLES_MAX) {
        reason.constraint += &format!("; {} cannot run the image: {obstacle}", list(nodes));
    }
}

fn would_suit(node: &Node, spec: &JobSpec) -> bool {
    node.incarnation != Incarnation(0)
        && (spec.is_cpu_only()
            || node.gpus.iter().any(|gpu| fits::class_will_do(spec, &gpu.info.class)))
}

fn obstacle<'a>(leader: &'a Leader, node: &Node) -> &'a str {
    match leader.container_support(&node.id) {
        Some(support) if !support.obstacle.is_empty() => &support.obstacle,
        Some(support) if !support.gpu_obstacle.is_empty() => &support.gpu_obstacle,
        None if leader.node_version(&node.id).is_some() => "the agent is of an earlier release",
        Some(_) | None => "the agent has not reported that it can",
    }
}

/// The peer has reported, and does not know images.
pub(super) fn earlier_release(leader: &Leader, spec: &JobSpec, peer: &Peer) -> Option<Reason> {
    let status = leader.host_status(&peer.site).filter(|status| !status.capacity.is_empty())?;
    if spec.container.is_none() || status.runs_images {
        return None;
    }
    Some(Reason::new(
        "is of an earlier release, which cannot run images",
        format!("an upgrade of {}, with `federation upgrade finalize`", peer.site),
    ))
}
