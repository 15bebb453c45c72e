//! A temporary node is enrolled by one agent, and runs only the attempt of its request. An engine
//! keeps to its limits, and cancels no allocation under an attempt that is to run. Nothing
//! remains in a cluster after faults stop. Source: `specs/decisions/engines.md`.

use federation_core::{Command, Reply, State};
use gpu_agent_core::KnownAttempt;
use specs::id::NodeId;
use specs::job::JobSpec;
use specs::version::ClusterVersion;
use specs::wire::engine::AllocationPhase;

use super::{BrokenProperties, s6_quota};
use crate::world::node::NodeRole;
use crate::world::{NodeRef, World};

pub(crate) fn on_enrolment(world: &World, site: usize, name: &NodeId) -> BrokenProperties {
    let same = world.sites[site].nodes.iter().filter(|node| node.id == *name);
    same.map(|_| ("a temporary node enrols once", format!("{name} has two agents"))).collect()
}

pub(crate) fn on_start(world: &World, at: NodeRef, known: &KnownAttempt) -> BrokenProperties {
    let node = world.node(at);
    let state = world.sites[at.site].log.latest();
    let request = state.nodes.get(&node.id).and_then(|it| state.node_requests.get(&it.request?));
    let is_other = request.is_some_and(|request| {
        let wanted = &request.spec.attempt;
        wanted.home != known.home || wanted.job != known.job || wanted.epoch != known.epoch
    });
    if !is_other && node.role != NodeRole::Engine {
        return BrokenProperties::new();
    }
    let detail = format!("{} runs {} epoch {}", world.node_name(at), known.job, known.epoch);
    vec![("a temporary node runs only its attempt", detail)]
}

/// The engine cancels an allocation.
pub(crate) fn on_cancel(world: &World, site: usize, allocation: usize) -> BrokenProperties {
    let state = world.sites[site].log.latest();
    let agents = world.clusters.by_site[&site].agents.iter();
    let nodes = agents.filter(|it| it.allocation == allocation).filter_map(|agent| agent.node);
    let leases = nodes.flat_map(|at| world.node(at).processes.keys());
    let live = leases.filter(|lease| state.leases.get(lease).is_some_and(|it| it.stop.is_none()));
    live.map(|lease| ("an engine ends no attempt", format!("{lease} is to run"))).collect()
}

pub(super) fn on_commit(command: &Command, reply: &Reply, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    if !matches!((command, reply), (Command::CreateRequests(_), Reply::Placed { taken: 1.., .. })) {
        return found;
    }
    for (name, engine) in after.engines.iter() {
        let requests = after.node_requests.values().filter(|it| it.spec.engine == *name);
        let mut nodes = 0;
        let mut gpus = 0;
        for shape in requests.filter(|it| !it.has_ended).map(|request| request.spec.shape) {
            gpus += shape.gpus().0;
            if shape.gpus().0 == 0 || after.version < ClusterVersion::SHARED_ENGINES {
                nodes += shape.nodes;
            }
        }
        if engine.description.as_ref().is_some_and(|it| nodes > it.nodes_max || gpus > it.gpus().0)
        {
            found.push((
                "an engine keeps to its limits",
                format!("{name} has {gpus} GPUs and {nodes} nodes"),
            ));
        }
    }
    found
}

/// Describes what remains in the clusters and in their sites.
pub(super) fn left_over(world: &World) -> Vec<String> {
    let mut left = Vec::new();
    for (site, cluster) in &world.clusters.by_site {
        let site = &world.sites[*site];
        let state = site.log.latest();
        let live = cluster.allocations.iter().filter(|it| it.phase != AllocationPhase::Ended);
        let counts = [
            ("requests", state.node_requests.len()),
            ("temporary nodes", state.nodes.values().filter(|it| it.request.is_some()).count()),
            ("allocations", live.count()),
            ("temporary agents", cluster.agents.iter().filter(|it| !it.has_exited).count()),
        ];
        let some = counts.into_iter().filter(|(_, count)| *count > 0);
        left.extend(some.map(|(what, count)| format!("{}: {count} {what}", site.name)));
    }
    left
}

/// True if the engine of the job's home must run it. Jobs with special needs are not judged.
pub(super) fn is_feasible(world: &World, home: usize, spec: &JobSpec) -> bool {
    let Some(cluster) = world.clusters.by_site.get(&home) else { return false };
    let engine = &cluster.description;
    let Some(class) = &engine.class else { return false };
    let is_plain = spec.needs.fit_a_loan() && spec.reservation.is_none() && !spec.is_cpu_only();
    is_plain
        && spec.container.is_none()
        && spec.needs.proof.is_none()
        && (spec.gpu_classes.is_empty() || spec.gpu_classes.contains(class))
        && spec.gpus_per_node <= engine.gpus_per_node
        && spec.nodes <= engine.nodes_max
        && s6_quota::allows(world.sites[home].log.latest(), spec, spec.gpus(), class)
}
