//! Elastic gangs, and the short jobs that take their nodes.

use specs::job::elastic::ElasticSize;
use specs::job::{JobSpec, ResumePolicy};
use specs::random::Rng;
use specs::unit::{GpuCount, Millis};
use specs::version::ClusterVersion;

use super::{accounts, driver_gangs, node_attributes};
use crate::world::elastic::ENDLESS_COMMAND;
use crate::world::setup::raise_to;
use crate::world::{Event, World};

const EARLY_MILLIS: u64 = 7_000;
const SIZES: [ElasticSize; 6] = [
    ElasticSize { min: 1, max: 3, step: 1 },
    ElasticSize { min: 1, max: 5, step: 1 },
    ElasticSize { min: 1, max: 5, step: 2 },
    ElasticSize { min: 2, max: 4, step: 1 },
    ElasticSize { min: 2, max: 4, step: 2 },
    ElasticSize { min: 2, max: 6, step: 1 },
];

impl World {
    /// Some of the first site's peers keep an earlier version. The wall clocks differ by seconds,
    /// because a larger difference postpones growth beyond the run.
    pub(crate) fn enable_elastic_jobs(&mut self, seed: u64) {
        let mut rng = Rng::of(seed, "elastic jobs");
        for site in 0..self.sites.len() {
            if self.sites[site].log.latest().version < ClusterVersion::REPAIRS {
                continue;
            }
            raise_to(self, site, ClusterVersion::DATA);
            if site == 0 || rng.chance(900) {
                raise_to(self, site, ClusterVersion::ELASTIC);
                self.enable_network_checks(site, &mut rng);
            }
        }
        for site in [0, 1, rng.index(2)] {
            self.schedule_in(rng.range(3_000, EARLY_MILLIS), Event::Submit { site });
        }
        for machine in &mut self.machines {
            machine.clock.set_before_month_end(Millis(rng.range(20_000, 23_000)));
        }
    }

    /// The first jobs of the first site are usually elastic.
    pub(super) fn draw_in_elastic_world(&mut self, site: usize) -> JobSpec {
        let version = self.sites[site].log.latest().version;
        let is_early = site == 0 && self.now.0 <= EARLY_MILLIS;
        let rng = &mut self.rng_work;
        let mut spec = JobSpec {
            nodes: rng.pick(&[1, 1, 1, 2, 2, 4]),
            gpus_per_node: GpuCount(rng.pick(&[1, 2, 2, 2])),
            priority: rng.pick(&[30, 60, 60]),
            grace: Millis(rng.range(0, 1_200)),
            retries: rng.pick(&[0, 1, 1_000, 1_000, 1_000, 1_000]),
            ..JobSpec::sample()
        };
        spec.placement.spill = rng.chance(if site == 0 { 900 } else { 300 });
        if self.knobs.accounts.is_some() {
            accounts::draw(rng, &mut spec, self.knobs.job_max);
        }
        if version >= ClusterVersion::ELASTIC && rng.chance(if is_early { 900 } else { 200 }) {
            make_elastic(rng, &mut spec, is_early);
        }
        if self.knobs.has_node_attributes {
            node_attributes::draw(rng, &mut spec);
        }
        if self.knobs.lends_cpu_and_memory {
            node_attributes::draw_cpu_and_memory(rng, &mut spec);
        }
        if version >= ClusterVersion::FEATURES && rng.chance(200) {
            driver_gangs::draw(rng, &mut spec);
        }
        self.draw_secret(site, &mut spec);
        spec.require_features();
        self.note(|world| format!("{} is to get {spec:?}", world.sites[site].name));
        spec
    }
}

fn make_elastic(rng: &mut Rng, spec: &mut JobSpec, is_early: bool) {
    let sizes = rng.pick(&SIZES);
    spec.elastic = Some(sizes);
    spec.nodes = sizes.max;
    spec.preemptible = None;
    spec.priority = rng.pick(&[0, 30, 30]);
    let min_run = Millis(rng.range(1_000, 3_000));
    spec.resume = Some(ResumePolicy { at_any_site: rng.chance(850), min_run });
    if rng.chance(if is_early { 900 } else { 200 }) {
        spec.command = vec![ENDLESS_COMMAND.into()];
        spec.time_limit = Millis::ZERO;
    }
}
