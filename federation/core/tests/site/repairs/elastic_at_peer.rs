//! An elastic job at a peer: its first size, recalls of some nodes, failures and growth.

use federation_core::{
    Command, CreateReservation, Leader, Reply, RequestReboots, lend_rule_command,
};
use specs::id::JobId;
use specs::job::elastic::ElasticSize;
use specs::job::{Colocation, JobSpec, TopologyLevel};
use specs::site::Notice;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::Checkpoint;
use specs::wire::client::LendRuleRequest;
use specs::wire::node::NodeReboot;

use super::lab::{GANG, Lab, SOON, long_job, sweep};
use crate::common::{Site, elastic_gang, gang};

const SECOND: Millis = Millis(1_000);
const MINUTE: Millis = Millis(60_000);
const OWNER: u128 = 50;

fn host_with(nodes: usize) -> Lab {
    let mut lab = Lab::at_peer(nodes);
    lab.host.raise_to(ClusterVersion::ELASTIC);
    lab.home().raise_to(ClusterVersion::ELASTIC);
    let notice = Some(Notice { span: Some(MINUTE) });
    set_rule(&mut lab, &LendRuleRequest { notice, ..LendRuleRequest::default() });
    lab.run(SECOND);
    lab
}

/// The guest runs on the first four nodes, and needs two.
fn with_guest(nodes: usize) -> Lab {
    let mut lab = host_with(nodes);
    lab.start(GANG, elastic_gang(2, 4));
    lab
}

fn set_rule(lab: &mut Lab, request: &LendRuleRequest) {
    let Site { state, leader, .. } = &lab.host;
    let command = lend_rule_command(state, leader, request, lab.host.wall()).unwrap();
    assert_eq!(lab.host.apply(Command::SetLendRule(command)), Reply::Done);
}

fn lend(lab: &mut Lab, gpus: u32) {
    set_rule(lab, &LendRuleRequest { gpus: Some(GpuCount(gpus)), ..LendRuleRequest::default() });
}

fn start_owner(lab: &mut Lab, spec: JobSpec) {
    lab.host.submit(OWNER, spec);
    lab.run(SOON);
    assert!(!lab.nodes(OWNER).is_empty());
}

/// The size of each attempt.
fn sizes(lab: &mut Lab, id: u128) -> Vec<usize> {
    let job = lab.home().state.jobs.get(&JobId(id)).unwrap();
    job.attempts.iter().map(|attempt| attempt.nodes.len()).collect()
}

fn granted_gpus(lab: &Lab) -> usize {
    lab.host.state.grants.values().flat_map(|grant| &grant.slots).map(|it| it.gpus.len()).sum()
}

#[test]
fn nodes_lend_rules_and_quota_each_bound_the_size_and_the_grants() {
    for (nodes, lent, quota) in [(5, 64, 64), (8, 47, 64), (8, 64, 47)] {
        let mut lab = host_with(nodes);
        lend(&mut lab, lent);
        lab.home().set_quota("ada", None, 0, quota);
        let elastic = Some(ElasticSize { max: 8, min: 2, step: 2 });
        lab.start(GANG, JobSpec { elastic, ..elastic_gang(2, 8) });
        lab.run(MINUTE);
        assert_eq!(sizes(&mut lab, GANG), [4], "{nodes} {lent} {quota}");
        assert_eq!(granted_gpus(&lab), 32);
    }
}

#[test]
fn nodes_that_arrive_one_by_one_cause_one_start() {
    let mut lab = host_with(1);
    lab.start(GANG, elastic_gang(2, 8));
    assert_eq!(granted_gpus(&lab), 0);
    for number in 1..6 {
        lab.add_node(&format!("n{number}"), "");
        lab.run(SECOND);
    }
    lab.run(SOON);
    assert_eq!(sizes(&mut lab, GANG), [6]);
}

#[test]
fn a_job_leaves_its_home_only_for_a_larger_size() {
    for (lent, at_host) in [(16, 0), (24, 3)] {
        let mut lab = host_with(4);
        lend(&mut lab, lent);
        lab.home().add_node("h0", "b200", 8);
        lab.home().add_node("h1", "b200", 8);
        lab.run(SECOND);
        lab.start(GANG, elastic_gang(1, 4));
        assert_eq!(lab.nodes(GANG).len(), at_host);
        assert_eq!(sizes(&mut lab, GANG), [at_host.max(2)]);
    }
}

#[test]
fn an_older_host_gets_only_the_full_size() {
    let mut lab = Lab::at_peer(3);
    lab.home().raise_to(ClusterVersion::ELASTIC);
    lab.start(GANG, elastic_gang(2, 4));
    assert!(lab.why(GANG).contains("only at its full size"), "{}", lab.why(GANG));
    lab.add_node("n3", "");
    lab.run(SOON);
    lab.lose("n0");
    lab.run(MINUTE.times(2));
    assert_eq!(sizes(&mut lab, GANG), [4]);
}

#[test]
fn a_guest_shrinks_for_the_owner_and_grows_after_it() {
    let mut lab = with_guest(4);
    start_owner(&mut lab, gang(2, 8));
    assert_eq!(lab.nodes(GANG), ["n0", "n1"]);
    lab.host.finish(OWNER);
    lab.run(SOON);
    assert_eq!(granted_gpus(&lab), 16);
    lab.run(MINUTE.times(2));
    assert_eq!(sizes(&mut lab, GANG), [4, 2, 4]);
    assert_eq!(lab.home().state.jobs.get(&JobId(GANG)).unwrap().losses, 0);
}

#[test]
fn the_owner_uses_free_nodes_first() {
    let mut lab = with_guest(6);
    start_owner(&mut lab, gang(3, 8));
    assert_eq!(lab.nodes(GANG), ["n0", "n1", "n2"]);
}

#[test]
fn kept_nodes_that_stop_first_go_to_no_other_job_even_under_new_leaders() {
    let mut lab = with_guest(4);
    lab.add_home("paris").submit(200, sweep(4));
    lab.start(100, sweep(4));
    lab.saving = vec!["n2", "n3"];
    lab.host.submit(OWNER, gang(2, 8));
    lab.run(SOON);
    lab.host.leader = Leader::new(lab.host.instant(), 2);
    lab.home().leader = Leader::new(lab.host.instant(), 2);
    lab.home().poll();
    lab.run(SOON);
    lab.saving.clear();
    lab.run(SOON);
    assert_eq!(lab.nodes(OWNER), ["n2", "n3"]);
    assert_eq!(lab.nodes(GANG), ["n0", "n1"]);
}

#[test]
fn further_jobs_of_the_owner_extend_the_same_recall() {
    for (jobs, expected) in [(1, vec![5, 2]), (2, vec![5])] {
        let mut lab = host_with(5);
        lab.start(GANG, elastic_gang(2, 5));
        lab.saving = vec!["n0", "n4"];
        lab.host.submit(OWNER, JobSpec { array: 2, ..long_job(8) });
        lab.run(SECOND);
        lab.host.submit(OWNER + 2, JobSpec { array: jobs, ..long_job(8) });
        lab.run(SECOND);
        lab.saving.clear();
        lab.run(SOON);
        assert!(lab.host.state.jobs.values().all(|job| !job.is_queued()));
        assert_eq!(sizes(&mut lab, GANG), expected);
    }
}

#[test]
fn two_guests_shrink_before_a_cheaper_one_stops() {
    for is_rule in [false, true] {
        let mut lab = with_guest(8);
        lab.start(2, elastic_gang(2, 3));
        lab.start(3, long_job(8));
        if is_rule {
            lend(&mut lab, 40);
            lab.run(SOON);
        } else {
            start_owner(&mut lab, gang(3, 8));
        }
        assert_eq!([GANG, 2, 3].map(|id| sizes(&mut lab, id)), [vec![4, 2], vec![3, 2], vec![1]]);
        assert_eq!(granted_gpus(&lab), 40);
    }
}

#[test]
fn a_lower_limit_shrinks_a_protected_guest_after_its_minimum_run() {
    let mut lab = host_with(4);
    set_rule(&mut lab, &LendRuleRequest { min_run: Some(MINUTE), ..LendRuleRequest::default() });
    lab.start(GANG, elastic_gang(2, 4));
    lend(&mut lab, 16);
    lend(&mut lab, 24);
    lab.run(SOON);
    assert_eq!(lab.nodes(GANG).len(), 4);
    lab.run(MINUTE);
    assert_eq!(sizes(&mut lab, GANG), [4, 3]);
}

#[test]
fn a_reservation_takes_only_its_node() {
    let mut lab = with_guest(4);
    lab.host.set_quota("acme", None, 0, 8);
    let now = lab.host.now;
    let reservation = CreateReservation {
        name: "demo".parse().unwrap(),
        account: "acme".parse().unwrap(),
        class: None,
        gpus: GpuCount::ZERO,
        nodes: vec!["n1".parse().unwrap()],
        start: Timestamp(now + 2 * MINUTE.0),
        end: Timestamp(now + 60 * MINUTE.0),
        by: "ada".into(),
        at: Timestamp(now),
        beside_jobs: false,
        evicts: false,
        is_maintenance: false,
        later: Vec::new(),
    };
    assert_eq!(lab.host.apply(Command::CreateReservation(reservation)), Reply::Done);
    lab.run(MINUTE.times(2));
    assert_eq!(lab.nodes(GANG), ["n0", "n2", "n3"]);
}

#[test]
fn a_failure_uses_a_spare_and_otherwise_shrinks_without_a_preemption() {
    let mut lab = with_guest(6);
    lab.start(2, long_job(1));
    lab.lose("n0");
    lab.lose("n1");
    assert_eq!(sizes(&mut lab, GANG), [4, 4, 3]);
    assert_eq!(lab.nodes(2), ["n4"]);
    lab.add_node("n6", "");
    lab.run(MINUTE);
    assert_eq!(sizes(&mut lab, GANG), [4, 4, 3, 4]);
}

#[test]
fn a_colocated_guest_is_granted_only_nodes_of_its_rack() {
    let mut lab = host_with(0);
    lab.add_node("a0", "a");
    lab.add_node("a1", "a");
    let mut spec = elastic_gang(2, 4);
    spec.needs.0.together =
        Some(Colocation { level: TopologyLevel::Rack, required: true, group_nodes: 0 });
    lab.start(GANG, spec);
    ["b0", "b1", "b2"].iter().for_each(|node| lab.add_node(node, "b"));
    lab.run(MINUTE);
    assert_eq!(granted_gpus(&lab), 16);
    lab.add_node("a2", "a");
    lab.run(SOON);
    assert_eq!(lab.nodes(GANG), ["a0", "a1", "a2"]);
}

#[test]
fn a_dead_node_does_not_use_up_the_lend_limit() {
    let mut lab = with_guest(4);
    lend(&mut lab, 32);
    lab.lose("n0");
    lab.add_node("n4", "");
    lab.run(MINUTE);
    assert_eq!(sizes(&mut lab, GANG), [4, 3, 4]);
}

#[test]
fn an_owner_that_returns_every_90_seconds_causes_few_restarts() {
    let mut lab = with_guest(4);
    for id in OWNER..OWNER + 12 {
        lab.host.submit(id, gang(2, 8));
        lab.run(SOON);
        lab.host.finish(id);
        lab.run(Millis(90_000).minus(SOON));
    }
    assert!(lab.attempts(GANG) <= 10, "{:?}", sizes(&mut lab, GANG));
}

#[test]
fn the_survivors_of_two_groups_in_one_rack_form_a_group() {
    let mut lab = host_with(0);
    let elastic = Some(ElasticSize { max: 6, min: 2, step: 2 });
    let mut spec = JobSpec { elastic, ..elastic_gang(2, 6) };
    spec.needs.0.together =
        Some(Colocation { level: TopologyLevel::Rack, required: true, group_nodes: 2 });
    ["a0", "a1", "b0", "b1"].iter().for_each(|node| lab.add_node(node, &node[..1]));
    lab.start(GANG, spec);
    ["a2", "a3"].iter().for_each(|node| lab.add_node(node, "a"));
    lab.run(MINUTE);
    lab.kill("a0");
    lab.lose("a3");
    lab.fence("a0");
    lab.run(SOON);
    assert_eq!(sizes(&mut lab, GANG), [4, 6, 4]);
}

#[test]
fn only_a_queued_job_of_its_priority_that_fits_beside_it_delays_growth() {
    for (nodes, priority, expected) in [(2, 50, 2), (2, 49, 3), (3, 50, 3)] {
        let mut lab = host_with(3);
        lab.start(2, JobSpec { priority: 50, ..long_job(8) });
        lab.start(GANG, JobSpec { priority: 50, ..elastic_gang(2, 4) });
        lab.start(3, JobSpec { priority, ..gang(nodes, 8) });
        lab.add_node("n3", "");
        lab.run(MINUTE);
        assert_eq!(lab.nodes(GANG).len(), expected, "{nodes} nodes at priority {priority}");
    }
}

#[test]
fn a_guest_with_hours_of_unsaved_work_grows_after_its_next_checkpoint() {
    let mut lab = with_guest(3);
    lab.host.advance(MINUTE.times(120));
    lab.home().advance(MINUTE.times(120));
    lab.add_node("n3", "");
    lab.run(SOON);
    assert_eq!(granted_gpus(&lab), 24);
    let checkpoint = Checkpoint { lease: lab.host.state.last_lease, at: lab.host.wall() };
    lab.host.report_checkpoints("n0".parse().unwrap(), vec![checkpoint]);
    lab.run(SOON);
    assert_eq!(sizes(&mut lab, GANG), [3, 4]);
}

#[test]
fn a_growing_guest_claims_its_new_node_before_the_host_reports_the_stop() {
    let mut lab = with_guest(3);
    lab.add_node("n3", "");
    let is_growing = (0..240).any(|_| {
        lab.run(Millis(250));
        lab.home().state.jobs.get(&JobId(GANG)).unwrap().attempts[0].grows_to > 0
    });
    assert!(is_growing);
    lab.home().submit(100, long_job(8));
    for _ in 0..4 {
        lab.home().advance(SECOND);
        lab.home().poll();
        lab.host.advance(SECOND);
    }
    lab.run(SOON);
    assert_eq!(sizes(&mut lab, GANG), [3, 4]);
}

#[test]
fn no_job_grows_onto_a_node_that_awaits_a_reboot() {
    for mut lab in [Lab::at_home(2), host_with(2)] {
        lab.host.raise_to(ClusterVersion::ELASTIC);
        lab.start(GANG, elastic_gang(2, 4));
        lab.add_node("n2", "");
        lab.add_node("n3", "");
        let request = NodeReboot {
            nodes: ["n2", "n3"].map(|name| name.parse().unwrap()).into(),
            parallel: 1,
            why: "new kernel".into(),
            deadline: None,
            seen: lab.host.state.revision,
        };
        let reboots = RequestReboots { request, by: "ops".into(), at: lab.host.wall() };
        assert_eq!(lab.host.apply(Command::RequestReboots(reboots)), Reply::Done);
        lab.run(MINUTE);
        assert_eq!(sizes(&mut lab, GANG), [2]);
    }
}
