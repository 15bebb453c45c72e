//! The failure history of nodes, and the gangs that avoid repeat offenders.

use federation_core::{CancelJob, Command, DrainNode, Leader, RenameNode, SuspectNode, node_view};
use specs::id::{GpuIndex, Incarnation, JobId, TokenId};
use specs::job::{Colocation, TopologyLevel};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, NodeTrouble, Outcome};
use specs::wire::client::NodeView;
use specs::wire::failure::{ClearNodeFailures, GpuFault, NODE_FAILURES_MAX};

use super::lab::{GANG, Lab, SOON, sweep};
use crate::common::{ended, gang, running};

const DAY: Millis = Millis(86_400_000);

fn upgraded(mut lab: Lab) -> Lab {
    lab.host.raise_to(ClusterVersion::ELASTIC);
    lab
}

fn view(lab: &Lab, name: &str) -> NodeView {
    let state = &lab.host.state;
    node_view(state, state.nodes.values().find(|it| it.id.as_str() == name).unwrap(), None)
}

fn counts(lab: &Lab) -> Vec<usize> {
    lab.host.state.nodes.values().map(|node| node.history.failures().count()).collect()
}

fn suspect(lab: &mut Lab, node: &str) {
    let node = node.parse().unwrap();
    let at = Some(lab.host.wall());
    lab.host.apply(Command::SuspectNode(SuspectNode { node, incarnation: Incarnation(1), at }));
}

/// The node loses its jobs, and returns at once.
fn crash(lab: &mut Lab, node: &str) {
    suspect(lab, node);
    lab.fence(node);
    lab.revive(node);
    lab.run(Millis(1_000));
}

fn cancel(lab: &mut Lab, id: u128) {
    lab.host.apply(Command::CancelJob(CancelJob { job: JobId(id), at: lab.host.wall() }));
    lab.run(Millis(1_000));
}

/// The node fails under that many gangs, each of which has all nodes.
fn fail_repeatedly(lab: &mut Lab, node: &str, times: usize) {
    for _ in 0..times {
        let id = 1_000 + u128::from(lab.host.now);
        lab.host.submit(id, gang(lab.host.state.nodes.len().try_into().unwrap(), 8));
        lab.run(Millis(1_000));
        crash(lab, node);
        cancel(lab, id);
    }
}

#[test]
fn a_lost_node_is_blamed_once_for_all_its_jobs_and_guests() {
    for mut lab in super::at_both_sites(3).map(upgraded) {
        lab.start(GANG, gang(3, 4));
        lab.start(100, sweep(12));
        crash(&mut lab, "n1");
        assert_eq!(counts(&lab), [0, 1, 0]);
        assert_eq!(view(&lab, "n1").failures[0].kind(), "lost");
    }
}

#[test]
fn an_earlier_site_version_records_nothing() {
    let mut lab = Lab::at_home(2);
    fail_repeatedly(&mut lab, "n0", 1);
    assert_eq!(counts(&lab), [0, 0]);
}

#[test]
fn a_short_silence_counts_only_if_it_ends_an_attempt() {
    let mut lab = upgraded(Lab::at_home(3));
    lab.start(GANG, gang(3, 8));
    suspect(&mut lab, "n1");
    assert_eq!(counts(&lab), [0, 0, 0]);
    lab.fail_task("n0");
    assert_eq!(counts(&lab), [0, 1, 0]);
}

#[test]
fn a_gpu_fault_and_the_crash_after_it_are_one_incident() {
    let mut lab = upgraded(Lab::at_home(2));
    lab.start(GANG, gang(2, 8));
    let lease = lab.host.state.last_lease;
    let mut report = lab.host.next_report("n1", 1, 8, vec![running(lease.0)]);
    report.gpu_faults = vec![GpuFault { lease, gpu: GpuIndex(3), why: "Xid 79".into() }];
    lab.host.deliver(&report);
    crash(&mut lab, "n1");
    assert_eq!(counts(&lab), [0, 1]);
    assert_eq!(view(&lab, "n1").failures[0].detail, "GPU 3: Xid 79");
}

#[test]
fn no_outcome_of_a_program_blames_its_node() {
    for cause in Cause::ALL {
        for ending in [Ending::Exited, Ending::Refused, Ending::Lost] {
            let mut lab = upgraded(Lab::at_home(1));
            lab.host.submit(GANG, gang(1, 8));
            lab.run(Millis(500));
            let outcome = Outcome { ending, ..Outcome::exited(1, 0) }.by(*cause);
            lab.host.heartbeat("n0", 1, 8, vec![ended(1, outcome)]);
            assert_eq!(counts(&lab), [0], "{cause} {ending}");
        }
    }
}

#[test]
fn a_drained_node_is_not_blamed() {
    let mut lab = upgraded(Lab::at_home(2));
    lab.start(GANG, gang(2, 8));
    let node = "n0".parse().unwrap();
    lab.host.apply(Command::DrainNode(DrainNode { node, drain: true, note: None }));
    crash(&mut lab, "n0");
    assert_eq!(counts(&lab), [0, 0]);
}

#[test]
fn an_outage_blames_no_node_even_if_the_others_were_idle() {
    let mut lab = upgraded(Lab::at_home(5));
    lab.start(GANG, gang(1, 8));
    crash(&mut lab, "n0");
    assert_eq!(counts(&lab), [1, 0, 0, 0, 0]);
    suspect(&mut lab, "n3");
    suspect(&mut lab, "n4");
    lab.run(SOON);
    assert_eq!(counts(&lab), [0; 5]);
}

#[test]
fn an_announced_restart_of_all_agents_is_no_outage() {
    let mut lab = upgraded(Lab::at_home(3));
    fail_repeatedly(&mut lab, "n0", 3);
    for node in ["n0", "n1", "n2"] {
        let mut report = lab.host.next_report(node, 1, 8, Vec::new());
        let cause_number = Cause::Node.number();
        report.trouble = Some(NodeTrouble {
            cause_number,
            why: "restart".into(),
            restarts: true,
            leaves: false,
        });
        lab.host.deliver(&report);
        lab.host.heartbeat(node, 2, 8, Vec::new());
    }
    for node in lab.host.state.nodes.values() {
        assert_eq!(node.incarnation, Incarnation(2));
        assert!(!node.history.is_restart_planned);
        assert_eq!(node.history.interrupted_at.is_some(), node.id.as_str() == "n0");
    }
    assert_eq!(counts(&lab), [3, 0, 0]);
}

#[test]
fn gangs_and_their_replacements_use_an_offender_last() {
    for mut lab in super::at_both_sites(4).map(upgraded) {
        fail_repeatedly(&mut lab, "n0", 3);
        lab.start(GANG, gang(2, 8));
        assert_eq!(lab.nodes(GANG), ["n1", "n2"]);
        lab.lose("n1");
        assert_eq!(lab.nodes(GANG), ["n3", "n2"]);
        lab.lose("n2");
        assert_eq!(lab.nodes(GANG), ["n3", "n0"]);
    }
}

#[test]
fn a_gang_leaves_an_offender_that_has_returned() {
    let mut lab = upgraded(Lab::at_home(3));
    fail_repeatedly(&mut lab, "n0", 2);
    lab.start(GANG, gang(2, 8));
    assert_eq!(lab.nodes(GANG), ["n0", "n1"]);
    crash(&mut lab, "n0");
    lab.run(SOON);
    assert_eq!(lab.nodes(GANG), ["n2", "n1"]);
}

#[test]
fn a_gang_takes_no_more_offenders_than_it_needs() {
    let mut lab = upgraded(Lab::at_home(6));
    fail_repeatedly(&mut lab, "n0", 3);
    fail_repeatedly(&mut lab, "n1", 3);
    lab.host.leader = Leader::new(lab.host.instant(), 2);
    lab.start(GANG, gang(5, 8));
    assert_eq!(lab.nodes(GANG), ["n1", "n2", "n3", "n4", "n5"]);
}

#[test]
fn a_preferred_rack_outweighs_an_offender() {
    let mut lab = upgraded(Lab::at_home(0));
    for (node, rack) in [("n0", "a"), ("n1", "a"), ("n2", "b")] {
        lab.add_node(node, rack);
    }
    fail_repeatedly(&mut lab, "n0", 3);
    let mut spec = gang(2, 8);
    let level = TopologyLevel::Rack;
    spec.needs.0.together = Some(Colocation { level, required: false, group_nodes: 0 });
    lab.start(GANG, spec);
    assert_eq!(lab.nodes(GANG), ["n0", "n1"]);
}

#[test]
fn a_fleet_that_fails_evenly_has_no_offender() {
    let mut lab = upgraded(Lab::at_home(2));
    fail_repeatedly(&mut lab, "n0", 3);
    lab.host.advance(DAY);
    fail_repeatedly(&mut lab, "n1", 2);
    assert_eq!(counts(&lab), [3, 2]);
    assert!(!view(&lab, "n0").is_offender);
}

#[test]
fn the_history_is_bounded_and_expires() {
    let mut lab = upgraded(Lab::at_home(2));
    fail_repeatedly(&mut lab, "n0", NODE_FAILURES_MAX + 1);
    for (days, count) in [(29, NODE_FAILURES_MAX), (1, 0)] {
        lab.host.advance(DAY.times(days));
        lab.run(SOON);
        assert_eq!(counts(&lab), [count, 0]);
        assert_eq!(view(&lab, "n0").is_offender, count > 0);
    }
    assert!(lab.host.state.failure_review.is_none());
}

#[test]
fn the_history_follows_a_rename_until_it_is_cleared() {
    let mut lab = upgraded(Lab::at_home(2));
    fail_repeatedly(&mut lab, "n0", 3);
    lab.host.heartbeat("n0", 1, 8, Vec::new());
    lab.host.apply(Command::RenameNode(RenameNode {
        node: "n0".parse().unwrap(),
        name: "n9".parse().unwrap(),
        before: Incarnation(9),
        enrolment: TokenId(999),
        at: lab.host.wall(),
    }));
    assert!(view(&lab, "n9").is_offender);
    lab.host.apply(Command::ClearNodeFailures(ClearNodeFailures { node: "n9".parse().unwrap() }));
    assert_eq!(counts(&lab), [0, 0]);
    assert!(!view(&lab, "n9").is_offender);
}
