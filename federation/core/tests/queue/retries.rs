//! Retries: the cause of an attempt's end decides what happens to its job.

use federation_core::{
    Command, JobPhase, MarkNode, Reply, SetTimeLimit, check_filter, job_view, matches, node_views,
    queue_why,
};
use specs::id::{Epoch, Incarnation, JobId};
use specs::job::{JobSpec, bit_of};
use specs::unit::{Instant, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, NodeTrouble, Outcome};
use specs::wire::client::{JobState, NodeState};
use specs::wire::listing::JobFilter;

use crate::common::{Site, job};

/// Nodes of two GPUs each.
fn berlin(nodes: &[&str]) -> Site {
    let mut site = Site::builder("berlin").version(ClusterVersion::ENDINGS).build();
    nodes.iter().for_each(|node| site.add_node(node, "b200", 2));
    site
}

fn run(site: &mut Site, id: u128, spec: JobSpec) {
    site.submit(id, JobSpec { account: None, ..spec });
    site.poll();
    site.start(id);
}

fn limited() -> Outcome {
    Outcome::of(Ending::Stopped, "it ran for too long").by(Cause::TimeLimit)
}

fn refused(cause: Cause) -> Outcome {
    Outcome::of(Ending::Refused, "not here").by(cause)
}

fn node_of(site: &Site, id: u128) -> Option<String> {
    let job = site.state.jobs.get(&JobId(id)).unwrap();
    let JobPhase::Leased(_) = job.phase else { return None };
    job.attempts.last().map(|attempt| attempt.nodes[0].to_string())
}

/// Ends each attempt with the outcome as soon as it begins, until the job ends or `most` attempts
/// were made. Returns their nodes.
fn end_all(site: &mut Site, id: u128, outcome: &Outcome, most: usize) -> Vec<String> {
    let mut nodes = Vec::new();
    while nodes.len() < most && !site.state.jobs.get(&JobId(id)).unwrap().has_ended() {
        site.poll();
        match node_of(site, id) {
            Some(node) => {
                nodes.push(node);
                site.end(id, Millis(site.now), outcome);
            }
            None => site.now += 1_000,
        }
    }
    nodes
}

#[test]
fn a_time_limit_ends_the_job_once() {
    let mut site = berlin(&["n1"]);
    run(&mut site, 1, job("acme", 1, 1));
    site.end(1, Millis(500), &limited());
    // Earlier releases see this.
    assert_eq!(site.state_of(1), JobState::Cancelled);
    let view = job_view(&site.state, site.state.jobs.get(&JobId(1)).unwrap(), None);
    assert_eq!(Cause::from_number(view.cause_number), Some(Cause::TimeLimit));
    assert_eq!(view.reason, "timeout: it ran for too long");
}

#[test]
fn an_agent_of_an_earlier_release_need_not_name_the_time_limit() {
    let mut site = berlin(&["n1"]);
    site.now = 100_000;
    let unnamed = Outcome::of(Ending::Stopped, "it ran for too long");
    for (id, ran, end) in [(1, 3_000, JobState::Cancelled), (2, 2_999, JobState::Queued)] {
        run(&mut site, id, JobSpec { time_limit: Millis(3_000), ..job("acme", 1, 1) });
        site.end(id, Millis(ran), &unnamed);
        assert_eq!(site.state_of(id), end);
    }
}

#[test]
fn a_time_limit_ends_a_gang_regardless_of_exit_codes() {
    let mut site = berlin(&["n1", "n2"]);
    run(&mut site, 1, job("acme", 2, 2));
    let at = Timestamp(site.now);
    let lease = site.state.leases.keys().copied().last().unwrap();
    for (node, outcome) in [("n1", Outcome::exited(1, 0)), ("n2", limited())] {
        let report = specs::wire::agent::AttemptReport {
            lease,
            phase: specs::wire::agent::AttemptPhase::Ended,
            outcome: Some(outcome),
            started_at: at,
            ended_at: at,
        };
        let node = node.parse().unwrap();
        let record = federation_core::RecordParts {
            node,
            incarnation: Incarnation(1),
            attempts: vec![report],
            at,
            readings: Vec::new(),
        };
        site.apply(Command::RecordParts(record));
    }
    let view = job_view(&site.state, site.state.jobs.get(&JobId(1)).unwrap(), None);
    assert_eq!(Cause::from_number(view.cause_number), Some(Cause::TimeLimit));
}

#[test]
fn an_earlier_version_counts_a_timeout_as_a_loss() {
    let mut site = Site::new("berlin");
    site.add_node("n1", "b200", 2);
    run(&mut site, 1, job("acme", 1, 1));
    let mut outcome = limited();
    outcome.cut_to(site.state.version);
    site.end(1, Millis(500), &outcome);
    assert_eq!(site.state_of(1), JobState::Queued);
    assert!(site.state.jobs.get(&JobId(1)).unwrap().tries.is_none());
}

#[test]
fn a_directory_that_exists_nowhere_ends_the_job_after_some_places() {
    let mut site = berlin(&["n1", "n2", "n3"]);
    site.submit(1, JobSpec { account: None, ..job("acme", 1, 1) });
    let nodes = end_all(&mut site, 1, &refused(Cause::Directory), 100);
    assert_eq!(site.state_of(1), JobState::Refused);
    assert_eq!(nodes.len(), 4);
    let first: std::collections::BTreeSet<&String> = nodes.iter().take(3).collect();
    assert_eq!(first.len(), 3, "each node once before any twice: {nodes:?}");
    assert_eq!(site.state.jobs.get(&JobId(1)).unwrap().losses, 0);
}

#[test]
fn a_node_that_cannot_start_jobs_costs_them_no_retry() {
    let mut site = berlin(&["n1", "n2"]);
    site.submit(1, JobSpec { account: None, retries: 0, ..job("acme", 1, 1) });
    site.poll();
    let bad = node_of(&site, 1).unwrap();
    let trouble = NodeTrouble {
        cause_number: Cause::Disk.number(),
        why: "its disk is full".into(),
        restarts: false,
        leaves: false,
    };
    let mark = |trouble| MarkNode {
        node: bad.parse().unwrap(),
        incarnation: Incarnation(1),
        trouble,
        at: None,
    };
    assert_eq!(site.apply(Command::MarkNode(mark(Some(trouble)))), Reply::Done);
    site.end(1, Millis(site.now), &refused(Cause::Disk));
    site.poll();
    assert_ne!(node_of(&site, 1).unwrap(), bad, "it goes elsewhere, and at once");
    let views = node_views(&site.state, None);
    let view = views.iter().find(|view| view.node.as_str() == bad).unwrap();
    assert_eq!((view.state, &*view.unsound), (NodeState::Draining, "its disk is full"));
    site.submit(2, JobSpec { account: None, ..job("acme", 1, 2) });
    site.poll();
    assert_eq!(site.state_of(2), JobState::Queued, "nothing new goes there");
    site.apply(Command::MarkNode(mark(None)));
    site.poll();
    assert_eq!(node_of(&site, 2), Some(bad));
}

#[test]
fn consecutive_retries_back_off_exponentially() {
    let mut site = berlin(&["n1"]);
    site.submit(1, JobSpec { account: None, retries: 9, ..job("acme", 1, 1) });
    let mut pauses = Vec::new();
    for _ in 0..5 {
        let from = site.now;
        while node_of(&site, 1).is_none() {
            site.poll();
            site.now += if node_of(&site, 1).is_none() { 500 } else { 0 };
        }
        pauses.push(site.now - from);
        site.end(1, Millis(10), &Outcome::of(Ending::Lost, "its node went away"));
    }
    assert_eq!(pauses, [0, 0, 1_000, 2_000, 4_000]);
    let job = site.state.jobs.get(&JobId(1)).unwrap();
    let view = job_view(&site.state, job, Some((&site.leader, Instant(site.now))));
    assert_eq!(view.next, "it is tried again in 8 s; 4 retries are left");
    let why = queue_why(&site.state, &site.leader, Timestamp(site.now), job);
    assert!(why.iter().any(|it| it.constraint == view.next), "{why:?}");
}

#[test]
fn retry_on_selects_the_causes_that_are_retried() {
    let mut site = berlin(&["n1"]);
    let on = |cause| JobSpec { retry_on: bit_of(cause), retries: 1, ..job("acme", 1, 1) };
    run(&mut site, 1, on(Cause::Exit));
    site.end(1, Millis(10), &Outcome::exited(3, 0));
    assert_eq!(site.state_of(1), JobState::Queued);
    site.poll();
    site.end(1, Millis(10), &Outcome::exited(3, 0));
    assert_eq!(site.state_of(1), JobState::Finished, "it had one retry");
    run(&mut site, 2, on(Cause::Exit));
    site.end(2, Millis(10), &Outcome::of(Ending::Lost, "its node went away"));
    assert_eq!(site.state_of(2), JobState::Lost, "that was not named");
}

#[test]
fn a_time_limit_changes_while_the_job_runs_here_and_at_a_host() {
    let mut berlin = berlin(&["n1"]);
    let mut giga = Site::builder("giga").version(ClusterVersion::ENDINGS).build();
    giga.add_node("g1", "b200", 2);
    berlin.join("giga");
    giga.join("berlin");
    for id in [1, 2] {
        berlin.submit(id, JobSpec { account: None, ..job("acme", 1, 2) });
    }
    for _ in 0..40 {
        berlin.poll();
        giga.poll();
        giga.report_to(&mut berlin);
        (berlin.now, giga.now) = (berlin.now + 500, giga.now + 500);
    }
    assert_eq!(giga.state.leases.len(), 1, "one of them runs there");
    let time_limit = Millis(90_000);
    let set = SetTimeLimit { jobs: vec![JobId(1), JobId(2), JobId(3)], time_limit };
    assert_eq!(berlin.apply(Command::SetTimeLimit(set)), Reply::Done);
    giga.report_to(&mut berlin);
    for site in [&berlin, &giga] {
        let limits: Vec<Millis> = site.state.leases.values().map(|it| it.spec.time_limit).collect();
        assert_eq!(limits, [time_limit]);
    }
    // The same request is still known.
    let again = berlin.submit(1, JobSpec { account: None, ..job("acme", 1, 2) });
    assert!(matches!(again, Reply::Jobs { repeated: true, .. }), "{again:?}");
    assert_eq!(berlin.state.jobs.get(&JobId(1)).unwrap().epoch, Epoch(1));
}

#[test]
fn a_job_waits_for_its_home_if_a_host_lacks_its_directory() {
    let mut berlin = berlin(&["n1"]);
    let mut giga = Site::builder("giga").version(ClusterVersion::ENDINGS).build();
    giga.add_node("g1", "b200", 2);
    berlin.join("giga");
    giga.join("berlin");
    run(&mut berlin, 1, job("acme", 1, 2));
    berlin.submit(2, JobSpec { account: None, ..job("acme", 1, 2) });
    let turn = |berlin: &mut Site, giga: &mut Site| {
        berlin.poll();
        giga.poll();
        giga.report_to(berlin);
        (berlin.now, giga.now) = (berlin.now + 500, giga.now + 500);
    };
    for _ in 0..40 {
        turn(&mut berlin, &mut giga);
    }
    let lease = giga.state.leases.values().next().expect("the second runs there").id;
    let at = Timestamp(giga.now);
    let report = specs::wire::agent::AttemptReport {
        lease,
        phase: specs::wire::agent::AttemptPhase::Ended,
        outcome: Some(refused(Cause::Directory)),
        started_at: Timestamp(0),
        ended_at: at,
    };
    let node = "g1".parse().unwrap();
    let record = federation_core::RecordParts {
        node,
        incarnation: Incarnation(1),
        attempts: vec![report],
        at,
        readings: Vec::new(),
    };
    giga.apply(Command::RecordParts(record));
    for _ in 0..400 {
        turn(&mut berlin, &mut giga);
    }
    assert_eq!(berlin.state_of(2), JobState::Queued);
    assert_eq!(berlin.state.jobs.get(&JobId(2)).unwrap().epoch, Epoch(1), "it left once");
    berlin.finish(1);
    berlin.poll();
    assert_eq!(node_of(&berlin, 2), Some("n1".into()));
}

#[test]
fn the_failed_filter_matches_every_end_but_success_and_cancellation() {
    let mut site = berlin(&["n1"]);
    let outcomes = [
        Outcome::exited(0, 0),
        Outcome::exited(3, 0),
        limited(),
        Outcome::of(Ending::Lost, ""),
        refused(Cause::Start),
    ];
    for (id, outcome) in (1..).zip(&outcomes) {
        run(&mut site, id, JobSpec { retries: 0, ..job("acme", 1, 1) });
        site.end(id, Millis(500), outcome);
        assert_eq!(is_failed(&site, id), id > 1, "{outcome:?}");
    }
    site.submit(6, JobSpec { account: None, ..job("acme", 1, 1) });
    site.apply(Command::CancelJob(federation_core::CancelJob { job: JobId(6), at: site.wall() }));
    assert!(!is_failed(&site, 6));
}

fn is_failed(site: &Site, id: u128) -> bool {
    let filter = JobFilter { states: vec!["failed".into()], ..JobFilter::default() };
    assert_eq!(check_filter(&filter), Ok(()));
    let job = site.state.jobs.get(&JobId(id)).unwrap();
    matches(&site.state, job, &job.spec(), &filter)
}
