//! A job avoids nodes that lack its working directory, also for preemption, backfill and burn-ins.

use federation_core::{Command, CreateReservation, JobPhase, Reply};
use specs::gpu::BurnInTier::{T2, T3};
use specs::id::{JobId, NodeId};
use specs::job::JobSpec;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::client::JobState;

use crate::common::{Site, job};
use crate::queue::proof_demands::{burn_in_requests, demands, proving, report};

const HOUR: u64 = 3_600_000;
const JOB: u128 = 1;

/// Starts the job, fails it for a missing directory, and waits out its backoff. Returns the node.
fn fail_for_directory(site: &mut Site, spec: JobSpec) -> NodeId {
    site.submit(JOB, spec);
    site.poll();
    let node = nodes_of(site, JOB).remove(0);
    site.end(JOB, Millis(0), &Outcome::of(Ending::Refused, "not here").by(Cause::Directory));
    site.now += 1;
    node
}

fn nodes_of(site: &Site, id: u128) -> Vec<NodeId> {
    let job = site.state.jobs.get(&JobId(id)).unwrap();
    let JobPhase::Leased(_) = job.phase else { return vec![] };
    job.attempts.last().map(|it| it.nodes.clone()).unwrap_or_default()
}

/// Nodes of one GPU each.
fn berlin(nodes: &[&str]) -> Site {
    let mut site = Site::builder("berlin").version(ClusterVersion::ENDINGS).build();
    nodes.iter().for_each(|node| site.add_node(node, "b200", 1));
    site
}

fn plain(priority: u32) -> JobSpec {
    JobSpec { priority, account: None, ..job("acme", 1, 1) }
}

#[test]
fn burn_ins_are_requested_on_other_nodes() {
    let mut site = proving("berlin", ClusterVersion::ENDINGS);
    for (node, tier) in [("n1", T3), ("n2", T2)] {
        site.add_node(node, "b200", 1);
        report(&mut site, node, &[(tier, 1)]);
    }
    assert_eq!(fail_for_directory(&mut site, demands(1, 1, T3, 24)).as_str(), "n1");
    assert_eq!(burn_in_requests(&site.proposals()), [("n2".to_owned(), vec![0], T3)]);
}

#[test]
fn backfill_holds_other_nodes() {
    let mut site = berlin(&["n1", "n2"]);
    site.submit(2, JobSpec { time_limit: Millis(HOUR), ..plain(50) });
    site.poll();
    site.start(2);
    let lacking = fail_for_directory(&mut site, plain(50));
    for _ in 0..5 {
        site.now += 1_000;
        site.poll();
    }
    assert_eq!(nodes_of(&site, JOB), []);
    assert_eq!(site.leader.kept().map(|(_, nodes, ..)| nodes.to_vec()), Some(nodes_of(&site, 2)));
    site.submit(3, plain(50));
    site.poll();
    assert_eq!(nodes_of(&site, 3), [lacking], "others may run where it cannot");
}

#[test]
fn victims_are_chosen_on_other_nodes() {
    let mut site = berlin(&["n1", "n2"]);
    site.submit(2, plain(50));
    site.poll();
    site.start(2);
    site.now += 500;
    let lacking = fail_for_directory(&mut site, plain(90));
    // This job would be the cheapest victim.
    site.submit(3, plain(50));
    site.poll();
    assert_eq!(nodes_of(&site, 3), [lacking]);
    site.start(3);
    for _ in 0..5 {
        site.now += 1_000;
        site.poll();
    }
    assert_eq!([2, 3].map(|id| site.state_of(id)), [JobState::Stopping, JobState::Running]);
}

#[test]
fn a_retry_uses_another_reserved_node() {
    let mut site = berlin(&["n1", "n2"]);
    site.set_quota("acme", None, 0, 100);
    let reservation = CreateReservation {
        name: "demo".parse().unwrap(),
        account: "acme".parse().unwrap(),
        class: None,
        gpus: GpuCount(2),
        nodes: ["n1", "n2"].map(|node| node.parse().unwrap()).to_vec(),
        start: Timestamp(site.now),
        end: Timestamp(site.now + HOUR),
        beside_jobs: false,
        by: "ops".into(),
        at: Timestamp(site.now),
        evicts: false,
        is_maintenance: false,
        later: vec![],
    };
    assert_eq!(site.apply(Command::CreateReservation(reservation)), Reply::Done);
    let first = fail_for_directory(&mut site, job("acme", 1, 1));
    site.poll();
    let second = nodes_of(&site, JOB);
    assert!(!second.is_empty() && second != [first]);
}

#[test]
fn burn_ins_are_requested_in_a_class_that_quota_allows() {
    let mut site = proving("berlin", ClusterVersion::ENDINGS);
    for (node, class, tier) in [("n1", "b200", T3), ("n2", "h200", T2)] {
        site.add_node(node, class, 1);
        report(&mut site, node, &[(tier, 1)]);
    }
    site.set_quota("acme", Some("b200"), 0, 0);
    site.submit(1, demands(1, 1, T3, 24));
    assert_eq!(burn_in_requests(&site.proposals()), [("n2".to_owned(), vec![0], T3)]);
}

#[test]
fn a_retry_returns_to_the_only_node_that_fits() {
    let mut site = berlin(&["n1"]);
    site.add_node("n2", "b200", 4);
    let big = JobSpec { account: None, ..job("acme", 1, 4) };
    let node = fail_for_directory(&mut site, big);
    site.now += 5_000;
    site.poll();
    assert_eq!(nodes_of(&site, JOB), [node]);
}

#[test]
fn backlog_behind_a_job_that_avoids_a_node_keeps_its_priority() {
    let mut site = berlin(&["n1", "n2"]);
    let lacking = fail_for_directory(&mut site, JobSpec { array: 2_000, ..plain(90) });
    site.submit(5_000, plain(10));
    for next in JOB + 2..JOB + 6 {
        site.poll();
        assert_eq!(nodes_of(&site, next), std::slice::from_ref(&lacking));
        site.finish(next);
    }
}
