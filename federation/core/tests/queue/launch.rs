//! Jobs that start on, or end with, their first node; the features that they need; their ports.

use std::collections::{BTreeMap, BTreeSet};

use federation_core::{Command, JobPhase, Lease, RecordFeatures, RecordParts, job_view};
use specs::codec::OrDefault;
use specs::id::{Incarnation, JobId, NodeId};
use specs::job::{JobFeature, JobSpec, LaunchOptions};
use specs::jobfile::{API_VERSION, KIND, RawJobFile, RawMetadata, RawPodGang, RawSpec};
use specs::unit::{Instant, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptPhase, AttemptReport, DesiredState, Ending, Outcome};
use specs::wire::client::JobState;

use crate::common::{Site, job};

fn site() -> Site {
    Site::builder("berlin").version(ClusterVersion::FEATURES).build()
}

pub(super) fn support_all_features(site: &mut Site, node: &str) {
    let features = JobFeature::ALL.iter().map(|it| it.number()).collect();
    let node = node.parse().unwrap();
    let incarnation = Incarnation(1);
    site.apply(Command::RecordFeatures(RecordFeatures { node, incarnation, features }));
}

fn driver_job(nodes: u32) -> JobSpec {
    let launch = LaunchOptions { starts_on_first: true, ..LaunchOptions::default() };
    let mut spec = JobSpec { launch: OrDefault(launch), ..job("ada", nodes, 1) };
    spec.require_features();
    spec
}

/// A site where job 1 runs on all nodes.
fn running_driver_job(nodes: u32) -> Site {
    running(site(), driver_job(nodes))
}

/// A site where a PyTorchJob with a master and two workers runs.
fn running_pytorch_job(ends_with: &str) -> Site {
    let mut file = RawJobFile {
        api_version: API_VERSION.into(),
        kind: KIND.into(),
        metadata: RawMetadata { name: "train".into(), labels: BTreeMap::new() },
        spec: RawSpec::default(),
        warnings: None,
    };
    let first_host = Some("master".into());
    let gang = RawPodGang { kind: "pytorch".into(), first_host, ..RawPodGang::default() };
    file.spec.kubernetes.get_or_insert_default().gang = Some(gang);
    file.spec.replicas.nodes = Some(3);
    file.spec.run.image = Some("trainer".into());
    file.spec.run.ends_with = Some(ends_with.into());
    let site = Site::builder("berlin").version(ClusterVersion::WORKLOADS).build();
    running(site, file.try_into().unwrap())
}

fn running(mut site: Site, spec: JobSpec) -> Site {
    for nth in 1..=spec.nodes {
        let node = format!("n{nth}");
        site.add_node(&node, "b200", 1);
        support_all_features(&mut site, &node);
    }
    site.submit(1, spec);
    site.poll();
    site.start(1);
    site
}

fn lease_of(site: &Site, id: u128) -> Lease {
    let JobPhase::Leased(leased) = &site.state.jobs.get(&JobId(id)).unwrap().phase else {
        panic!("job {id} has no lease");
    };
    site.state.leases.get(&leased.lease).unwrap().clone()
}

/// The part of a job on its node with that rank ends.
fn end_part(site: &mut Site, id: u128, rank: usize, outcome: Outcome) {
    let lease = lease_of(site, id);
    let node: NodeId = lease.parts[rank].node.clone();
    let at = Timestamp(site.now);
    let report = AttemptReport {
        lease: lease.id,
        phase: AttemptPhase::Ended,
        outcome: Some(outcome),
        started_at: at,
        ended_at: at,
    };
    let record = RecordParts {
        node,
        incarnation: Incarnation(1),
        attempts: vec![report],
        at,
        readings: Vec::new(),
    };
    site.apply(Command::RecordParts(record));
}

fn exit_code(site: &Site, id: u128) -> Option<i32> {
    job_view(&site.state, site.state.jobs.get(&JobId(id)).unwrap(), None).exit_code
}

#[test]
fn a_job_with_a_driver_ends_when_the_driver_has_ended() {
    for code in [0, 3] {
        let mut site = running_driver_job(2);
        end_part(&mut site, 1, 0, Outcome::exited(code, 0));
        assert!(lease_of(&site, 1).stop.is_some(), "the other node is told to stop");
        end_part(&mut site, 1, 1, Outcome::of(Ending::Stopped, ""));
        assert_eq!(site.state_of(1), JobState::Finished);
        assert_eq!(exit_code(&site, 1), Some(code));
    }
}

#[test]
fn exit_codes_of_workers_do_not_count() {
    let mut site = running_driver_job(3);
    end_part(&mut site, 1, 2, Outcome::exited(1, 0));
    assert_eq!(lease_of(&site, 1).stop, None);
    end_part(&mut site, 1, 0, Outcome::exited(0, 0));
    end_part(&mut site, 1, 1, Outcome::exited(143, 15));
    assert_eq!(exit_code(&site, 1), Some(0));
}

#[test]
fn a_worker_pod_that_fails_before_its_master_fails_the_job() {
    for ends_with in ["all", "first"] {
        let mut site = running_pytorch_job(ends_with);
        end_part(&mut site, 1, 2, Outcome::exited(3, 0));
        assert!(lease_of(&site, 1).stop.is_some());
        end_part(&mut site, 1, 0, Outcome::exited(0, 0));
        end_part(&mut site, 1, 1, Outcome::of(Ending::Stopped, ""));
        assert_eq!(exit_code(&site, 1), Some(3));
    }
}

#[test]
fn a_worker_pod_that_fails_after_its_master_has_succeeded_changes_nothing() {
    for ends_with in ["all", "first"] {
        let mut site = running_pytorch_job(ends_with);
        end_part(&mut site, 1, 0, Outcome::exited(0, 0));
        end_part(&mut site, 1, 2, Outcome::exited(3, 0));
        assert_eq!(lease_of(&site, 1).stop.is_some(), ends_with == "first");
        end_part(&mut site, 1, 1, Outcome::exited(0, 0));
        assert_eq!(exit_code(&site, 1), Some(0));
    }
}

#[test]
fn a_lost_worker_node_still_ends_the_attempt() {
    let mut site = running_driver_job(2);
    end_part(&mut site, 1, 1, Outcome::of(Ending::Lost, "its agent ended"));
    assert!(lease_of(&site, 1).stop.is_some());
    end_part(&mut site, 1, 0, Outcome::of(Ending::Stopped, ""));
    assert_eq!(site.state_of(1), JobState::Queued, "it is tried again");
}

#[test]
fn a_worker_exit_code_does_not_hide_a_lost_node() {
    let mut site = running_driver_job(3);
    end_part(&mut site, 1, 1, Outcome::exited(1, 0));
    end_part(&mut site, 1, 2, Outcome::of(Ending::Lost, "its agent ended"));
    end_part(&mut site, 1, 0, Outcome::of(Ending::Stopped, ""));
    assert_eq!(site.state_of(1), JobState::Queued);
}

#[test]
fn a_driver_that_exits_because_its_workers_were_stopped_has_not_finished() {
    let mut site = running_driver_job(2);
    end_part(&mut site, 1, 0, Outcome::exited(0, 0));
    end_part(&mut site, 1, 1, Outcome::of(Ending::Fenced, "its lease was about to run out"));
    assert_eq!(site.state_of(1), JobState::Queued);
}

#[test]
fn a_driver_result_is_kept_when_its_workers_are_fenced_later() {
    let mut site = running_driver_job(2);
    end_part(&mut site, 1, 0, Outcome::exited(0, 0));
    site.now += 60_000;
    end_part(&mut site, 1, 1, Outcome::of(Ending::Fenced, "its lease ran out"));
    assert_eq!(exit_code(&site, 1), Some(0));
}

#[test]
fn a_spec_that_lost_its_feature_at_an_older_site_is_invalid() {
    let spec = JobSpec { launch: OrDefault::default(), ..driver_job(2) };
    assert!(spec.check().unwrap_err().reason.contains("startsOn: first"));
}

#[test]
fn a_job_waits_for_nodes_that_support_its_features() {
    let mut site = site();
    site.add_node("n1", "b200", 1);
    site.submit(1, driver_job(1));
    site.poll();
    assert_eq!(site.state_of(1), JobState::Queued);
    let why = federation_core::never(&site.state, &mut site.leader, &driver_job(1)).remove(0);
    assert!(
        why.constraint.contains("startsOn: first") && why.change.contains("upgrade"),
        "{why:?}"
    );
    support_all_features(&mut site, "n1");
    site.poll();
    assert_eq!(site.state_of(1), JobState::Starting);
}

#[test]
fn an_agent_downgraded_after_placement_gets_no_launch() {
    let mut site = site();
    site.add_node("n1", "b200", 1);
    support_all_features(&mut site, "n1");
    site.submit(1, driver_job(1));
    site.poll();
    let without_features = site.report_checkpoints("n1".parse().unwrap(), Vec::new());
    let orders =
        site.leader.node_orders(Instant(site.now), &site.state, &without_features).unwrap();
    assert_eq!(orders.leases[0].want, DesiredState::Stop);
    assert_eq!(orders.leases[0].launch, None);
}

#[test]
fn leases_on_one_node_have_different_ports() {
    let mut site = site();
    site.add_node("n1", "b200", 40);
    for id in 1..=40 {
        site.submit(id, job("ada", 1, 1));
    }
    site.poll();
    let ports: BTreeSet<u32> = (1..=40).map(|id| lease_of(&site, id).first_port).collect();
    assert_eq!(ports.len(), 40);
    // Enough further leases that the port blocks wrap around.
    for id in 41..=700 {
        end_part(&mut site, id - 1, 0, Outcome::exited(0, 0));
        site.submit(id, job("ada", 1, 1));
        site.poll();
        let port = lease_of(&site, id).first_port;
        assert!((1..40).all(|other| lease_of(&site, other).first_port != port));
    }
    assert!(ports.iter().all(|port| (20_000..29_500).contains(port)));
}

#[test]
fn a_gang_knows_the_addresses_of_its_nodes() {
    let mut site = site();
    site.add_node("n1", "b200", 1);
    site.add_node("n2", "b200", 1);
    site.submit(1, job("ada", 2, 1));
    site.poll();
    assert_eq!(specs::job::host_list::expand(&lease_of(&site, 1).hosts).len(), 2);
}
