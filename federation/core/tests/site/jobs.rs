//! The lifecycle of a local job: admission, placement, silent nodes and cancellation.

use federation_core::{AdmitJobs, JobPhase, PackedSpec};
use specs::job::OnPartition;

use super::*;

#[test]
fn a_job_runs_and_ends_with_the_exit_code_of_its_process() {
    let mut site = new_site("berlin");
    site.start_agent("n1", 8);
    site.submit(1, gang(1, 8));
    site.poll();
    let orders = site.heartbeat("n1", 1, 8, vec![]);
    assert_eq!(orders.leases.len(), 1);
    assert_eq!(orders.leases[0].validity.kind, ValidityKind::NodeLease);
    site.heartbeat("n1", 1, 8, vec![running(1)]);
    assert_eq!(site.state_of(1), JobState::Running);
    let orders = site.heartbeat("n1", 1, 8, vec![ended(1, Outcome::exited(3, 0))]);
    assert!(orders.leases.is_empty());
    let JobPhase::Ended(end) = &site.state.jobs.get(&JobId(1)).unwrap().phase else { panic!() };
    assert_eq!((end.state, end.outcome.exit_code), (JobState::Finished, 3));
}

#[test]
fn a_request_id_is_idempotent_and_cannot_be_reused() {
    let mut site = new_site("berlin");
    let first = site.submit(1, gang(1, 8));
    assert_eq!(first, Reply::Jobs { jobs: vec![JobId(1)], repeated: false });
    let again = Command::AdmitJobs(AdmitJobs {
        request: "request-1".parse().unwrap(),
        jobs: vec![JobId(2)],
        spec: PackedSpec::from(&gang(1, 8)),
        submitter: "ada".into(),
        at: AT,
    });
    assert_eq!(site.apply(again), Reply::Jobs { jobs: vec![JobId(1)], repeated: true });
    let other = Command::AdmitJobs(AdmitJobs {
        request: "request-1".parse().unwrap(),
        jobs: vec![JobId(3)],
        spec: PackedSpec::from(&gang(2, 8)),
        submitter: "ada".into(),
        at: AT,
    });
    assert!(matches!(site.apply(other), Reply::Refused(_)));
    assert_eq!(site.state.jobs.len(), 1);
}

#[test]
fn a_gang_is_placed_whole_or_not_at_all() {
    let mut site = new_site("berlin");
    site.start_agent("n1", 8);
    site.submit(1, gang(2, 8));
    site.poll();
    assert_eq!(site.state_of(1), JobState::Queued);
    site.start_agent("n22", 8);
    site.poll();
    assert_eq!(site.state_of(1), JobState::Starting);
    assert_eq!(site.heartbeat("n1", 1, 8, vec![]).leases.len(), 1);
    assert_eq!(site.heartbeat("n22", 1, 8, vec![]).leases.len(), 1);
}

#[test]
fn a_failed_part_stops_the_gang_and_sets_the_exit_code() {
    let mut site = new_site("berlin");
    site.start_agent("n1", 8);
    site.start_agent("n22", 8);
    site.submit(1, gang(2, 8));
    site.poll();
    site.heartbeat("n1", 1, 8, vec![ended(1, Outcome::exited(7, 0))]);
    assert_eq!(site.heartbeat("n22", 1, 8, vec![running(1)]).leases[0].want, DesiredState::Stop);
    site.heartbeat("n22", 1, 8, vec![ended(1, Outcome::of(Ending::Stopped, ""))]);
    let JobPhase::Ended(end) = &site.state.jobs.get(&JobId(1)).unwrap().phase else { panic!() };
    assert_eq!((end.state, end.outcome.exit_code), (JobState::Finished, 7));
}

#[test]
fn a_silent_node_keeps_its_job_for_a_lease_and_loses_it_after() {
    let mut site = new_site("berlin");
    site.start_agent("n1", 8);
    site.submit(1, gang(1, 8));
    site.poll();
    let terms = Terms::default();
    site.advance(terms.suspect_node_after);
    site.poll();
    assert!(site.state.nodes.values().all(|node| node.suspicion.is_some()));
    site.poll();
    site.advance(terms.node_lease);
    site.poll();
    assert_eq!(site.state.jobs.get(&JobId(1)).unwrap().epoch, Epoch(1));
    assert_ne!(site.state_of(1), JobState::Queued);
    site.advance(Millis(2_000));
    site.poll();
    assert_eq!(site.state_of(1), JobState::Queued);
}

#[test]
fn a_node_that_reports_again_in_time_keeps_its_job() {
    let mut site = new_site("berlin");
    site.start_agent("n1", 8);
    site.submit(1, gang(1, 8));
    site.poll();
    site.advance(Terms::default().suspect_node_after);
    site.poll();
    let orders = site.heartbeat("n1", 1, 8, vec![running(1)]);
    let orders = if orders.hold { site.heartbeat("n1", 1, 8, vec![running(1)]) } else { orders };
    assert!(!orders.hold);
    assert_eq!(orders.leases.len(), 1);
    assert_eq!(site.state.jobs.get(&JobId(1)).unwrap().epoch, Epoch(1));
}

#[test]
fn a_job_that_waits_out_partitions_is_never_reclaimed() {
    let mut site = new_site("berlin");
    site.start_agent("n1", 8);
    site.submit(1, JobSpec { on_partition: OnPartition::Wait, ..gang(1, 8) });
    site.poll();
    assert_eq!(site.heartbeat("n1", 1, 8, vec![]).leases[0].validity.kind, ValidityKind::Open);
    for _ in 0..5 {
        site.advance(Millis(100_000));
        site.poll();
    }
    assert_ne!(site.state_of(1), JobState::Queued);
}

#[test]
fn a_new_incarnation_loses_the_attempts_of_the_old_one() {
    let mut site = new_site("berlin");
    site.start_agent("n1", 8);
    site.submit(1, gang(1, 8));
    site.poll();
    site.heartbeat("n1", 1, 8, vec![running(1)]);
    site.heartbeat("n1", 2, 8, vec![]);
    assert_eq!(site.state_of(1), JobState::Queued);
    site.poll();
    assert_eq!(site.state.jobs.get(&JobId(1)).unwrap().epoch, Epoch(2));
}

#[test]
fn a_result_of_an_earlier_incarnation_is_recorded() {
    let mut site = new_site("berlin");
    site.start_agent("n1", 8);
    site.submit(1, gang(1, 8));
    site.poll();
    site.heartbeat("n1", 1, 8, vec![running(1)]);
    site.heartbeat("n1", 2, 8, vec![ended(1, Outcome::exited(0, 0))]);
    assert_eq!(site.state_of(1), JobState::Finished);
}

#[test]
fn a_cancelled_job_is_stopped_and_never_placed_again() {
    let mut site = new_site("berlin");
    site.start_agent("n1", 8);
    site.submit(1, gang(1, 8));
    site.poll();
    site.apply(Command::CancelJob(CancelJob { job: JobId(1), at: AT }));
    assert_eq!(site.heartbeat("n1", 1, 8, vec![running(1)]).leases[0].want, DesiredState::Stop);
    site.heartbeat("n1", 1, 8, vec![ended(1, Outcome::of(Ending::Stopped, ""))]);
    assert_eq!(site.state_of(1), JobState::Cancelled);
}
