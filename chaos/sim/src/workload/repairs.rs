//! Sites that repair their gangs.

use federation_core::{Command, SetRepairPolicy};
use specs::version::ClusterVersion;

use crate::world::World;
use crate::world::setup::raise_to;
use specs::random::Rng;

impl World {
    /// Some of the first site's peers keep an earlier version.
    pub(crate) fn enable_repairs(&mut self, seed: u64) {
        let mut rng = Rng::of(seed, "repairs");
        for site in 0..self.sites.len() {
            if site > 0 && rng.chance(150) {
                continue;
            }
            raise_to(self, site, ClusterVersion::REPAIRS);
            let policy = SetRepairPolicy { preempts_equal_priority: rng.chance(700) };
            self.append_directly(site, Command::SetRepairPolicy(policy));
        }
        self.plan_restarts();
    }
}
