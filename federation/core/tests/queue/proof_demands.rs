//! Jobs' demands on the proofs of their GPUs: tier and age.

use federation_core::{
    Command, CordonGpu, JobPhase, Leader, RecordHealth, RequestBurnIns, SetTrust, gpu_views, why,
};
use specs::codec::{Blob, Message, OrDefault};
use specs::gpu::{
    BurnInTier, GpuHealth, GpuReport, GpuState, HealthProof, InventorySource, ProofNeed,
    ProofSummary, SignedProof,
};
use specs::id::{GpuIndex, Incarnation, JobId};
use specs::job::{JobSpec, NodeRequirements};
use specs::site::Trust;
use specs::unit::{Instant, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::NodeReport;

use crate::common::{Site, job, node_report};

const HOUR: u64 = 3_600_000;
const T2: BurnInTier = BurnInTier::T2;
const T3: BurnInTier = BurnInTier::T3;

pub(crate) fn proving(name: &str, version: ClusterVersion) -> Site {
    let mut site = Site::builder(name).version(version).trust(Trust::Proven).build();
    site.set_quota("acme", None, 0, 99);
    site.now = 1_000 * HOUR;
    site
}

pub(crate) fn demands(nodes: u32, gpus: u32, tier: BurnInTier, hours: u64) -> JobSpec {
    let proof = Some(ProofNeed { tier, age_max: Millis(hours * HOUR) });
    JobSpec {
        needs: OrDefault(NodeRequirements { proof, ..NodeRequirements::default() }),
        ..job("acme", nodes, gpus)
    }
}

/// The signed proof of a GPU.
pub(crate) fn proof_of(site: &Site, node: &str, index: u16, passed: &ProofSummary) -> SignedProof {
    let statement = HealthProof {
        site: site.state.own().unwrap().clone(),
        node: node.parse().unwrap(),
        index: GpuIndex(index),
        uuid: "GPU-1".into(),
        product: "NVIDIA B200".into(),
        tier: passed.tier,
        kernels: Blob(vec![1; 32]),
        passed_at: passed.at,
        valid_for: Millis(7 * 24 * HOUR),
        agent: "test".into(),
        baseline: String::new(),
    };
    let blob = Blob::default;
    SignedProof { body: Blob(statement.encode()), signature: blob(), certificate: blob().into() }
}

/// The node's agent reports, for each GPU, the tier that it passed and how many hours ago.
pub(crate) fn report(site: &mut Site, node: &str, proofs: &[(BurnInTier, u64)]) {
    let at = site.now;
    let gpus = (0u16..).zip(proofs).map(|(index, (tier, hours))| {
        let health = GpuHealth::new(GpuIndex(index), GpuState::Healthy, "");
        let ago = Millis(hours * HOUR);
        // The agent's clock is a day behind.
        let passed = ProofSummary { tier: *tier, at: Timestamp(at - ago.0 - 24 * HOUR), ago };
        let proof = proof_of(site, node, index, &passed);
        let proof = Some(proof);
        let passed = Some(passed);
        GpuReport { health, proof, due: None, last: None, passed, earlier: None }
    });
    let health: Vec<GpuReport> = gpus.collect();
    report_health(site, node, health);
}

pub(crate) fn report_of(node: &str, health: Vec<GpuReport>) -> NodeReport {
    let mut report = NodeReport { health, ..node_report(node) };
    report.inventory.source = InventorySource::Nvml;
    report.inventory.address.clear();
    report.inventory.version.clear();
    report
}

pub(crate) fn report_health(site: &mut Site, node: &str, health: Vec<GpuReport>) {
    let report = report_of(node, health);
    let now = Instant(site.now);
    let at = Timestamp(site.now);
    let leader: &mut Leader = &mut site.leader;
    let commands = leader.handle_node_report(now, at, &site.state, &report).unwrap();
    for command in commands {
        site.apply(command);
    }
}

fn gpus_of(site: &Site, id: u128) -> Vec<(String, u16)> {
    let JobPhase::Leased(leased) = &site.state.jobs.get(&JobId(id)).unwrap().phase else {
        return vec![];
    };
    let lease = site.state.leases.get(&leased.lease).unwrap();
    let gpus = lease.parts.iter().flat_map(|part| {
        part.gpus.iter().map(|gpu| (part.node.to_string(), gpu.0)).collect::<Vec<_>>()
    });
    gpus.collect()
}

pub(crate) fn burn_in_requests(commands: &[Command]) -> Vec<(String, Vec<u16>, BurnInTier)> {
    let request = |it: &Command| {
        let Command::RequestBurnIns(RequestBurnIns { node, gpus, tier }) = it else { return None };
        Some((node.to_string(), gpus.iter().map(|gpu| gpu.0).collect(), *tier))
    };
    commands.iter().filter_map(request).collect()
}

#[test]
fn a_job_starts_only_on_gpus_that_meet_its_demand() {
    let mut site = proving("berlin", ClusterVersion::DEMANDS);
    site.add_node("n1", "b200", 4);
    report(&mut site, "n1", &[(T2, 1), (T3, 30), (T3, 1), (T2, 30)]);
    site.submit(1, demands(1, 1, T3, 0));
    site.submit(2, demands(1, 1, T3, 24));
    site.submit(3, demands(1, 2, T2, 24));
    site.poll();
    let reported = [1, 2, 3].map(|id| gpus_of(&site, id));
    let on = |gpus: &[u16]| gpus.iter().map(|gpu| ("n1".to_owned(), *gpu)).collect::<Vec<_>>();
    assert_eq!(reported[..2], [on(&[1]), on(&[2])], "by tier, then by tier and age");
    assert_eq!(reported[2], [], "one young GPU is not two");
    site.submit(4, job("acme", 1, 1));
    site.poll();
    assert_eq!(gpus_of(&site, 4), on(&[0]), "who demands nothing takes any that is not wished for");
}

#[test]
fn a_proof_that_ages_while_a_job_waits_is_rejected() {
    let mut site = proving("berlin", ClusterVersion::DEMANDS);
    site.add_node("n1", "b200", 1);
    report(&mut site, "n1", &[(T2, 23)]);
    site.submit(1, job("acme", 1, 1));
    site.poll();
    site.submit(2, demands(1, 1, T2, 24));
    site.now += 2 * HOUR;
    // A repeated report does not make the proof younger.
    report(&mut site, "n1", &[(T2, 25)]);
    site.finish(1);
    site.poll();
    assert_eq!(gpus_of(&site, 2), []);
    // The proof is young enough for the plan, but too old when the plan is applied.
    let mut late = proving("giga", ClusterVersion::DEMANDS);
    late.add_node("n1", "b200", 1);
    report(&mut late, "n1", &[(T2, 23)]);
    late.submit(2, demands(1, 1, T2, 24));
    let mut planned = late.proposals();
    for command in &mut planned {
        if let Command::CommitPlan(plan) = command {
            plan.at = Timestamp(plan.at.0 + 2 * HOUR);
        }
    }
    assert!(planned.iter().any(|it| matches!(it, Command::CommitPlan(_))));
    for command in planned {
        late.apply(command);
    }
    assert_eq!(gpus_of(&late, 2), [], "the log looks again");
}

#[test]
fn missing_proofs_are_reported_and_requested() {
    let mut site = proving("berlin", ClusterVersion::DEMANDS);
    site.add_node("n1", "b200", 2);
    site.add_node("n2", "b200", 2);
    report(&mut site, "n1", &[(T2, 1), (T2, 1)]);
    report(&mut site, "n2", &[(T3, 30), (T2, 1)]);
    site.submit(1, demands(1, 2, T3, 24));
    let commands = site.proposals();
    let job = site.state.jobs.get(&JobId(1)).unwrap().clone();
    let reported = why(&site.state, &mut site.leader, Instant(site.now), &job).remove(0);
    let expected = "4 of 4 free GPUs have no t3 proof younger than 24 h";
    assert_eq!(reported.constraint, expected, "{reported:?}");
    let requested = burn_in_requests(&commands);
    assert_eq!(requested, [("n1".to_owned(), vec![0, 1], T3)], "as many as it needs, on one node");
    for command in commands {
        site.apply(command);
    }
    assert_eq!(burn_in_requests(&site.proposals()), [], "not again while they are wished");
}

#[test]
fn held_nodes_are_burnt_in_for_their_job() {
    let mut site = proving("berlin", ClusterVersion::DEMANDS);
    for (id, node) in [(1, "n1"), (2, "n2")] {
        site.add_node(node, "b200", 2);
        report(&mut site, node, &[(T3, 1), (T2, 1)]);
        site.submit(id, JobSpec { time_limit: Millis(HOUR), ..job("acme", 1, 2) });
        site.poll();
        site.start(id);
    }
    let mut spec = demands(2, 1, T3, 24);
    spec.needs.0.exclusive = true;
    site.submit(3, spec);
    for _ in 0..5 {
        site.now += 1_000;
        site.poll();
    }
    assert_eq!(site.leader.kept().map(|(job, ..)| job), Some(JobId(3)));
    site.finish(1);
    site.finish(2);
    let requested = burn_in_requests(&site.proposals());
    assert_eq!(requested, ["n1", "n2"].map(|node| (node.to_owned(), vec![1], T3)));
}

#[test]
fn useless_burn_ins_are_not_requested() {
    let mut site = proving("berlin", ClusterVersion::DEMANDS);
    site.add_node("n1", "b200", 8);
    report(&mut site, "n1", &[(T2, 1); 8]);
    // The first of eight is too old when the last has passed.
    let mut spec = demands(1, 8, T3, 0);
    spec.needs.0.proof.as_mut().unwrap().age_max = Millis(HOUR / 2);
    site.submit(1, spec);
    assert_eq!(burn_in_requests(&site.proposals()), []);
    // Declared GPUs cannot be burnt in.
    let mut declared = proving("hall", ClusterVersion::DEMANDS);
    declared.apply(Command::SetTrust(SetTrust { trust: Trust::Declared }));
    declared.add_node("n1", "b200", 8);
    report(&mut declared, "n1", &[]);
    declared.submit(1, demands(1, 1, T2, 1));
    assert_eq!(burn_in_requests(&declared.proposals()), []);
    // An agent of an earlier release would not answer.
    let mut other = proving("giga", ClusterVersion::DEMANDS);
    other.add_node("n1", "b200", 1);
    report(&mut other, "n1", &[(T2, 1)]);
    other.leader = Leader::new(Instant(other.now), 2);
    other.submit(1, demands(1, 1, T3, 24));
    assert_eq!(burn_in_requests(&other.proposals()), []);
}

#[test]
fn proofs_are_not_recorded_below_their_version() {
    let mut site = proving("berlin", ClusterVersion::SITES);
    site.add_node("n1", "b200", 1);
    report(&mut site, "n1", &[(T3, 1)]);
    let proven = |site: &Site| {
        site.state
            .nodes
            .values()
            .flat_map(|node| node.gpus.clone())
            .filter_map(|it| it.proven)
            .count()
    };
    assert_eq!(proven(&site), 0);
    site.raise_to(ClusterVersion::DEMANDS);
    report(&mut site, "n1", &[(T3, 1)]);
    assert_eq!(proven(&site), 1, "it is told with every report");
    let before = site.state.revision;
    report(&mut site, "n1", &[(T3, 1)]);
    assert_eq!(site.state.revision, before, "and taken in once");
    let discovered = GpuHealth::new(GpuIndex(0), GpuState::Discovered, "its proof has expired");
    let reported = GpuReport {
        health: discovered,
        proof: None,
        due: None,
        last: None,
        passed: None,
        earlier: None,
    };
    report_health(&mut site, "n1", vec![reported]);
    assert_eq!(proven(&site), 0, "and forgotten with the proof");
}

#[test]
fn a_proof_is_shown_once_the_log_agrees_with_it() {
    let mut site = proving("berlin", ClusterVersion::DEMANDS);
    site.add_node("n1", "b200", 1);
    let statement = HealthProof {
        site: "berlin".parse().unwrap(),
        node: "n1".parse().unwrap(),
        index: GpuIndex(0),
        uuid: String::new(),
        product: "NVIDIA B200".into(),
        tier: T2,
        kernels: Blob(vec![1]),
        passed_at: Timestamp(1),
        valid_for: Millis(HOUR),
        agent: "test".into(),
        baseline: String::new(),
    };
    let blob = Blob::default;
    let body = Blob(statement.encode());
    let proof = Some(SignedProof { body, signature: blob(), certificate: blob().into() });
    let health = GpuHealth::new(GpuIndex(0), GpuState::Healthy, "");
    let reported = GpuReport { health, proof, due: None, last: None, passed: None, earlier: None };
    let shown = |site: &Site| {
        let view = gpu_views(&site.state, Some(&site.leader)).remove(0);
        (view.state, view.proof.map(|proof| proof.tier), view.fit)
    };
    let report = report_of("n1", vec![reported]);
    let now = Instant(site.now);
    let at = Timestamp(site.now);
    let commands = site.leader.handle_node_report(now, at, &site.state, &report).unwrap();
    assert_eq!(shown(&site), (Some(GpuState::Discovered), None, false), "the leader alone knows");
    commands.into_iter().for_each(|it| drop(site.apply(it)));
    assert_eq!(shown(&site), (Some(GpuState::Healthy), Some(T2), true));
    // The log says quarantined, although the leader still has the proof.
    let found = GpuHealth::new(GpuIndex(0), GpuState::Quarantined, "it is lost");
    let record = RecordHealth {
        node: "n1".parse().unwrap(),
        incarnation: Incarnation(1),
        gpus: vec![found],
        ended: vec![],
        at,
        proven: vec![],
    };
    site.apply(Command::RecordHealth(record));
    assert_eq!(shown(&site), (Some(GpuState::Quarantined), None, false));
}

#[test]
fn the_age_of_a_proof_is_corrected_after_a_clock_change() {
    let mut site = proving("berlin", ClusterVersion::PEER_PROOFS);
    site.add_node("n1", "b200", 1);
    let passed_at = Timestamp(site.now - HOUR);
    let report_age = |site: &mut Site, minutes: u64| {
        let ago = Millis(HOUR + minutes * 60_000);
        let passed = ProofSummary { tier: T2, at: passed_at, ago };
        let proof = Some(proof_of(site, "n1", 0, &passed));
        let health = GpuHealth::new(GpuIndex(0), GpuState::Healthy, "");
        let passed = Some(passed);
        let report = GpuReport { health, proof, due: None, last: None, passed, earlier: None };
        report_health(site, "n1", vec![report]);
        let node = site.state.nodes.values().next().unwrap();
        node.gpus[0].proven.clone().unwrap()
    };
    let first = report_age(&mut site, 0);
    assert_eq!(first.at, passed_at);
    site.now += 30 * 60_000;
    assert_eq!(report_age(&mut site, 0), first, "clocks that differ a little change nothing");
    for set_to in [site.now + 22 * 24 * HOUR, site.now - 7 * HOUR] {
        site.now = set_to;
        let reported = report_age(&mut site, 30);
        assert_eq!(reported.at, Timestamp(site.now - HOUR - 30 * 60_000));
        assert!(reported.number > first.number, "a home asks for it again");
    }
}

#[test]
fn releasing_a_suspect_gpu_does_not_cover_a_later_fault() {
    let mut site = proving("berlin", ClusterVersion::ENDINGS);
    site.add_node("n1", "b200", 1);
    let report_state = |site: &mut Site, state| {
        let health = GpuHealth::new(GpuIndex(0), state, "why");
        let none =
            GpuReport { health, proof: None, due: None, last: None, passed: None, earlier: None };
        report_health(site, "n1", vec![none]);
    };
    let let_go = |site: &mut Site| {
        let it = CordonGpu { node: "n1".parse().unwrap(), index: GpuIndex(0), why: None };
        site.apply(Command::CordonGpu(it));
    };
    let reported = |site: &Site, supports_limits: bool| {
        let report = NodeReport { supports_limits, ..report_of("n1", vec![]) };
        site.leader.node_orders(Instant(site.now), &site.state, &report).unwrap().released
    };
    report_state(&mut site, GpuState::Suspect);
    let_go(&mut site);
    let all = vec![GpuIndex(0)];
    assert_eq!((reported(&site, true), reported(&site, false)), (all.clone(), vec![]));
    report_state(&mut site, GpuState::Quarantined);
    assert_eq!(reported(&site, true), vec![]);
    let_go(&mut site);
    assert_eq!((reported(&site, true), reported(&site, false)), (all.clone(), all));
}
