//! Claims beside the rights of a host and of its other homes.

use federation_core::{Command, SetDefaultNotice};
use specs::job::JobSpec;
use specs::unit::Millis;

use super::lab::{GANG, Lab, SOON, long_job, sweep};
use crate::common::gang;

#[test]
fn a_guest_preempts_no_job_of_its_host_and_keeps_no_idle_gpu_from_it() {
    let mut lab = Lab::at_peer(3);
    lab.start(GANG, JobSpec { priority: 90, ..gang(2, 8) });
    lab.host.submit(2, long_job(8));
    lab.lose("n0");
    assert_eq!(lab.nodes(2), ["n2"]);
    lab.host.submit(3, long_job(8));
    lab.run(Millis(1_000));
    assert_eq!(lab.nodes(3), ["n1"]);
}

#[test]
fn a_gang_of_the_host_recalls_a_guest() {
    let mut lab = Lab::at_peer(3);
    lab.host.apply(Command::SetDefaultNotice(SetDefaultNotice { notice: Some(Millis(60_000)) }));
    lab.host.submit(GANG, gang(2, 8));
    lab.start(100, sweep(20));
    lab.lose("n0");
    assert_eq!(lab.nodes(GANG), ["n2", "n1"]);
}

#[test]
fn a_dead_node_does_not_use_up_the_lend_limit() {
    let mut lab = Lab::at_peer(9);
    lab.start(GANG, gang(8, 8));
    lab.start(100, sweep(8));
    lab.lose("n0");
    assert_eq!(lab.nodes(GANG)[..2], ["n8", "n1"]);
    assert_eq!(lab.attempts(100), 0);
}

#[test]
fn another_home_gets_neither_the_survivors_nor_the_replacement() {
    let mut lab = Lab::at_peer(3);
    lab.start(GANG, gang(3, 8));
    lab.add_home("paris").submit(100, sweep(20));
    lab.run(SOON);
    lab.lose("n0");
    lab.add_node("n3", "");
    lab.run(SOON);
    assert_eq!(lab.nodes(GANG), ["n3", "n1", "n2"]);
}
