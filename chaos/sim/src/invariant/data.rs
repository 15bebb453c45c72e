//! The promises about data sets, cached copies, buckets and setup steps. L1 finds a job that waits
//! without end for a prefetch, an import or the setup step of another node.

pub(crate) mod buckets;
pub(crate) mod cached_copies;
pub(crate) mod fixed_inputs;
mod retention;
pub(crate) mod sets;
pub(crate) mod setup_barrier;

use federation_core::State;

use super::BrokenProperties;
use crate::machine::log::Entry;
use crate::world::World;

pub(crate) fn on_commit(
    world: &mut World,
    site: usize,
    entry: &Entry,
    before: &State,
) -> BrokenProperties {
    if !world.data.sites.contains(&site) {
        return Vec::new();
    }
    let after = world.sites[site].log.latest().clone();
    let mut found = fixed_inputs::on_commit(world, &entry.reply, before, &after);
    found.extend(sets::on_commit(world, entry, before, &after));
    found.extend(retention::on_commit(world, &entry.command, before, &after));
    found.extend(buckets::on_commit(world, before, &after));
    found
}
