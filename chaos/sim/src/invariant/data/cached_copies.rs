//! When faults stop, an input that its home has deleted or forbidden leaves the stores of hosts and the
//! caches of nodes. Source: `specs/decisions/inputs.md`.

use specs::job::files::FolderId;

use super::sets;
use crate::world::World;

/// Describes the obsolete copies.
pub(crate) fn left_over(world: &World) -> Vec<String> {
    let mut left = Vec::new();
    for (at, cache) in world.data.caches.iter().filter(|(at, _)| world.is_agent_running(**at)) {
        let obsolete = cache.folders.iter().filter(|id| is_obsolete(world, at.site, id));
        left.extend(obsolete.map(|id| format!("{} caches {id:?}", world.node_name(*at))));
    }
    for store in world.files.stores.iter().filter(|it| world.data.sites.contains(&it.site)) {
        let site = &world.sites[store.site].name;
        let inputs = store.folders.keys().filter(|id| id.home != *site && id.job.is_none());
        let obsolete = inputs.filter(|id| is_obsolete(world, store.site, id));
        left.extend(obsolete.map(|id| format!("{site}/{} keeps {id:?}", store.name)));
    }
    left
}

/// The copies of a home that answers no check expire after a day, which is longer than a run.
fn is_obsolete(world: &World, site: usize, id: &FolderId) -> bool {
    let Some(home) = world.site_index(&id.home) else { return false };
    let holder = &world.sites[site];
    if home != site && !holder.log.latest().peers.contains(&id.home) {
        return true;
    }
    let state = world.sites[home].log.latest();
    let answers =
        world.data.sites.contains(&home) && (home == site || state.peers.contains(&holder.name));
    let previous = state.pushed_sets.values().filter_map(|set| set.versions.iter().nth_back(1));
    let is_previous = previous.flat_map(|version| &version.folders).any(|folder| folder.id == *id);
    let is_gone = !state.folders.contains(id) && !is_previous;
    answers && (is_gone || sets::is_forbidden(state, id, holder))
}
