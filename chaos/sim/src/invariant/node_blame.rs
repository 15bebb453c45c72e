//! A node's history has only failures of that node. A program's exit blames none. Source:
//! `specs/decisions/node-health.md`.

use federation_core::State;
use specs::wire::failure::NodeFailureKind;

use super::BrokenProperties;
use crate::world::coverage::Mark;
use crate::world::{NodeRef, World};

const RULE: &str = "a node is blamed only for its own failures";

pub(super) fn on_commit(
    world: &mut World,
    site: usize,
    before: &State,
    after: &State,
) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for (position, node) in world.sites[site].nodes.iter().enumerate() {
        let Some((earlier, record)) = before.nodes.get(&node.id).zip(after.nodes.get(&node.id))
        else {
            continue;
        };
        let Some(failure) = record.history.incidents.last().map(|incident| &incident.failure)
        else {
            continue;
        };
        if earlier.history.incidents.iter().any(|incident| incident.failure == *failure) {
            continue;
        }
        world.coverage.mark(Mark::NodesBlamed);
        let had_bad_gpu = world.oracle.bad_gpu_nodes.contains(&NodeRef { site, node: position });
        let evidence = [
            (
                NodeFailureKind::Lost,
                earlier.suspicion.is_some() || node.incarnation > earlier.incarnation,
            ),
            (NodeFailureKind::Gpu, !node.gpu_faults.is_empty() || had_bad_gpu),
            (NodeFailureKind::Network, record.network_fault.is_some()),
        ];
        if !evidence
            .iter()
            .any(|(kind, has_failed)| *has_failed && kind.number() == failure.kind_number)
        {
            found.push((RULE, format!("{}/{}: {failure:?}", world.sites[site].name, node.id)));
        }
    }
    found
}
