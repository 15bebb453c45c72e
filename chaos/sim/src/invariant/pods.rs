//! Gangs with fixed ports never share a node, and no guest has passed fields. Source:
//! `specs/decisions/kubernetes.md`. A gang's master decides its result, unless the site has
//! recorded a worker's failure before.

use federation_core::{Lease, State};
use specs::job::JobSpec;
use specs::wire::agent::Ending;

use super::BrokenProperties;
use crate::world::World;
use crate::world::coverage::Mark;

const PORTS: &str = "pods: gangs with fixed ports share no node";
const FIELDS: &str = "pods: no guest has passed fields";

pub(super) fn on_commit(world: &mut World, before: &State, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for lease in after.leases.values().filter(|lease| lease.spec.pod.is_some()) {
        note_decision(world, lease);
        if !before.leases.contains(&lease.id) {
            found.extend(on_lease(world, after, lease));
        }
    }
    for request in after.node_requests.values().filter(|it| !after.is_own(&it.spec.attempt.home)) {
        if request.spec.pod.as_ref().is_some_and(|pod| !pod.options.passed.is_empty()) {
            found.push((FIELDS, format!("request {}", request.id)));
        }
    }
    found
}

fn on_lease(world: &mut World, state: &State, lease: &Lease) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let is_guest = !state.is_own(&lease.home);
    if !lease.spec.passed_fields().is_empty() {
        world.mark(Mark::PassedFieldsPlaced);
        found.extend(is_guest.then(|| (FIELDS, lease.job.to_string())));
    }
    if !lease.spec.has_fixed_ports() {
        return found;
    }
    world.mark(if is_guest { Mark::FixedPortsAtPeers } else { Mark::FixedPortsAtHome });
    world.coverage.add(Mark::FixedPortsRepaired, u64::from(state.repairs.contains(&lease.job)));
    for part in &lease.parts {
        let others = state.leases_of(&part.node).filter(|other| other.id != lease.id);
        for other in others.filter(|other| other.spec.has_fixed_ports()) {
            found.push((PORTS, format!("{} joins {} on {}", lease.job, other.job, part.node)));
        }
    }
    found
}

/// True if the first pod decides the gang's result, unless a worker fails earlier.
pub(super) fn has_master(spec: &JobSpec) -> bool {
    let gang = spec.pod.as_ref().and_then(|pod| pod.gang.as_ref());
    gang.is_some_and(|gang| !gang.first_host.is_empty() || spec.launch.ends_with_first)
}

/// Notes the first recorded exit that decides. S2 compares the job's result with it.
fn note_decision(world: &mut World, lease: &Lease) {
    let truth = world.oracle.truth.get_mut(&(lease.job, lease.epoch));
    let Some(truth) = truth.filter(|it| it.has_master && it.decided_code.is_none()) else { return };
    for (rank, part) in lease.parts.iter().enumerate() {
        let exit = part.outcome.as_ref().filter(|it| it.ending == Ending::Exited);
        if let Some(exit) = exit.filter(|it| rank == 0 || it.exit_code != 0) {
            truth.decided_code = Some(exit.exit_code);
            return world.mark(if rank == 0 { Mark::MastersDecided } else { Mark::WorkersDecided });
        }
    }
}
