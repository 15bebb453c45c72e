//! A user restarts a job, at home and at a peer.

use federation_core::{
    CancelJob, Command, FenceNode, RecordParts, Reply, RestartJob, StopReason, SuspectNode,
};
use specs::fault::FaultCode;
use specs::id::{Epoch, Incarnation, JobId};
use specs::job::JobSpec;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::client::JobState;

use crate::common::{Site, ended, gang, job};
use crate::queue::displacement::record;
use crate::queue::loan_requirements::{exchange, sites};

/// Job 1 runs, and the site has a spare node.
pub(crate) fn running(version: ClusterVersion, spec: JobSpec) -> Site {
    let mut site = Site::builder("berlin").version(version).build();
    for number in 0..=spec.nodes {
        site.add_node(&format!("n{number}"), "b200", 8);
    }
    site.submit(1, spec);
    site.poll();
    site.start(1);
    site
}

pub(crate) fn restart(site: &mut Site, id: u128, epoch: u32) -> Reply {
    site.apply(Command::RestartJob(RestartJob {
        job: JobId(id),
        epoch: Epoch(epoch),
        from_checkpoint: 0,
    }))
}

pub(crate) fn cancel(site: &mut Site) {
    site.apply(Command::CancelJob(CancelJob { job: JobId(1), at: site.wall() }));
}

pub(crate) fn stopped() -> Outcome {
    Outcome::of(Ending::Stopped, "")
}

fn without_retries(nodes: u32) -> Site {
    running(ClusterVersion::REPAIRS, JobSpec { retries: 0, ..gang(nodes, 8) })
}

/// Ends the site's oldest lease, with one outcome for each rank.
pub(crate) fn end_ranks(site: &mut Site, outcomes: &[Outcome]) {
    let lease = site.state.leases.values().next().unwrap().clone();
    for (part, outcome) in lease.parts.iter().zip(outcomes) {
        site.apply(Command::RecordParts(RecordParts {
            node: part.node.clone(),
            incarnation: Incarnation(1),
            attempts: vec![ended(lease.id.0, outcome.clone())],
            at: site.wall(),
            readings: Vec::new(),
        }));
    }
}

/// A rank may exit before its own node has sent the signal.
pub(crate) fn ends_of_two_ranks() -> [[Outcome; 2]; 4] {
    [
        [stopped(), stopped()],
        [Outcome::exited(0, 0), stopped()],
        [Outcome::exited(1, 0), stopped()],
        [stopped(), Outcome::exited(134, 6)],
    ]
}

fn assert_restarted(site: &Site, id: u128) {
    let job = record(site, id);
    let outcome = job.attempts[0].outcome.as_ref().unwrap();
    assert_eq!(outcome.cause(), Some(Cause::Restarted), "{outcome:?}");
    assert_eq!(outcome.detail, "a user requested a restart");
    assert_eq!((job.epoch, job.losses, job.preemptions), (Epoch(2), 0, 0));
}

fn assert_conflict(reply: Reply, text: &str) {
    let Reply::Refused(fault) = reply else { panic!("{reply:?}") };
    assert!(fault.code == FaultCode::Conflict && fault.message.contains(text), "{fault:?}");
}

#[test]
fn a_restart_costs_no_retry_however_the_ranks_end() {
    for ends in ends_of_two_ranks() {
        let mut site = without_retries(2);
        assert_eq!(restart(&mut site, 1, 1), Reply::Done);
        site.poll();
        assert_eq!(site.state_of(1), JobState::Stopping);
        end_ranks(&mut site, &ends);
        site.poll();
        assert_restarted(&site, 1);
    }
}

#[test]
fn a_guest_restarts_at_a_host_of_this_and_of_the_previous_version() {
    for (host, reason) in [
        (ClusterVersion::REPAIRS, StopReason::Restart),
        (ClusterVersion::USAGE, StopReason::Revoked),
    ] {
        for ends in ends_of_two_ranks() {
            let (mut berlin, mut giga) = sites(ClusterVersion::REPAIRS, host);
            berlin.submit(2, JobSpec { retries: 0, ..job("acme", 2, 2) });
            exchange(&mut berlin, &mut giga);
            giga.start_guest(2);
            assert_eq!(restart(&mut berlin, 2, 1), Reply::Done);
            giga.report_to(&mut berlin);
            assert_eq!(giga.state.leases.values().next().unwrap().stop, Some(reason));
            end_ranks(&mut giga, &ends);
            exchange(&mut berlin, &mut giga);
            assert_restarted(&berlin, 2);
        }
    }
}

#[test]
fn a_restarted_gang_keeps_its_nodes_while_its_ranks_stop() {
    let mut site = without_retries(2);
    site.submit(2, JobSpec { array: 3, ..gang(1, 8) });
    restart(&mut site, 1, 1);
    for ranks in [1, 2] {
        end_ranks(&mut site, &vec![stopped(); ranks]);
        site.poll();
    }
    assert_eq!(record(&site, 1).attempts[1].nodes, record(&site, 1).attempts[0].nodes);
}

#[test]
fn a_repeated_request_restarts_once() {
    let mut site = without_retries(1);
    restart(&mut site, 1, 1);
    assert!(matches!(restart(&mut site, 1, 1), Reply::NoOp(_)));
    end_ranks(&mut site, &[stopped()]);
    assert!(matches!(restart(&mut site, 1, 1), Reply::NoOp(_)));
    site.poll();
    site.start(1);
    assert!(matches!(restart(&mut site, 1, 1), Reply::NoOp(_)));
    assert_eq!(site.state_of(1), JobState::Running);
}

#[test]
fn a_job_that_ends_before_the_signal_keeps_its_result() {
    for ends in [vec![Outcome::exited(3, 0)], vec![Outcome::exited(0, 0); 2]] {
        let mut site = without_retries(ends.len().try_into().unwrap());
        restart(&mut site, 1, 1);
        end_ranks(&mut site, &ends);
        assert_eq!(site.state_of(1), JobState::Finished);
        assert_conflict(restart(&mut site, 1, 1), "has ended");
    }
}

#[test]
fn a_node_that_dies_during_the_stop_costs_no_retry() {
    let mut site = without_retries(1);
    restart(&mut site, 1, 1);
    let node = record(&site, 1).attempts[0].nodes[0].clone();
    let suspect = SuspectNode { node: node.clone(), incarnation: Incarnation(1), at: None };
    site.apply(Command::SuspectNode(suspect));
    let suspicion = site.state.revision;
    site.poll();
    assert_eq!(site.state_of(1), JobState::Stopping);
    site.apply(Command::FenceNode(FenceNode { node, suspicion, at: site.wall() }));
    site.poll();
    assert_eq!((record(&site, 1).epoch, record(&site, 1).losses), (Epoch(2), 0));
}

#[test]
fn only_a_running_attempt_is_restarted_and_a_cancellation_wins() {
    let mut site = without_retries(1);
    site.submit(2, gang(1, 8));
    assert_conflict(restart(&mut site, 2, 0), "is queued");
    assert_conflict(restart(&mut site, 1, 2), "is 1, not 2");
    restart(&mut site, 1, 1);
    cancel(&mut site);
    assert_conflict(restart(&mut site, 1, 1), "already being stopped");
    site.end(1, Millis(10), &stopped());
    assert_eq!(site.state_of(1), JobState::Cancelled);
}

#[test]
fn a_site_of_the_previous_version_restarts_nothing() {
    let mut site = running(ClusterVersion::USAGE, gang(1, 8));
    assert!(matches!(restart(&mut site, 1, 1), Reply::NoOp(_)));
    assert_eq!(site.state_of(1), JobState::Running);
}
