//! An attempt is not fenced before the deadline that its site's orders granted, even if its agent
//! has restarted since. Source: the design, §5; an agent restart disturbs no job.

use specs::id::LeaseId;

use super::BrokenProperties;
use crate::world::{NodeRef, World};

/// An attempt is killed because its deadline is considered to have passed.
pub(crate) fn on_fence(world: &World, at: NodeRef, lease: LeaseId) -> BrokenProperties {
    let node = world.node(at);
    let now = world.clock(node.machine);
    let Some(until) = node.deadlines.until(lease).filter(|until| *until > now) else {
        return BrokenProperties::new();
    };
    let name = world.node_name(at);
    let left = until.since(now);
    vec![("nobody dies while covered", format!("{name} kills {lease}, which had {left} left"))]
}
