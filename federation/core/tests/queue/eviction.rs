//! Evictions: at the deadline of a drain, and when an evicting reservation begins.

use federation_core::{
    Command, CreateReservation, DrainNode, DrainNote, MarkNode, Reply, job_view, node_views,
    reservation_views,
};
use specs::id::{Incarnation, JobId};
use specs::job::JobSpec;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, NodeTrouble, Outcome};
use specs::wire::client::{JobState, Period};

use crate::common::{Site, job};

const HOUR: u64 = 3_600_000;

fn site(nodes: usize) -> Site {
    let mut site = Site::builder("berlin").version(ClusterVersion::ENDINGS).build();
    for account in ["acme", "ops"] {
        site.set_quota(account, None, 0, 100);
    }
    (1..=nodes).for_each(|nth| site.add_node(&format!("n{nth}"), "b200", 1));
    site
}

fn drain(site: &mut Site, node: &str, evicts_at: u64) {
    let by = "ops".into();
    let at = Timestamp(site.now);
    let note = DrainNote { by, why: "a fan".into(), at, evicts_at: Timestamp(evicts_at) };
    let command = DrainNode { node: node.parse().unwrap(), drain: true, note: Some(note) };
    assert_eq!(site.apply(Command::DrainNode(command)), Reply::Done);
}

fn is_stopped(site: &Site, id: u128) -> bool {
    site.state.leases.values().any(|lease| lease.job == JobId(id) && lease.stop.is_some())
}

fn stopped() -> Outcome {
    Outcome::of(Ending::Stopped, "stopped")
}

#[test]
fn at_the_deadline_of_a_drain_jobs_go_elsewhere_and_lose_no_retry() {
    let mut site = site(1);
    site.submit(1, JobSpec { retries: 1, ..job("acme", 1, 1) });
    site.poll();
    site.start(1);
    drain(&mut site, "n1", 5_000);
    site.now = 4_900;
    site.poll();
    assert!(!is_stopped(&site, 1), "it has time");
    site.now = 5_200;
    site.poll();
    assert!(is_stopped(&site, 1));
    site.end(1, Millis(3_000), &stopped());
    site.add_node("n2", "b200", 1);
    site.poll();
    let job = site.state.jobs.get(&JobId(1)).unwrap();
    let ended = job.attempts[0].outcome.as_ref().unwrap();
    assert_eq!((ended.cause(), job.losses), (Some(Cause::Evicted), 0));
    assert_eq!(job.attempts[1].nodes, ["n2".parse().unwrap()]);
    let view = &node_views(&site.state, None)[0];
    assert_eq!((&*view.drained, view.evicts_at), ("drained by ops: a fan", Timestamp(5_000)));
}

#[test]
fn a_gang_stops_on_all_its_nodes_when_the_agent_of_one_leaves() {
    let mut site = site(3);
    for (id, nodes) in [(1, 2), (2, 1)] {
        site.submit(id, JobSpec { retries: 1, ..job("acme", nodes, 1) });
        site.poll();
        site.start(id);
    }
    let node = site.state.jobs.get(&JobId(1)).unwrap().attempts[0].nodes[0].clone();
    let trouble = |leaves| {
        let cause_number = Cause::Node.number();
        Some(NodeTrouble { cause_number, why: "it ends".into(), restarts: false, leaves })
    };
    for leaves in [false, true] {
        assert!(!is_stopped(&site, 1));
        let trouble = trouble(leaves);
        let mark = MarkNode { node: node.clone(), incarnation: Incarnation(1), trouble, at: None };
        assert_eq!(site.apply(Command::MarkNode(mark)), Reply::Done);
        site.now += 1_000;
        site.poll();
    }
    assert!(is_stopped(&site, 1) && !is_stopped(&site, 2));
    site.end(1, Millis(3_000), &stopped());
    let job = site.state.jobs.get(&JobId(1)).unwrap();
    let ended = job.attempts[0].outcome.as_ref().unwrap();
    assert_eq!((ended.cause(), job.losses), (Some(Cause::Evicted), 0));
    assert_eq!(ended.detail, "another node of its gang leaves the site");
}

#[test]
fn a_job_that_may_not_run_twice_ends_at_the_deadline() {
    let mut site = site(2);
    site.submit(1, JobSpec { retries: 0, ..job("acme", 1, 1) });
    site.poll();
    site.start(1);
    let node = site.state.jobs.get(&JobId(1)).unwrap().attempts[0].nodes[0].clone();
    drain(&mut site, node.as_str(), 1);
    site.now += 300;
    site.poll();
    site.end(1, Millis(300), &stopped());
    assert_eq!(site.state_of(1), JobState::Lost);
    let view = job_view(&site.state, site.state.jobs.get(&JobId(1)).unwrap(), None);
    assert!(view.reason.contains("its node was drained"), "{}", view.reason);
}

#[test]
fn without_a_deadline_and_after_the_drain_was_taken_back_jobs_stay() {
    let mut site = site(2);
    for id in [1, 2] {
        site.submit(id, job("acme", 1, 1));
    }
    site.poll();
    assert_eq!(site.holding([1, 2]), [1, 2]);
    drain(&mut site, "n1", 0);
    drain(&mut site, "n2", 3_000);
    let back = DrainNode { node: "n2".parse().unwrap(), drain: false, note: None };
    site.apply(Command::DrainNode(back));
    site.now = 1_000_000;
    site.poll();
    assert!(!is_stopped(&site, 1) && !is_stopped(&site, 2));
}

fn works(site: &Site, node: &str, from: u64, to: u64) -> CreateReservation {
    CreateReservation {
        name: "works".parse().unwrap(),
        account: "ops".parse().unwrap(),
        class: None,
        gpus: GpuCount(0),
        nodes: vec![node.parse().unwrap()],
        start: Timestamp(from),
        end: Timestamp(to),
        beside_jobs: false,
        by: "ops".into(),
        at: Timestamp(site.now),
        evicts: true,
        is_maintenance: false,
        later: vec![],
    }
}

#[test]
fn an_evicting_reservation_stops_other_jobs_when_it_begins() {
    let mut site = site(1);
    let it = works(&site, "n1", 3 * HOUR, 4 * HOUR);
    assert_eq!(site.apply(Command::CreateReservation(it)), Reply::Done);
    site.submit(1, job("acme", 1, 1));
    site.poll();
    assert_eq!(site.holding([1]), [1], "there is time, also for a job without a limit");
    site.start(1);
    site.now = 3 * HOUR - 300;
    site.poll();
    assert!(!is_stopped(&site, 1));
    site.now = 3 * HOUR;
    site.poll();
    assert!(is_stopped(&site, 1));
    site.end(1, Millis(HOUR), &stopped());
    site.submit(2, job("ops", 1, 1));
    site.now += 1_000;
    site.poll();
    assert_eq!(site.holding([1, 2]), [2], "it is reserved for the others");
    site.now += 300;
    site.poll();
    assert!(!is_stopped(&site, 2), "whom it serves");
    assert_eq!(site.state.jobs.get(&JobId(1)).unwrap().losses, 0);
}

#[test]
fn only_short_jobs_start_in_the_hour_before_an_eviction() {
    let mut site = site(1);
    let it = works(&site, "n1", 3 * HOUR, 4 * HOUR);
    site.apply(Command::CreateReservation(it));
    site.now = 2 * HOUR + 60_000;
    site.submit(1, job("acme", 1, 1));
    site.submit(2, JobSpec { time_limit: Millis(600_000), ..job("acme", 1, 1) });
    site.poll();
    assert_eq!(site.holding([1, 2]), [2]);
}

#[test]
fn a_repeating_reservation_frees_its_nodes_between_periods() {
    let mut site = site(1);
    let day = |nth: u64| Period {
        start: Timestamp(nth * 24 * HOUR),
        end: Timestamp(nth * 24 * HOUR + HOUR),
    };
    let first = works(&site, "n1", 2_000, HOUR);
    let it = CreateReservation { later: vec![day(1), day(2)], ..first };
    assert_eq!(site.apply(Command::CreateReservation(it.clone())), Reply::Done);
    assert!(matches!(site.apply(Command::CreateReservation(it)), Reply::NoOp(_)), "repeated");
    let meets = CreateReservation {
        name: "other".parse().unwrap(),
        later: vec![],
        ..works(&site, "n1", day(2).start.0 + 5, day(2).start.0 + 10)
    };
    assert!(matches!(site.apply(Command::CreateReservation(meets)), Reply::Refused(_)));
    site.submit(1, job("acme", 1, 1));
    site.now = 3_000;
    site.poll();
    assert_eq!(site.holding([1]), []);
    for times_left in [1, 0] {
        site.now += 2 * HOUR;
        site.poll();
        site.now += 300;
        site.poll();
        assert_eq!(site.holding([1]), [1], "between two days");
        let view = &reservation_views(&site.state, Timestamp(site.now))[0];
        assert_eq!((view.times_left, view.last_end), (times_left, day(2).end));
        site.now = view.start.0;
        site.poll();
        assert!(is_stopped(&site, 1));
        site.end(1, Millis(HOUR), &stopped());
    }
    site.now += 2 * HOUR;
    site.poll();
    assert!(site.state.reservations.is_empty(), "the last time is over");
}

#[test]
fn a_repeated_end_of_a_period_does_not_end_the_next() {
    let mut site = site(1);
    let later = vec![Period { start: Timestamp(HOUR), end: Timestamp(2 * HOUR) }];
    site.apply(Command::CreateReservation(CreateReservation {
        later,
        ..works(&site, "n1", 2_000, 3_000)
    }));
    site.now = 3_000;
    let ends: Vec<Command> = site.proposals();
    assert!(matches!(ends.as_slice(), [Command::DeleteReservation(_)]), "{ends:?}");
    assert_eq!(site.apply(ends[0].clone()), Reply::Done);
    assert!(matches!(site.apply(ends[0].clone()), Reply::NoOp(_)), "from an earlier leader");
    let views = reservation_views(&site.state, Timestamp(site.now));
    assert_eq!((views.len(), views[0].start), (1, Timestamp(HOUR)));
}

#[test]
fn periods_that_passed_without_a_leader_are_skipped() {
    let mut site = site(1);
    let later: Vec<Period> = (1..5)
        .map(|nth| Period { start: Timestamp(nth * HOUR), end: Timestamp(nth * HOUR + 60_000) })
        .collect();
    let it = CreateReservation { later, ..works(&site, "n1", 2_000, 3_000) };
    site.apply(Command::CreateReservation(it));
    site.now = 3 * HOUR + 30_000;
    site.poll();
    let view = &reservation_views(&site.state, Timestamp(site.now))[0];
    assert_eq!((view.start, view.is_on, view.times_left), (Timestamp(3 * HOUR), true, 1));
}
