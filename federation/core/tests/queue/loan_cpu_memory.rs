//! The CPU and memory that granted GPUs carry for guests.

use federation_core::{
    Command, GrantPart, JobPhase, ReclaimGpus, Reply, ReturnGrant, SetVersion, why,
};
use specs::codec::OrDefault;
use specs::id::{GrantId, JobId};
use specs::job::{JobSpec, NodeRequirements};
use specs::unit::Instant;
use specs::version::ClusterVersion;
use specs::wire::agent::NodeFacts;

use crate::common::{Site, job};
use crate::queue::loan_requirements::{CPU, MEMORY, asks, exchange, facts, nodes_of, sites};

const SHARE: u32 = CPU / 2;

fn beside(cpu_milli: u32, memory_mib: u32) -> NodeRequirements {
    NodeRequirements { cpu_milli, memory_mib, ..NodeRequirements::default() }
}

/// A job with one GPU and that much CPU.
fn one(cpu_milli: u32) -> JobSpec {
    JobSpec { needs: OrDefault(beside(cpu_milli, 0)), ..job("acme", 1, 1) }
}

fn both_new() -> (Site, Site) {
    sites(ClusterVersion::DEMANDS, ClusterVersion::DEMANDS)
}

fn why_at_giga(berlin: &mut Site, id: u128) -> String {
    let job = berlin.state.jobs.get(&JobId(id)).unwrap().clone();
    let reasons = why(&berlin.state, &mut berlin.leader, Instant(berlin.now), &job);
    let of_giga = reasons.into_iter().find(|it| it.site.as_str() == "giga").unwrap();
    format!("{}: {}", of_giga.constraint, of_giga.change)
}

fn guests(giga: &Site) -> Vec<u128> {
    let guests = giga.state.leases.values().filter(|lease| !giga.state.is_own(&lease.home));
    guests.map(|lease| lease.job.0).collect()
}

#[test]
fn a_loan_gets_at_most_the_cpu_and_memory_of_its_gpus() {
    let (mut berlin, mut giga) = both_new();
    berlin.submit(2, asks(1, beside(CPU, MEMORY)));
    berlin.submit(3, asks(1, beside(CPU + 1, 0)));
    berlin.submit(4, asks(1, beside(0, MEMORY + 1)));
    berlin.submit(5, one(SHARE));
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.holding([2, 3, 4, 5]), [2, 5]);
    assert_eq!(guests(&giga), [2, 5]);
    let reason = why_at_giga(&mut berlin, 3);
    assert!(
        reason.contains("a loan of 2 GPU(s) per node comes with 32 CPUs and 200000 MiB"),
        "{reason}"
    );
    assert!(reason.ends_with("at most 32 CPUs and 200000 MiB per node"), "{reason}");
}

#[test]
fn an_exclusive_loan_needs_all_gpus_of_its_nodes() {
    let (mut berlin, mut giga) = both_new();
    let alone = NodeRequirements { exclusive: true, ..NodeRequirements::default() };
    giga.submit(7, job("acme", 1, 1));
    giga.poll();
    berlin.submit(2, asks(2, NodeRequirements { cpu_milli: CPU, ..alone.clone() }));
    berlin.submit(3, JobSpec { needs: OrDefault(alone), ..job("acme", 1, 1) });
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.holding([2, 3]), [2]);
    assert_eq!(guests(&giga), [2]);
    let nodes = nodes_of(&berlin, 2);
    for node in &nodes {
        let node = giga.state.nodes.get(&node.parse().unwrap()).unwrap();
        assert!(node.alone.is_some());
    }
    let reason = why_at_giga(&mut berlin, 3);
    assert!(reason.contains("the nodes have 2, the job asks 1: 2 GPUs per node"), "{reason}");
    giga.finish_guest(2);
    assert!(giga.state.nodes.values().all(|node| node.alone.is_none()));
}

#[test]
fn guests_of_a_home_share_one_pool_per_node() {
    let (mut berlin, mut giga) = both_new();
    berlin.submit(2, asks(1, beside(CPU, 0)));
    exchange(&mut berlin, &mut giga);
    let node = nodes_of(&berlin, 2);
    giga.finish_guest(2);
    giga.report_to(&mut berlin);
    // The grant remains. One job requests more than a GPU's share, another one the rest.
    berlin.submit(3, one(SHARE + 8_000));
    berlin.poll();
    berlin.submit(4, one(SHARE - 7_999));
    berlin.submit(5, one(SHARE - 8_000));
    berlin.poll();
    assert_eq!(nodes_of(&berlin, 3), node);
    assert_eq!(nodes_of(&berlin, 5), node);
    assert_eq!(berlin.holding([4]), [], "one thousandth too much");
    giga.report_to(&mut berlin);
    assert_eq!(guests(&giga), [3, 5]);
}

#[test]
fn local_jobs_cannot_use_granted_cpu() {
    let (mut berlin, mut giga) = both_new();
    for node in ["g2", "g3", "g4"] {
        let node = node.parse().unwrap();
        let drain = true;
        giga.apply(Command::DrainNode(federation_core::DrainNode { node, drain, note: None }));
    }
    berlin.submit(2, one(1_000));
    exchange(&mut berlin, &mut giga);
    assert_eq!(guests(&giga), [2]);
    giga.submit(7, one(SHARE + 1));
    giga.poll();
    assert_eq!(giga.holding([7]), [], "of its own it has half a node");
    giga.submit(8, one(SHARE));
    giga.poll();
    assert_eq!(giga.holding([8]), [8]);
}

#[test]
fn cpu_of_local_jobs_is_not_granted() {
    let (mut berlin, mut giga) = both_new();
    for node in ["g2", "g3", "g4"] {
        let node = node.parse().unwrap();
        let drain = true;
        giga.apply(Command::DrainNode(federation_core::DrainNode { node, drain, note: None }));
    }
    giga.submit(7, one(SHARE + 1));
    giga.poll();
    berlin.submit(2, one(SHARE));
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.holding([2]), [], "what is left is less than its GPU should carry");
    // A job that requests only GPUs gets one that carries nothing.
    berlin.submit(3, job("acme", 1, 1));
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.holding([2, 3]), [3]);
}

#[test]
fn a_grant_stays_while_guests_use_its_cpu() {
    let (mut berlin, mut giga) = both_new();
    // Two grants of one GPU each, on one node.
    berlin.submit(2, one(SHARE));
    exchange(&mut berlin, &mut giga);
    berlin.submit(3, one(SHARE));
    exchange(&mut berlin, &mut giga);
    assert_eq!(nodes_of(&berlin, 2), nodes_of(&berlin, 3));
    for id in [2, 3] {
        giga.finish_guest(id);
    }
    giga.report_to(&mut berlin);
    berlin.submit(4, one(CPU));
    berlin.poll();
    giga.report_to(&mut berlin);
    assert_eq!(guests(&giga), [4]);
    let grants: Vec<GrantId> = giga.state.grants.keys().copied().collect();
    assert_eq!(grants.len(), 2);
    let JobPhase::Loaned(loan) = &berlin.state.jobs.get(&JobId(4)).unwrap().phase.clone() else {
        panic!("it has left")
    };
    let idle = grants.into_iter().find(|grant| loan.slots[0].grant != *grant).unwrap();
    let give = Command::ReturnGrant(ReturnGrant { peer: "giga".parse().unwrap(), grant: idle });
    let reply = berlin.apply(give.clone());
    assert_eq!(reply, Reply::NoOp("loans use what the grant carries"));
    let take = Command::ExpireGrant(federation_core::ExpireGrant { grant: idle });
    assert_eq!(giga.apply(take.clone()), Reply::NoOp("guests use the grant"));
    let slot = giga.state.grants.get(&idle).unwrap().slots[0].clone();
    let parts = vec![GrantPart { grant: idle, node: slot.node, gpus: slot.gpus }];
    assert!(matches!(giga.apply(Command::ReclaimGpus(ReclaimGpus { parts })), Reply::NoOp(_)));
    giga.finish_guest(4);
    giga.report_to(&mut berlin);
    assert_eq!(berlin.apply(give), Reply::Done);
    assert_eq!(giga.apply(take), Reply::Done);
}

#[test]
fn below_the_version_at_either_side_cpu_and_memory_stay_at_home() {
    let old = ClusterVersion::SITES;
    for (home, host) in [(old, ClusterVersion::DEMANDS), (ClusterVersion::DEMANDS, old)] {
        let (mut berlin, mut giga) = sites(home, host);
        berlin.submit(2, one(1_000));
        berlin.submit(3, job("acme", 1, 2));
        berlin.submit(
            4,
            asks(1, NodeRequirements { exclusive: true, ..NodeRequirements::default() }),
        );
        exchange(&mut berlin, &mut giga);
        assert_eq!(berlin.holding([2, 3, 4]), [3], "of a home at {home:?} and a host at {host:?}");
        let reason = why_at_giga(&mut berlin, 2);
        let wanted = if home == old { "version 7 of this site" } else { "its version is older" };
        assert!(reason.contains(wanted), "{reason}");
        let site = if home == old { &mut berlin } else { &mut giga };
        let held = site.state.held.values().flat_map(|held| &held.slots);
        assert!(held.into_iter().all(|slot| slot.cpu_milli == 0 && slot.node_gpus.0 == 0));
        let carries = site.state.nodes.values().flat_map(|node| &node.gpus).any(|gpu| gpu.carries);
        assert!(!carries, "no field of a later version");
    }
}

#[test]
fn an_old_grant_carries_cpu_after_its_node_restarts() {
    let (mut berlin, mut giga) = sites(ClusterVersion::DEMANDS, ClusterVersion::SITES);
    berlin.submit(2, job("acme", 1, 2));
    exchange(&mut berlin, &mut giga);
    let node = nodes_of(&berlin, 2).remove(0);
    giga.finish_guest(2);
    let version = ClusterVersion::DEMANDS;
    assert_eq!(giga.apply(Command::SetVersion(SetVersion { version })), Reply::Done);
    giga.report_to(&mut berlin);
    berlin.submit(3, asks(1, beside(CPU, 0)));
    berlin.poll();
    assert_eq!(berlin.holding([3]), []);
    let facts = NodeFacts { cpu_milli: CPU, memory_mib: MEMORY, ..facts("r1", "old") };
    giga.register(&node, 2, "b200", 2, facts);
    giga.report_to(&mut berlin);
    berlin.poll();
    assert_eq!(nodes_of(&berlin, 3), [node]);
}

#[test]
fn a_host_refuses_a_loan_that_exceeds_its_pool() {
    let (mut berlin, mut giga) = both_new();
    berlin.submit(2, asks(1, beside(CPU, 0)));
    exchange(&mut berlin, &mut giga);
    let node = nodes_of(&berlin, 2).remove(0);
    giga.finish_guest(2);
    giga.report_to(&mut berlin);
    berlin.submit(3, asks(1, beside(CPU, 0)));
    berlin.poll();
    assert_eq!(berlin.holding([3]), [3]);
    // The node restarts with less CPU while the loan is in flight.
    let smaller = NodeFacts { cpu_milli: CPU - 2, memory_mib: MEMORY, ..facts("r1", "old") };
    giga.register(&node, 2, "b200", 2, smaller);
    giga.report_to(&mut berlin);
    assert_eq!(guests(&giga), Vec::<u128>::new(), "it was not started");
    giga.report_to(&mut berlin);
    let outcome = berlin.state.jobs.get(&JobId(3)).unwrap().attempts[0].outcome.clone();
    assert!(outcome.is_some_and(|it| it.detail.contains("carries but 31998 milli-CPU")));
}
