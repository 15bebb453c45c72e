//! A gang that loses nodes keeps the others, at its home and at a peer.

mod at_home;
mod at_peer;
mod elastic_at_home;
mod elastic_at_peer;
mod lab;
mod offenders;
mod other_places;
mod vain_stops;

use federation_core::{CancelJob, Command, Leader, SetRepairPolicy};
use specs::id::JobId;
use specs::job::{Colocation, JobSpec, TopologyLevel};
use specs::unit::Millis;

use self::lab::{GANG, Lab, SOON, long_job, sweep};
use crate::common::{gang, job};

fn at_both_sites(nodes: usize) -> [Lab; 2] {
    [Lab::at_home(nodes), Lab::at_peer(nodes)]
}

#[test]
fn survivors_keep_their_ranks_and_new_nodes_go_to_the_gang_first() {
    for mut lab in at_both_sites(4) {
        lab.start(GANG, gang(4, 8));
        lab.start(100, sweep(40));
        lab.kill("n0");
        lab.kill("n2");
        lab.fail_task("n1");
        lab.add_node("n4", "");
        lab.run(SOON);
        assert_eq!(lab.attempts(GANG), 1, "the leases of the dead nodes have not expired");
        lab.fence("n0");
        lab.fence("n2");
        lab.run(Millis(35_000));
        assert!(lab.why(GANG).contains("3 of 4 nodes"), "{}", lab.why(GANG));
        lab.add_node("n5", "");
        lab.run(SOON);
        assert_eq!(lab.nodes(GANG), ["n4", "n1", "n5", "n3"]);
        assert_eq!(lab.attempts(100), 0);
    }
}

#[test]
fn a_spare_is_claimed_at_the_suspicion_and_released_if_the_node_returns() {
    for mut lab in at_both_sites(3) {
        lab.start(GANG, gang(2, 8));
        lab.kill("n0");
        lab.start(100, sweep(8));
        assert_eq!(lab.attempts(100), 0);
        lab.revive("n0");
        lab.run(SOON);
        assert_eq!(lab.nodes(100), ["n2"]);
        assert_eq!(lab.attempts(GANG), 1);
    }
}

#[test]
fn a_busy_node_is_not_refilled_while_the_gang_waits_for_it() {
    for mut lab in at_both_sites(3) {
        lab.start(GANG, gang(2, 8));
        lab.start(100, JobSpec { preemptible: Some(false), ..sweep(20) });
        lab.lose("n0");
        for id in 100..108 {
            lab.host.finish_guest(id);
            lab.run(Millis(1_000));
        }
        assert_eq!(lab.nodes(GANG), ["n2", "n1"]);
    }
}

#[test]
fn a_claim_survives_a_change_of_leader_and_ends_if_it_is_not_met() {
    for mut lab in at_both_sites(2) {
        lab.start(GANG, gang(2, 8));
        lab.start(100, sweep(8));
        lab.lose("n0");
        lab.home().leader = Leader::new(lab.host.instant(), 2);
        lab.run(Millis(45_000));
        assert_eq!(lab.attempts(100), 0);
        lab.run(Millis(15_000));
        assert_eq!(lab.nodes(100), ["n1"]);
    }
}

#[test]
fn a_claim_ends_if_its_replacement_is_busy_for_hours() {
    for mut lab in at_both_sites(3) {
        lab.start(GANG, gang(2, 8));
        lab.start(2, JobSpec { preemptible: Some(false), ..long_job(8) });
        lab.start(100, sweep(8));
        lab.lose("n0");
        assert!(!lab.why(GANG).contains("; then"), "{}", lab.why(GANG));
        lab.run(Millis(60_000));
        assert_eq!(lab.nodes(100), ["n1"]);
    }
}

#[test]
fn a_cancel_ends_the_claim() {
    for mut lab in at_both_sites(2) {
        lab.start(GANG, gang(2, 8));
        lab.lose("n0");
        let at = lab.host.wall();
        lab.home().apply(Command::CancelJob(CancelJob { job: JobId(GANG), at }));
        lab.start(100, sweep(8));
        assert_eq!(lab.nodes(100), ["n1"]);
        assert!(lab.home().state.repairs.is_empty());
    }
}

#[test]
fn a_gang_preempts_long_jobs_of_its_own_priority_once() {
    for mut lab in at_both_sites(5) {
        lab.start(GANG, gang(3, 8));
        lab.start(100, sweep(20));
        lab.lose("n1");
        assert_eq!(lab.nodes(GANG), ["n0", "n3", "n2"]);
        let jobs = &lab.home().state.jobs;
        assert_eq!(jobs.values().map(|job| job.preemptions).sum::<u32>(), 8);
        assert!(jobs.values().all(|job| job.id == JobId(GANG) || job.losses == 0));
        assert!(lab.home().state.repairs.is_empty());
    }
}

#[test]
fn protected_jobs_and_jobs_that_end_soon_are_not_preempted() {
    let others = [
        JobSpec { preemptible: Some(false), ..long_job(8) },
        JobSpec { priority: 51, ..long_job(8) },
        JobSpec { time_limit: Millis(120_000), ..long_job(8) },
        job("guaranteed", 1, 8),
    ];
    for other in others {
        for mut lab in at_both_sites(3) {
            lab.home().set_quota("guaranteed", None, 8, 64);
            lab.start(GANG, gang(2, 8));
            lab.start(2, other.clone());
            lab.lose("n0");
            assert_eq!(lab.nodes(2), ["n2"], "{other:?}");
        }
    }
}

#[test]
fn a_site_that_has_not_opted_in_preempts_only_lower_priorities() {
    for priority in [49, 50] {
        for mut lab in at_both_sites(3) {
            let policy = SetRepairPolicy { preempts_equal_priority: false };
            lab.home().apply(Command::SetRepairPolicy(policy));
            lab.start(GANG, gang(2, 8));
            lab.start(2, JobSpec { priority, ..long_job(8) });
            lab.lose("n0");
            assert_eq!(lab.nodes(GANG).is_empty(), priority == 50);
        }
    }
}

#[test]
fn a_colocated_group_gets_a_node_of_its_rack_or_moves_as_a_whole() {
    for mut lab in at_both_sites(0) {
        for node in ["a0", "a1", "b0", "b1"] {
            lab.add_node(node, &node[..1]);
        }
        let mut spec = gang(4, 8);
        spec.needs.0.together =
            Some(Colocation { level: TopologyLevel::Rack, required: true, group_nodes: 2 });
        lab.start(GANG, spec);
        for node in ["b2", "c0", "c1"] {
            lab.add_node(node, &node[..1]);
        }
        lab.lose("b0");
        assert_eq!(lab.nodes(GANG), ["a0", "a1", "b2", "b1"]);
        lab.lose("a0");
        assert_eq!(lab.nodes(GANG), ["c0", "c1", "b2", "b1"]);
    }
}

#[test]
fn two_gangs_on_the_same_nodes_share_one_replacement() {
    for mut lab in at_both_sites(2) {
        lab.start(GANG, gang(2, 4));
        lab.start(2, gang(2, 4));
        lab.lose("n0");
        lab.add_node("n2", "");
        lab.run(SOON);
        assert_eq!(lab.nodes(GANG), ["n2", "n1"]);
        assert_eq!(lab.nodes(2), ["n2", "n1"]);
    }
}

#[test]
fn an_exclusive_gang_preempts_for_a_whole_node() {
    for mut lab in at_both_sites(3) {
        let mut spec = gang(2, 8);
        spec.needs.0.exclusive = true;
        lab.start(GANG, spec);
        lab.start(100, sweep(3));
        lab.lose("n0");
        assert_eq!(lab.nodes(GANG), ["n2", "n1"]);
    }
}
