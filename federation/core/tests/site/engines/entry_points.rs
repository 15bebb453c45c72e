//! Which engines get a job that has an image and no command.

use specs::job::container::ContainerSpec;
use specs::job::{JobFeature, JobSpec};
use specs::version::ClusterVersion;
use specs::wire::agent::NodeReport;
use specs::wire::engine::{EngineDescription, EngineReport, PodSupport};
use specs::wire::image::ContainerSupport;

use super::{NEXT_PLAN, description, site_with_engine};
use crate::common::{Site, gang};

fn report(site: &mut Site, reads_entry_points: bool) {
    let pods = Some(PodSupport { has_image: false, has_guest_image: false, reads_entry_points });
    let description = EngineDescription { pods, ..description() };
    let engine = EngineReport { description, allocations: Vec::new(), advice: Vec::new() };
    let report = NodeReport {
        engine: Some(Box::new(engine)),
        features: JobFeature::ALL.iter().map(ToString::to_string).collect(),
        containers: Some(ContainerSupport::of_pod()),
        ..site.next_report("hpc", 1, 0, vec![])
    };
    site.deliver(&report);
    site.advance(NEXT_PLAN);
}

#[test]
fn an_entry_point_needs_the_site_version_and_an_engine_that_reads_it() {
    let mut site = site_with_engine("berlin");
    site.raise_to(ClusterVersion::SLURM_COMMANDS);
    report(&mut site, true);
    let mut spec =
        JobSpec { container: Some(Box::new(ContainerSpec::of("a.test/x"))), ..gang(1, 1) };
    spec.require_features();
    site.submit(1, JobSpec { command: Vec::new(), ..spec.clone() });
    site.submit(2, spec);
    assert_eq!(site.requested_jobs(), [2]);

    site.raise_to(ClusterVersion::WORKLOADS);
    report(&mut site, false);
    assert_eq!(site.requested_jobs(), [2]);
    assert!(site.why_text(1).contains("needs a `command`"), "{}", site.why_text(1));

    report(&mut site, true);
    assert_eq!(site.requested_jobs(), [2, 1]);
    let pods = site.state.open_requests().filter_map(|request| request.spec.pod.as_ref());
    assert_eq!(pods.map(|pod| pod.runs_entry_point).collect::<Vec<_>>(), [false, true]);
}
