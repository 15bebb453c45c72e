//! After the faults have stopped, the recovery ends, every holder has the site's list, and every
//! job ends. Source: the design, promise L1.

use std::collections::BTreeSet;

use specs::codec::Message;

use super::list_growth::entries;
use crate::access::world::{AccessWorld, MAIN};
use crate::invariant::BrokenProperties;

/// The conditions that are not met yet.
pub(crate) fn pending(world: &AccessWorld) -> BrokenProperties {
    let state = &world.sites[MAIN].state;
    if state.recovering.is_some() {
        return vec![("L1: a recovery ends", format!("at {}", state.revision))];
    }
    let mut jobs = world.sites.iter().flat_map(|site| site.state.jobs.values());
    if let Some(job) = jobs.find(|job| !job.has_ended()) {
        return vec![("L1: every job ends", format!("{} is {:?}", job.id, job.phase))];
    }
    let listed: BTreeSet<Vec<u8>> = state.revocations.values().map(Message::encode).collect();
    let mut found = BrokenProperties::new();
    for holder in world.holders() {
        let list = world.held_list(holder);
        if list.number != state.access.list_number || entries(&list) != listed {
            let own = state.access.list_number;
            let detail = format!("{holder:?} has list {}, and the site has {own}", list.number);
            found.push(("every holder receives the site's list", detail));
        }
    }
    found
}
