//! Jobs that resume at any site are called back from peers.

use federation_core::{
    AttemptKey, CallBackJobs, Command, JobPhase, Leader, Reply, SetWeights, State, SuspectPeer,
    job_view,
};
use specs::codec::Message;
use specs::id::{Epoch, JobId};
use specs::job::JobSpec;
use specs::signals::Weights;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::Outcome;
use specs::wire::client::JobState;

use crate::common::{Site, job};
use crate::queue::displacement::{MIN_RUN, explanations, record, resumable, saved};
use crate::queue::loan_requirements::{exchange, nodes_of, sites};

fn movable() -> JobSpec {
    resumable(true, job("acme", 1, 1))
}

/// Job 1 holds Berlin's only GPU. Job 2 has run for its minimum time at a host of version 11.
fn spilled(spec: JobSpec) -> (Site, Site) {
    let (mut berlin, mut giga) = sites(ClusterVersion::USERS, ClusterVersion::WORKFLOWS);
    berlin.submit(2, spec);
    exchange(&mut berlin, &mut giga);
    giga.start_guest(2);
    giga.report_to(&mut berlin);
    berlin.advance(MIN_RUN);
    giga.advance(MIN_RUN);
    (berlin, giga)
}

fn call_back(site: &mut Site, epoch: u32) -> Reply {
    let returning = vec![AttemptKey { job: JobId(2), epoch: Epoch(epoch) }];
    let at = site.wall();
    site.apply(Command::CallBackJobs(CallBackJobs { returning, deferred: Vec::new(), at }))
}

fn is_at_home(site: &Site, id: u128) -> bool {
    matches!(record(site, id).phase, JobPhase::Leased(_))
}

#[test]
fn a_job_returns_to_a_free_gpu_once_its_host_has_stopped_it() {
    let (mut berlin, mut giga) = spilled(JobSpec { retries: 0, ..movable() });
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.state_of(2), JobState::Running, "the home has no room");
    berlin.finish(1);
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.state_of(2), JobState::Stopping);
    assert!(explanations(&berlin, 2).contains("called back from giga, because its home has room"));

    // The GPU stays set aside, also under a new leader.
    berlin.leader = Leader::new(berlin.instant(), 2);
    let mut local = job("acme", 1, 1);
    local.placement.spill = false;
    berlin.submit(3, local);
    exchange(&mut berlin, &mut giga);
    assert!(!is_at_home(&berlin, 2) && !is_at_home(&berlin, 3));

    giga.end_guest(2, saved(&giga));
    exchange(&mut berlin, &mut giga);
    assert!(is_at_home(&berlin, 2));
    let view = job_view(&berlin.state, record(&berlin, 2), None);
    assert!(view.attempts[0].outcome.starts_with("stopped; called back from giga"), "{view:?}");
    assert_eq!((record(&berlin, 2).losses, view.preemptions), (0, 0));
    assert_eq!(State::decode(&berlin.state.encode()).unwrap(), berlin.state);
}

#[test]
fn other_jobs_are_not_called_back_by_the_leader_or_the_log() {
    let mut only_there = movable();
    only_there.placement.sites.push("giga".parse().unwrap());
    let slow = JobSpec { grace: Millis(60_000), ..movable() };
    for spec in [job("acme", 1, 1), resumable(false, job("acme", 1, 1)), only_there, slow] {
        let (mut berlin, mut giga) = spilled(spec.clone());
        berlin.finish(1);
        exchange(&mut berlin, &mut giga);
        assert!(matches!(call_back(&mut berlin, 1), Reply::NoOp(_)), "{spec:?}");
        assert_eq!(berlin.state_of(2), JobState::Running, "{spec:?}");
    }
}

#[test]
fn a_waiting_job_gets_a_free_gpu_before_a_job_at_a_peer() {
    let (mut berlin, mut giga) = spilled(movable());
    berlin.submit(3, job("acme", 1, 1));
    berlin.finish(1);
    exchange(&mut berlin, &mut giga);
    assert!(is_at_home(&berlin, 3));
    assert_eq!(berlin.state_of(2), JobState::Running);
}

#[test]
fn a_late_or_repeated_call_back_does_nothing() {
    let (mut berlin, _) = spilled(movable());
    assert!(matches!(call_back(&mut berlin, 2), Reply::NoOp(_)));
    assert_eq!(call_back(&mut berlin, 1), Reply::Done);
    assert!(matches!(call_back(&mut berlin, 1), Reply::NoOp(_)));
}

#[test]
fn a_silent_host_gets_no_call_back_and_blocks_no_gpu() {
    let suspect =
        Command::SuspectPeer(SuspectPeer { peer: "giga".parse().unwrap(), pins_revision: false });
    let (mut berlin, _) = spilled(movable());
    let mut calling = berlin.clone();
    berlin.apply(suspect.clone());
    assert!(matches!(call_back(&mut berlin, 1), Reply::NoOp(_)));

    calling.finish(1);
    calling.poll();
    assert_eq!(calling.state_of(2), JobState::Stopping);
    calling.apply(suspect);
    calling.submit(3, job("acme", 1, 1));
    calling.poll();
    assert!(is_at_home(&calling, 3) && !is_at_home(&calling, 2));
}

#[test]
fn a_work_rate_defers_a_job_with_much_service() {
    let (mut berlin, mut giga) = spilled(movable());
    let weights = Weights { work_rate_micro: 6_000_000, ..Weights::default() };
    berlin.apply(Command::SetWeights(SetWeights { weights, at: None }));
    exchange(&mut berlin, &mut giga);
    giga.end_guest(2, saved(&giga));
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.state_of(2), JobState::Queued);
    assert!(explanations(&berlin, 2).contains("because of the site's work rate"));
    berlin.advance(Weights::default().patience_max);
    exchange(&mut berlin, &mut giga);
    assert_eq!(nodes_of(&berlin, 2).len(), 1, "it spills again");
}

#[test]
fn a_task_that_fails_while_its_gang_is_called_back_does_not_end_the_job() {
    let (mut berlin, mut giga) = spilled(resumable(true, job("acme", 2, 1)));
    assert_eq!(call_back(&mut berlin, 1), Reply::Done);
    giga.report_to(&mut berlin);
    giga.end_guest(2, Outcome::exited(1, 0));
    // The host repeats the result until it has received an answer.
    let home = "berlin".parse().unwrap();
    for _ in 0..2 {
        let report = giga.leader.ask_peer(giga.instant(), &giga.state, &home).unwrap();
        berlin.receive(&report);
    }
    assert_eq!((berlin.state_of(2), record(&berlin, 2).losses), (JobState::Queued, 0));
}

#[test]
fn the_command_keeps_its_bytes_and_needs_its_version() {
    let key = AttemptKey { job: JobId(3), epoch: Epoch(1) };
    let call_back =
        CallBackJobs { returning: vec![key.clone()], deferred: vec![key], at: Timestamp(5) };
    let command = Command::CallBackJobs(call_back);
    let key: &[u8] = &[0x0a, 16, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 3, 0x10, 1];
    let bytes = [&[0xc2, 0x07, 46, 0x0a, 20], key, &[0x12, 20], key, &[0x18, 5]].concat();
    assert_eq!(command.encode(), bytes);
    assert_eq!(Command::decode(&bytes).as_ref(), Ok(&command));
    assert_eq!(command.since(), ClusterVersion::USERS);
    let mut old = Site::builder("berlin").version(ClusterVersion::WORKFLOWS).build();
    assert_eq!(old.apply(command), Reply::NoOp("the site's version calls no job back"));
}
