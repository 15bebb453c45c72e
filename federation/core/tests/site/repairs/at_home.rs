//! Claims beside the other rules of the home's queue.

use federation_core::{Command, CreateReservation, Reply};
use specs::job::{JobSpec, OnPartition};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::wire::agent::NodeFacts;

use super::lab::{GANG, Lab, SOON, long_job, sweep};
use crate::common::gang;

#[test]
fn other_jobs_can_use_the_rest_of_a_claimed_node() {
    let mut lab = Lab::at_home(2);
    lab.start(GANG, gang(2, 2));
    lab.lose("n0");
    lab.start(100, sweep(8));
    assert_eq!(lab.host.holding(100..108).len(), 6);
    assert!(lab.why(107).contains("held for"), "{}", lab.why(107));
}

#[test]
fn a_higher_priority_takes_claimed_nodes_only_from_a_preemptible_gang() {
    for is_preemptible in [true, false] {
        let mut lab = Lab::at_home(2);
        lab.start(GANG, JobSpec { preemptible: Some(is_preemptible), ..gang(2, 8) });
        lab.lose("n0");
        lab.start(2, JobSpec { priority: 90, ..long_job(8) });
        assert_eq!(lab.attempts(2) == 1, is_preemptible);
    }
}

#[test]
fn a_gang_still_preempts_after_its_claim_has_ended() {
    let mut lab = Lab::at_home(4);
    lab.start(GANG, gang(4, 8));
    lab.start(100, sweep(10));
    lab.lose("n0");
    lab.run(Millis(70_000));
    assert_eq!(lab.attempts(100), 1);
    lab.add_node("n4", "");
    lab.run(SOON);
    assert_eq!(lab.attempts(GANG), 2);
}

#[test]
fn younger_jobs_do_not_take_the_quota_of_the_gang() {
    let mut lab = Lab::at_home(2);
    lab.host.set_quota("ada", None, 0, 16);
    lab.start(GANG, gang(2, 8));
    lab.host.add_node("small", "b200", 4);
    lab.start(100, sweep(4));
    lab.lose("n0");
    lab.add_node("n2", "");
    lab.run(SOON);
    assert_eq!(lab.nodes(GANG), ["n2", "n1"]);
}

#[test]
fn a_gang_keeps_its_nodes_within_a_reservation() {
    let mut lab = Lab::at_home(3);
    let reservation = CreateReservation {
        name: "run".parse().unwrap(),
        account: "ada".parse().unwrap(),
        class: None,
        gpus: GpuCount::ZERO,
        nodes: lab.host.state.nodes.keys().cloned().collect(),
        start: lab.host.wall(),
        end: Timestamp(86_400_000),
        beside_jobs: false,
        by: "admin".into(),
        at: lab.host.wall(),
        evicts: false,
        is_maintenance: false,
        later: Vec::new(),
    };
    assert_eq!(lab.host.apply(Command::CreateReservation(reservation)), Reply::Done);
    lab.start(GANG, gang(2, 8));
    lab.start(2, JobSpec { preemptible: Some(false), ..long_job(8) });
    lab.start(100, sweep(8));
    lab.lose("n0");
    lab.host.finish(2);
    lab.run(SOON);
    assert_eq!(lab.nodes(GANG), ["n2", "n1"]);
}

#[test]
fn a_gang_that_waits_out_a_partition_does_not_hold_a_spare_for_ever() {
    let mut lab = Lab::at_home(3);
    lab.start(GANG, JobSpec { on_partition: OnPartition::Wait, ..gang(2, 8) });
    lab.kill("n0");
    lab.start(2, long_job(8));
    lab.run(Millis(930_000));
    assert_eq!(lab.nodes(2), ["n2"]);
}

#[test]
fn two_claims_on_a_node_with_room_for_one_do_not_block_each_other() {
    let mut lab = Lab::at_home(2);
    lab.start(GANG, gang(2, 4));
    lab.start(2, gang(2, 4));
    lab.lose("n0");
    lab.host.register("n0", 2, "b200", 7, NodeFacts::default());
    lab.run(SOON);
    assert_eq!(lab.host.holding([GANG, 2]), [GANG]);
}
