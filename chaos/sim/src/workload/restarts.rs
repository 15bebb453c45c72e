//! Users restart jobs. A request may arrive again, also during a later attempt.

use federation_core::{Command, RestartJob};
use specs::id::{Epoch, JobId};
use specs::version::ClusterVersion;

use crate::world::client::Operation;
use crate::world::{Event, World};

impl World {
    pub(crate) fn plan_restarts(&mut self) {
        for _ in 0..self.rng_restarts.below(12) {
            let site = self.rng_restarts.index(self.sites.len());
            let at = self.rng_restarts.range(1_000, self.knobs.heal_at.0);
            if self.sites[site].log.latest().version >= ClusterVersion::REPAIRS {
                self.schedule_in(at, Event::Operate { site, operation: Operation::Restart });
            }
        }
    }

    pub(crate) fn restart_any_job(&mut self, site: usize) {
        let jobs = self.sites[site].log.latest().jobs.values();
        let placed: Vec<_> = jobs.filter(|job| !job.is_queued() && !job.has_ended()).collect();
        let Some(job) = placed.get(self.rng_restarts.index(placed.len().max(1))) else { return };
        let operation = Operation::RestartAttempt { job: job.id, epoch: job.epoch };
        for delay in [0, self.rng_restarts.skewed(1, 8_000)] {
            self.schedule_in(delay, Event::Operate { site, operation });
        }
    }

    pub(crate) fn restart_attempt(&mut self, site: usize, job: JobId, epoch: Epoch) {
        self.propose_at_leader(
            site,
            Command::RestartJob(RestartJob { job, epoch, from_checkpoint: 0 }),
        );
    }
}
