//! The failure of a gang: through its own error, or through the loss of a node.

use federation_core::{AttemptKey, PreemptJobs, StopReason};
use specs::job::setup::SetupStep;
use specs::wire::agent::Cause;

use super::*;

/// A running gang of two nodes, at a site that records causes.
fn with_gang() -> Site {
    let mut site = builder("berlin").version(ClusterVersion::ENDINGS).build();
    for node in ["n1", "n02"] {
        site.start_agent(node, 1);
    }
    assert!(matches!(site.submit(1, gang(2, 1)), Reply::Jobs { .. }));
    site.poll();
    for node in ["n1", "n02"] {
        site.heartbeat(node, 1, 1, vec![running(1)]);
    }
    assert_eq!(site.state_of(1), JobState::Running);
    site
}

fn fails(site: &mut Site, after: u64) {
    site.advance(Millis(after));
    site.heartbeat("n1", 1, 1, vec![ended(1, Outcome::exited(1, 0))]);
}

#[test]
fn a_gang_error_ends_the_job_once_all_nodes_have_reported() {
    let mut site = with_gang();
    fails(&mut site, 100);
    assert_eq!(site.state_of(1), JobState::Running, "the other node may be gone");
    site.advance(Millis(900));
    site.heartbeat("n02", 1, 1, vec![running(1)]);
    fails(&mut site, 100);
    site.heartbeat("n02", 1, 1, vec![ended(1, Outcome::of(Ending::Stopped, ""))]);
    assert_eq!(site.state_of(1), JobState::Finished);
}

#[test]
fn an_error_of_a_gang_that_is_being_preempted_does_not_end_the_job() {
    let mut site = with_gang();
    let by = site.submit(2, JobSpec { priority: 90, ..gang(2, 1) });
    assert!(matches!(by, Reply::Jobs { .. }));
    let victims = vec![AttemptKey { job: JobId(1), epoch: Epoch(1) }];
    let job = JobId(2);
    let after = Epoch(0);
    let class = "b200".parse().unwrap();
    let at = Timestamp(1);
    let stop = PreemptJobs { job, after, times: 0, class, victims, at };
    assert_eq!(site.apply(Command::PreemptJobs(stop)), Reply::Done);
    // The other node received the stop first, and its task has ended.
    fails(&mut site, 100);
    site.heartbeat("n02", 1, 1, vec![ended(1, Outcome::of(Ending::Stopped, ""))]);
    assert_eq!(site.state_of(1), JobState::Queued);
}

#[test]
fn an_error_after_the_lease_of_another_node_ran_out_does_not_end_the_job() {
    let mut site = with_gang();
    site.heartbeat("n02", 1, 1, vec![ended(1, Outcome::of(Ending::Fenced, "its lease ran out"))]);
    fails(&mut site, 100);
    assert_eq!(site.state_of(1), JobState::Queued);
}

#[test]
fn an_error_beside_a_lost_node_costs_a_retry() {
    let mut site = with_gang();
    for _ in 0..6 {
        fails(&mut site, 1_000);
    }
    // The silent node's attempt has certainly ended by then.
    for _ in 0..40 {
        fails(&mut site, 1_000);
        site.poll();
    }
    assert_eq!(site.state_of(1), JobState::Queued);
    let attempts = &site.state.jobs.get(&JobId(1)).unwrap().attempts;
    let outcome = attempts[0].outcome.as_ref().unwrap();
    assert!(outcome.detail.contains("n02 was lost"), "{outcome:?}");
}

#[test]
fn a_failed_setup_step_of_a_worker_stops_the_gang_beside_a_silent_node() {
    let mut site = builder("berlin").version(ClusterVersion::DATA).build();
    for node in ["n1", "n2"] {
        site.start_agent(node, 1);
    }
    let mut spec = JobSpec {
        setup: Some(Box::new(SetupStep { command: vec!["false".into()] })),
        ..gang(2, 1)
    };
    spec.launch.0.ends_with_first = true;
    assert!(matches!(site.submit(1, spec), Reply::Jobs { .. }));
    site.poll();
    site.advance(site.state.terms().suspect_node_after.times(2));
    site.heartbeat("n2", 1, 1, vec![ended(1, Outcome::exited(1, 0).by(Cause::Setup))]);
    let lease = site.state.leases.values().next().unwrap();
    assert!(lease.parts[1].outcome.is_some());
    assert_eq!(lease.stop, Some(StopReason::Gang));
}
