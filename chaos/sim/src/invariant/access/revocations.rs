//! No key has more rights than the model allows, and no revoked key of a node is accepted. The
//! model includes the losses of every merged list, and in the end those that any holder knows.
//! Source: `specs/decisions/restore.md`; a backup is older than the list.

use federation_core::{KeyCheck, check_node_key};

use crate::access::world::rights::Rights;
use crate::access::world::{AccessWorld, MAIN};
use crate::invariant::BrokenProperties;

const PROPERTY: &str = "revoked and lowered rights stay lost";

pub(crate) fn check(world: &AccessWorld) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let state = &world.sites[MAIN].state;
    // A key without a record is refused, which the requests of such keys confirm.
    for &key in state.keys.keys() {
        let granted = Rights::granted(state, key, world.wall);
        let allowed = world.model.rights(key);
        if !allowed.includes(granted) {
            found.push((PROPERTY, format!("{key} has {granted:?}, and may have {allowed:?}")));
        }
    }
    for agent in world.agents.iter().filter(|it| world.model.revoked_keys.contains(&it.key)) {
        let check = check_node_key(state, &agent.node, agent.key);
        if matches!(check, KeyCheck::Known | KeyCheck::Unrecorded) {
            found.push((PROPERTY, format!("{} of {} is accepted", agent.key, agent.node)));
        }
    }
    found
}
