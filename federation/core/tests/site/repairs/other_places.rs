//! A retry tries other nodes after repeated stalls, and another site after a failed setup step.

use federation_core::{Command, RestartJob, could_ever_run};
use specs::id::{Epoch, JobId};
use specs::job::setup::SetupStep;
use specs::job::{JobSpec, bit_of};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::client::JobState;

use super::at_both_sites;
use super::lab::{GANG, Lab, SOON, long_job};
use crate::common::gang;

fn stalled() -> Outcome {
    Outcome::of(Ending::Stopped, "no progress").by(Cause::Stalled)
}

/// Lets the gang stall while it runs on `bad`. Returns the number of stalls.
fn stalls_on(lab: &mut Lab, bad: &str) -> u32 {
    let mut stalls = 0;
    while lab.nodes(GANG).iter().any(|node| node == bad) && stalls < 9 {
        lab.end(GANG, &stalled());
        lab.run(Millis(20_000));
        stalls += 1;
    }
    assert!(!lab.nodes(GANG).is_empty());
    stalls
}

#[test]
fn a_gang_that_stalls_twice_changes_its_nodes() {
    for mut lab in at_both_sites(4) {
        lab.start(GANG, JobSpec { retries: 10, ..gang(2, 8) });
        assert_eq!(stalls_on(&mut lab, "n1"), 2);
        assert_eq!(lab.nodes(GANG), ["n2", "n3"]);
    }
}

#[test]
fn one_spare_replaces_each_node_in_turn() {
    for (bad, stalls) in [("n0", 2), ("n1", 3), ("n2", 4)] {
        for mut lab in at_both_sites(4) {
            lab.start(GANG, JobSpec { retries: 10, ..gang(3, 8) });
            assert_eq!(stalls_on(&mut lab, bad), stalls, "{bad}");
        }
    }
}

#[test]
fn a_gang_keeps_its_nodes_without_spares_and_after_progress() {
    for (nodes, has_saved) in [(2, false), (4, true)] {
        for mut lab in at_both_sites(nodes) {
            lab.start(GANG, JobSpec { retries: 10, ..gang(2, 8) });
            for _ in 0..3 {
                let saved_at = if has_saved { lab.host.wall() } else { stalled().saved_at };
                lab.end(GANG, &Outcome { saved_at, ..stalled() });
                lab.run(Millis(20_000));
                assert_eq!(lab.nodes(GANG), ["n0", "n1"]);
            }
        }
    }
}

fn excluding(names: &[&str], spec: JobSpec) -> JobSpec {
    JobSpec { excluded_nodes: names.iter().map(|name| name.parse().unwrap()).collect(), ..spec }
}

#[test]
fn an_excluded_node_is_used_neither_at_the_start_nor_as_a_spare_nor_by_preemption() {
    let mut lab = Lab::at_home(4);
    lab.start(GANG, excluding(&["n0", "n3"], gang(2, 8)));
    assert_eq!(lab.nodes(GANG), ["n1", "n2"]);
    lab.start(2, JobSpec { priority: 0, ..long_job(8) });
    lab.lose("n1");
    lab.run(SOON);
    assert!(lab.nodes(GANG).is_empty());
    assert_eq!((lab.nodes(2), lab.attempts(2)), (vec!["n0".to_owned()], 1));
    let too_large = excluding(&["n0", "n3"], gang(3, 8));
    assert!(!could_ever_run(&lab.host.state, &mut lab.host.leader, &too_large));
}

#[test]
fn excluded_names_do_not_apply_at_a_peer() {
    let mut lab = Lab::at_peer(1);
    lab.start(GANG, excluding(&["n0"], gang(1, 8)));
    assert_eq!(lab.nodes(GANG), ["n0"]);
}

fn with_setup(retry_on: u32) -> JobSpec {
    let setup = Some(Box::new(SetupStep { command: vec!["pip".into()] }));
    let mut spec = JobSpec { setup, retry_on, retries: 3, ..gang(1, 8) };
    spec.require_features();
    spec
}

fn failed_setup() -> Outcome {
    Outcome::exited(1, 0).by(Cause::Setup)
}

/// The job's second attempt runs at the host.
fn restarted(mut lab: Lab, spec: JobSpec) -> Lab {
    lab.raise_to(ClusterVersion::V35);
    lab.start(GANG, spec);
    let restart = RestartJob { job: JobId(GANG), epoch: Epoch(1), from_checkpoint: 0 };
    lab.home().apply(Command::RestartJob(restart));
    lab.run(SOON);
    assert_eq!(lab.attempts(GANG), 2);
    lab
}

#[test]
fn a_setup_step_that_has_worked_is_retried_until_the_retries_are_used() {
    for lab in at_both_sites(1) {
        let mut lab = restarted(lab, with_setup(0));
        while !lab.nodes(GANG).is_empty() {
            lab.end(GANG, &failed_setup());
            lab.run(Millis(20_000));
        }
        assert_eq!((lab.home().state_of(GANG), lab.attempts(GANG)), (JobState::Finished, 5));
    }
}

#[test]
fn a_first_failure_of_a_setup_step_and_an_explicit_rule_end_the_job() {
    let mut first = Lab::at_home(1);
    first.raise_to(ClusterVersion::V35);
    first.start(GANG, with_setup(0));
    for mut lab in [first, restarted(Lab::at_home(1), with_setup(bit_of(Cause::Node)))] {
        lab.end(GANG, &failed_setup());
        assert_eq!(lab.host.state_of(GANG), JobState::Finished);
    }
}

#[test]
fn after_a_failed_setup_step_the_job_waits_a_while_for_another_node() {
    for is_freed in [true, false] {
        let mut lab = restarted(Lab::at_home(2), with_setup(0));
        lab.start(2, long_job(8));
        let bad = lab.nodes(GANG);
        let other = lab.nodes(2);
        lab.end(GANG, &failed_setup());
        lab.run(Millis(300_000));
        assert!(lab.why(GANG).contains("have failed its setup step"), "{}", lab.why(GANG));
        if is_freed {
            lab.home().finish(2);
        }
        lab.run(Millis(320_000));
        assert_eq!(lab.nodes(GANG), if is_freed { other } else { bad });
    }
}

#[test]
fn after_a_failed_setup_step_at_a_peer_the_job_waits_for_its_busy_home() {
    let mut lab = restarted(Lab::at_peer(1), with_setup(0));
    lab.add_home_node("b1");
    lab.start(2, long_job(8));
    lab.end(GANG, &failed_setup());
    lab.run(Millis(300_000));
    assert_eq!(lab.attempts(GANG), 2);
    assert!(lab.why(GANG).contains("its setup step has failed there"), "{}", lab.why(GANG));
    lab.home().finish(2);
    lab.run(SOON);
    assert_eq!(lab.home().holding([GANG]), [GANG]);
    assert!(lab.nodes(GANG).is_empty());
}

#[test]
fn after_a_failed_setup_step_at_home_the_job_goes_to_a_peer() {
    let mut lab = Lab::at_peer(1);
    lab.raise_to(ClusterVersion::V35);
    lab.add_home_node("b1");
    lab.home().submit(GANG, with_setup(0));
    for outcome in [Outcome::of(Ending::Lost, "").by(Cause::Node), failed_setup()] {
        lab.run(SOON);
        assert!(lab.nodes(GANG).is_empty());
        lab.home().start(GANG);
        lab.home().end(GANG, SOON, &outcome);
    }
    lab.run(SOON.times(2));
    assert_eq!(lab.nodes(GANG), ["n0"]);
}
