//! Jobs that pass fields to their pods: permissions, guests, and init containers.

use federation_core::{JobPhase, check_pod_fields};
use specs::id::JobId;
use specs::job::container::ContainerSpec;
use specs::job::pod::PodOptions;
use specs::job::{JobFeature, JobSpec};
use specs::site::Trust;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, NodeReport, Outcome};
use specs::wire::engine::{
    AllocationPhase, AllocationReport, EngineReport, PodSupport, StartupReport,
};

use super::{NEXT_PLAN, exchange, with_engine};
use crate::common::{Site, gang};

const INIT: &str = r#"{"initContainers":[{"name":"fetch","image":"busybox"}]}"#;

fn current_site(name: &str) -> Site {
    Site::builder(name).version(ClusterVersion::WORKLOADS).trust(Trust::Declared).build()
}

fn with_pods(name: &str) -> Site {
    let mut site = with_engine(current_site(name));
    site.pods_report(&[], None);
    site
}

fn passing(fields: &str) -> JobSpec {
    let mut spec = gang(1, 1);
    spec.container = Some(Box::new(ContainerSpec::of("busybox")));
    spec.pod = Some(Box::new(PodOptions { passed: fields.into(), ..PodOptions::default() }));
    spec.require_features();
    spec
}

fn all_features() -> Vec<String> {
    JobFeature::ALL.iter().map(ToString::to_string).collect()
}

impl Site {
    fn pods_report(&mut self, allowed: &[&str], startup: Option<&StartupReport>) {
        let engine = self.state.engines.values().next().unwrap();
        let mut description = engine.description.clone().unwrap();
        description.pods = Some(PodSupport {
            has_image: false,
            has_guest_image: false,
            reads_entry_points: false,
        });
        description.allowed_pod_fields = allowed.iter().map(ToString::to_string).collect();
        let allocations = self.state.open_requests().map(|request| AllocationReport {
            startup: startup.cloned().map(Box::new),
            ..AllocationReport::new(request.id, AllocationPhase::Running, "no data".into())
        });
        let engine =
            EngineReport { description, allocations: allocations.collect(), advice: Vec::new() };
        let report = self.next_report("hpc", 1, 0, vec![]);
        self.deliver(&NodeReport {
            engine: Some(Box::new(engine)),
            features: all_features(),
            ..report
        });
        self.advance(NEXT_PLAN);
        self.poll();
    }

    fn final_outcome(&self) -> Option<Outcome> {
        let JobPhase::Ended(ended) = &self.state.jobs.get(&JobId(1))?.phase else { return None };
        Some(ended.outcome.clone())
    }

    fn billed_seconds(&self) -> u64 {
        self.usage.iter().map(|it| it.record.gpu_micros).sum::<u64>() / 1_000_000
    }
}

#[test]
fn only_an_engine_with_all_permissions_gets_the_request() {
    let mut site = with_pods("berlin");
    let mut spec = passing(r#"{"hostIPC":true,"hostNetwork":true}"#);
    spec.placement.spill = false;
    let refusal = check_pod_fields(&site.state, &spec).unwrap_err().message;
    assert!(refusal.contains("`hostIPC`") && refusal.contains("`hostNetwork`"), "{refusal}");
    site.submit(1, spec.clone());
    site.pods_report(&["hostIPC"], None);
    assert_eq!(site.requested_jobs(), []);
    assert!(site.why_text(1).contains("--allow-pod-fields hostNetwork"), "{}", site.why_text(1));
    site.pods_report(&["hostIPC", "hostNetwork"], None);
    assert_eq!(check_pod_fields(&site.state, &spec), Ok(()));
    assert_eq!(site.requested_jobs(), [1]);
}

/// A home that skips its own check submits job 1 with passed fields, and job 2 without.
fn send_guests(host: &mut Site) {
    let mut home = current_site("berlin");
    home.join("giga");
    host.join("berlin");
    home.submit(1, passing(INIT));
    home.submit(2, passing(""));
    exchange(&mut home, host);
    exchange(&mut home, host);
}

#[test]
fn a_guest_with_passed_fields_gets_no_request() {
    let mut host = with_pods("giga");
    send_guests(&mut host);
    assert_eq!(host.requested_jobs(), [2]);
}

#[test]
fn a_guest_with_passed_fields_gets_no_lease() {
    let mut host = current_site("giga");
    host.start_agent("g1", 8);
    let report = host.next_report("g1", 1, 8, vec![]);
    host.deliver(&NodeReport { features: all_features(), ..report });
    send_guests(&mut host);
    assert_eq!(host.state.leases.values().map(|lease| lease.job.0).collect::<Vec<_>>(), [2]);
}

#[test]
fn a_failed_init_container_is_a_billed_attempt() {
    let mut site = with_pods("berlin");
    site.submit(1, passing(INIT));
    site.poll();
    let failure = Some(Outcome::exited(7, 0).by(Cause::Exit));
    site.pods_report(&[], Some(&StartupReport { held: Millis(9_000), is_running: false, failure }));
    let outcome = site.final_outcome().unwrap();
    assert_eq!(outcome.exit_code, 7);
    assert_eq!(outcome.detail, "no data");
    assert_eq!(site.billed_seconds(), 9);
    assert_eq!(site.requested_jobs(), []);
}

#[test]
fn a_long_init_container_is_billed_until_the_time_limit() {
    let mut site = with_pods("berlin");
    site.submit(1, JobSpec { time_limit: Millis(40 * 60_000), ..passing(INIT) });
    site.poll();
    for minutes in 1..=40 {
        assert_eq!(site.state.open_requests().map(|it| it.id.0).collect::<Vec<_>>(), [1]);
        site.advance(Millis(60_000));
        let held = Millis(minutes * 60_000);
        site.pods_report(&[], Some(&StartupReport { held, is_running: true, failure: None }));
    }
    assert_eq!(site.final_outcome().unwrap().cause(), Some(Cause::TimeLimit));
    assert_eq!(site.billed_seconds(), 40 * 60);
}
