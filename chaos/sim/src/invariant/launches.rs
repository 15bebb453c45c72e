//! An attempt starts only on an agent that supports its features, a driver starts after its
//! workers, and attempts on one node have different ports. Source: `specs/decisions/attempts.md`.

use specs::id::LeaseId;
use specs::wire::agent::Launch;

use super::BrokenProperties;
use crate::world::{NodeRef, World};

pub(crate) fn on_launch(
    world: &World,
    at: NodeRef,
    lease: LeaseId,
    launch: &Launch,
) -> BrokenProperties {
    let node = world.node(at);
    let mut broken = Vec::new();
    if node.lacks_features && launch.spec.features().next().is_some() {
        broken.push("launch: the agent supports the job's features");
    }
    // A driver with an image is launched at once, and waits after its pull.
    if launch.spec.launch.starts_on_first
        && launch.node_rank == 0
        && launch.spec.container.is_none()
    {
        let started = world.oracle.started.iter();
        let workers = started.filter(|(other, id)| other.site == at.site && *id == lease);
        if workers.count() as u64 + 1 < u64::from(launch.spec.nodes) {
            broken.push("launch: a driver starts after its workers");
        }
    }
    if launch.ports > 0 && node.processes.values().any(|it| it.first_port == launch.master_port) {
        broken.push("launch: attempts on a node have different ports");
    }
    broken.into_iter().map(|rule| (rule, format!("{lease} on {}", world.node_name(at)))).collect()
}
