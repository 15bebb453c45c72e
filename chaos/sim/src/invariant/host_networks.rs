//! On a node that separates networks, no job begins to use the node's network while a job of another
//! account or site does. Source: `specs/decisions/isolation.md`.

use federation_core::{Lease, State};
use specs::id::NodeId;

use super::BrokenProperties;
use crate::workload::accounts;
use crate::world::World;
use crate::world::coverage::Mark;

const RULE: &str = "networks: one account uses a node's network";

pub(crate) fn on_commit(world: &mut World, before: &State, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    if !after.isolation().network.is_separate {
        return found;
    }
    let new = after.leases.values().filter(|lease| !before.leases.contains(&lease.id));
    for lease in new.filter(|lease| lease.spec.uses_host_network()) {
        for part in lease.parts.iter().filter(|part| separates(after, &part.node)) {
            let others = after.leases_of(&part.node).filter(|other| other.id != lease.id);
            for other in others.filter(|other| other.spec.uses_host_network()) {
                if have_one_account(lease, other) {
                    world.mark(Mark::NetworksShared);
                    continue;
                }
                found.push((RULE, format!("{} joins {} on {}", lease.job, other.job, part.node)));
            }
        }
    }
    for guest in after.guests.values().filter(|guest| !before.guests.contains(&guest.key)) {
        if guest.outcome.as_ref().is_some_and(|it| it.detail.contains("uses the network")) {
            world.mark(Mark::NetworkRefusals);
        }
    }
    found
}

fn separates(state: &State, node: &NodeId) -> bool {
    let reported = state.nodes.get(node).and_then(|node| node.isolation.as_ref());
    reported.is_some_and(|it| it.network_obstacle(&state.isolation().run_as).is_none())
}

fn have_one_account(one: &Lease, other: &Lease) -> bool {
    one.home == other.home && accounts::of(&one.spec) == accounts::of(&other.spec)
}
