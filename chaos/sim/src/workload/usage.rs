//! Sites that record usage, and the run times that supervisors measure for them.

use std::collections::BTreeMap;

use gpu_agent_core::MeteredGpus;
use specs::id::LeaseId;
use specs::random::Rng;
use specs::unit::Millis;
use specs::version::ClusterVersion;

use super::accounts;
use crate::world::oracle::RunTime;
use crate::world::setup::raise_to;
use crate::world::{NodeRef, World};

impl World {
    /// Some of the first site's peers keep an earlier version. A month ends on each wall clock
    /// within a minute.
    pub(crate) fn enable_usage(&mut self, seed: u64) {
        let mut rng = Rng::of(seed, "usage");
        self.oracle.run_times = Some(BTreeMap::new());
        for site in (0..self.sites.len()).filter(|site| *site == 0 || rng.chance(850)) {
            raise_to(self, site, ClusterVersion::USAGE);
        }
        for machine in &mut self.machines {
            machine.clock.set_before_month_end(Millis(rng.range(0, 60_000)));
        }
    }

    pub(crate) fn measure_start(&mut self, at: NodeRef, lease: LeaseId) {
        let Some(process) = self.node(at).processes.get(&lease) else { return };
        let used_milli = process.gpus.len() as u64 * process.share();
        let job = self.sites.iter().find_map(|site| site.log.job(&process.known.job));
        let time = RunTime {
            known: process.known.clone(),
            account: job.map(|job| accounts::of(&job.spec())),
            gpu_milli: self
                .oracle
                .billing
                .exclusive
                .get(&(at, lease))
                .copied()
                .unwrap_or(used_milli),
            used_milli,
            since: self.clock(self.node(at).machine),
            ran: None,
            is_reported: false,
        };
        if let Some(times) = &mut self.oracle.run_times {
            times.insert((at, lease), time);
        }
    }

    pub(crate) fn measure_end(&mut self, at: NodeRef, lease: LeaseId) {
        let now = self.clock(self.node(at).machine);
        if let Some(time) = self.oracle.run_times.as_mut().and_then(|it| it.get_mut(&(at, lease))) {
            time.ran = Some(now.since(time.since));
        }
    }

    pub(crate) fn measured_time(&self, at: NodeRef, time: &RunTime) -> Millis {
        time.ran.unwrap_or_else(|| self.clock(self.node(at).machine).since(time.since))
    }

    /// Passes the supervisors' measurements to the agent.
    pub(crate) fn update_meter(&mut self, at: NodeRef) {
        let now = self.clock(self.node(at).machine);
        let Some(times) = &self.oracle.run_times else { return };
        let Some(runner) = &mut self.sites[at.site].nodes[at.node].runner else { return };
        for lease in runner.running().chain(runner.ended()).collect::<Vec<_>>() {
            let Some(time) = times.get(&(at, lease)) else { continue };
            let meter = runner.meter();
            meter.add(time.since, lease, MeteredGpus { indexes: &[], milli: 0 });
            meter.handle_start(lease, time.since);
            if time.ran.is_some() {
                meter.handle_end(now, lease, time.ran);
            }
        }
    }
}
