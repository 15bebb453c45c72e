//! Sites that repair their gangs.

use std::collections::BTreeMap;

use federation_core::{Command, SetRepairPolicy};
use specs::job::JobSpec;
use specs::unit::GpuCount;
use specs::version::ClusterVersion;

use crate::world::World;
use crate::world::setup::raise_to;
use specs::random::Rng;

impl World {
    /// Some of the first site's peers keep an earlier version.
    pub(crate) fn enable_repairs(&mut self, seed: u64) {
        let mut rng = Rng::of(seed, "repairs");
        self.oracle.run_times = Some(BTreeMap::new());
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

/// A gang of the job's account and priority that may run anywhere.
pub(super) fn plain_gang(rng: &mut Rng, job: &JobSpec) -> JobSpec {
    JobSpec {
        nodes: 2,
        gpus_per_node: GpuCount(rng.small(1, 2)),
        // The site may not know the account of a reservation, and would refuse the gang for ever.
        account: job.account.clone().filter(|_| job.reservation.is_none()),
        priority: job.priority,
        grace: job.grace,
        retries: job.retries,
        ..JobSpec::sample()
    }
}
