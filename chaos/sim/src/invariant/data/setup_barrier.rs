//! No task of a gang starts before the setup step has succeeded on all nodes. Source:
//! `specs/decisions/inputs.md`.

use specs::id::LeaseId;

use crate::invariant::BrokenProperties;
use crate::world::{NodeRef, World};

const RULE: &str = "setup: tasks start after the step has succeeded on all nodes";

pub(crate) fn on_tasks_start(
    world: &World,
    at: NodeRef,
    lease: LeaseId,
    nodes: u32,
) -> BrokenProperties {
    let ready = world.data.oracle.set_up_nodes[&(at.site, lease)];
    if ready == nodes {
        return Vec::new();
    }
    vec![(RULE, format!("{lease} starts on {} after {ready} of {nodes}", world.node_name(at)))]
}
