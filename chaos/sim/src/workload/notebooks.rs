//! A user who stops a notebook and starts it again at once, at home or at a peer.

use specs::job::JobSpec;
use specs::job::expose::ExposeSpec;
use specs::job::files::{CheckpointSpec, FileSpec};
use specs::job::notebook::NOTEBOOK_FOLDER;
use specs::unit::GpuCount;
use specs::version::ClusterVersion;

use crate::world::World;

impl World {
    /// Sometimes cancels the site's notebook, and returns its next start in place of `job`.
    pub(super) fn restart_notebook(&mut self, site: usize, job: &JobSpec) -> Option<JobSpec> {
        let has_notebooks = self.sites[site].log.latest().version >= ClusterVersion::ENDPOINTS
            && self.files.stores_of(site).next().is_some();
        if !has_notebooks || !self.files.rng.chance(400) {
            return None;
        }
        self.stop_notebook(site);
        let mut spec = JobSpec { grace: job.grace, retries: job.retries, ..notebook() };
        spec.placement.spill = true;
        spec.placement.sites.clone_from(&job.placement.sites);
        Some(spec)
    }

    pub(super) fn stop_notebook(&mut self, site: usize) {
        if let Some(last) = self.files.oracle.notebook_starts.get(&site).and_then(|it| it.last()) {
            self.cancel_job(site, *last);
        }
    }
}

fn notebook() -> JobSpec {
    let name = "lab".parse().expect("the name is valid");
    let checkpoint = CheckpointSpec {
        path: NOTEBOOK_FOLDER.into(),
        logs: Vec::new(),
        own_restore: None,
        omits_outputs: false,
        keep: 1,
        is_sharded: false,
    };
    let mut spec = JobSpec {
        gpus_per_node: GpuCount(1),
        expose: Some(Box::new(ExposeSpec { is_personal: true, ..ExposeSpec::named(name) })),
        files: Some(Box::new(FileSpec { checkpoint: Some(checkpoint), ..FileSpec::default() })),
        ..JobSpec::sample()
    };
    spec.require_features();
    spec
}
