//! An agent stops an attempt only if its site has committed the stop or the attempt's end.
//! Source: the design, §5; orders are applied in the order of their revisions.

use specs::id::LeaseId;

use super::BrokenProperties;
use crate::workload::driver_gangs;
use crate::world::{NodeRef, World};

pub(crate) fn on_stop(world: &World, at: NodeRef, lease: LeaseId) -> BrokenProperties {
    let Some(record) = world.sites[at.site].log.latest().leases.get(&lease) else {
        return BrokenProperties::new();
    };
    let is_over = record.part(&world.node(at).id).is_none_or(|part| part.outcome.is_some());
    // Healing upgrades an agent without a restart, so it may still receive the answer to a report
    // without features.
    let was_unsupported = world.healing
        && driver_gangs::is_downgraded(world.node(at).generation)
        && record.spec.features().next().is_some();
    if is_over || was_unsupported || record.stop.is_some() {
        return BrokenProperties::new();
    }
    let detail = format!("{} stops {lease}, which is to run", world.node_name(at));
    vec![("orders: a stop is wanted", detail)]
}
