//! Kubernetes workloads: gangs with a master or fixed ports, and jobs with an init container.

use specs::job::container::ContainerSpec;
use specs::job::pod::PodOptions;
use specs::job::pod::gang::{GangKind, PodGang};
use specs::job::{GPU_MILLI, JobSpec};
use specs::random::Rng;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::engine::PodSupport;

use crate::world::World;
use crate::world::clusters::InitContainer;
use crate::world::setup::raise_to;

const INIT_CONTAINER: &str = r#"{"initContainers":[{"name":"fetch","image":"busybox"}]}"#;

impl World {
    /// Some of the first site's peers keep an earlier version, and an engine without pods.
    pub(crate) fn enable_pods(&mut self) {
        for site in 0..self.sites.len() {
            if site > 0 && self.rng_images.chance(200) {
                continue;
            }
            raise_to(self, site, ClusterVersion::WORKLOADS);
            if let Some(cluster) = self.clusters.by_site.get_mut(&site) {
                cluster.description.pods = Some(PodSupport {
                    has_image: true,
                    has_guest_image: true,
                    reads_entry_points: true,
                });
            }
        }
    }

    /// A job with passed fields may spill here, although a real controller would refuse it.
    pub(super) fn draw_pod(&mut self, site: usize, spec: &mut JobSpec) {
        if self.sites[site].log.latest().version < ClusterVersion::WORKLOADS
            || spec.launch.starts_on_first
        {
            return;
        }
        let rng = &mut self.rng_images;
        let mut pod = PodOptions::default();
        if spec.nodes > 1 && rng.chance(800) {
            pod.gang = Some(draw_gang(rng));
            spec.launch.0.ends_with_first |= rng.chance(200);
        }
        if self.clusters.has_pods(site) && rng.chance(300) {
            pod.passed = INIT_CONTAINER.into();
        }
        if pod == PodOptions::default() {
            return;
        }
        spec.container = Some(Box::new(ContainerSpec::of("public.example/trainer")));
        spec.pod = Some(Box::new(pod));
        spec.require_features();
    }

    /// Starts the allocation's init container, if it has one that has not run. Returns its run time.
    pub(super) fn start_init_container(&mut self, site: usize, id: usize) -> Option<Millis> {
        let allocation = &mut self.clusters.of(site).allocations[id];
        if allocation.order.pod.as_ref()?.options.passed.is_empty() || allocation.init.is_some() {
            return None;
        }
        let runs_for = Millis(self.rng_images.range(100, 25_000));
        let fails = self.rng_images.chance(300);
        allocation.init = Some(InitContainer { started_at: self.now, runs_for, fails });
        let state = self.sites[site].log.latest();
        if let Some(request) = state.node_requests.get(&allocation.order.request) {
            let attempt = &request.spec.attempt;
            let gpu_micros = runs_for.0 * u64::from(request.spec.shape.gpus().0 * GPU_MILLI);
            *self.oracle.init_times.entry((attempt.job, attempt.epoch)).or_default() += gpu_micros;
            *self.oracle.init_failures.entry(attempt.job).or_default() |= fails;
        }
        Some(runs_for)
    }
}

fn draw_gang(rng: &mut Rng) -> PodGang {
    let has_master = rng.chance(600);
    PodGang {
        kind: if has_master { GangKind::PyTorch } else { GangKind::Indexed },
        first_host: if has_master { "train-master-0".into() } else { String::new() },
        host_prefix: "train-worker-".into(),
        subdomain: String::new(),
        namespace: String::new(),
        first: None,
        first_services: Vec::new(),
        processes_per_node: 0,
        has_fixed_ports: rng.chance(700),
        pods_per_job: 0,
    }
}
