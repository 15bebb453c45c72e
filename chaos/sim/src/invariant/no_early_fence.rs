//! Nobody dies while covered: an attempt runs on as long as an answer of its site says, whatever became of its agent
//! since. Source: the design, §5; an agent that starts again disturbs no job.

use specs::id::LeaseId;

use super::BrokenProperties;
use crate::world::{NodeRef, World};

/// An attempt is killed since its deadline is said to be over.
pub(crate) fn on_fence(world: &World, at: NodeRef, lease: LeaseId) -> BrokenProperties {
    let node = world.node(at);
    let now = world.clock(node.machine);
    let Some(until) = node.cover.until(lease).filter(|until| *until > now) else {
        return BrokenProperties::new();
    };
    let name = world.node_name(at);
    let left = until.since(now);
    vec![("nobody dies while covered", format!("{name} kills {lease}, which had {left} left"))]
}
