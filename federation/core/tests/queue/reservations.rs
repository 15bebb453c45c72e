//! Reservations: during one, only its account uses its nodes.

use std::ops::Range;

use federation_core::{
    Command, CreateReservation, DeleteReservation, Reply, ReserveAsk, Window, choose, node_views,
    queue_why, reservation_views,
};
use specs::fault::{Fault, FaultCode};
use specs::id::{JobId, NodeId, Revision};
use specs::job::JobSpec;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::JobState;

use crate::common::{Site, job};

/// Nodes of two GPUs each.
fn site(nodes: usize) -> Site {
    let mut site = Site::builder("berlin").version(ClusterVersion::DEMANDS).build();
    for nth in 1..=nodes {
        site.add_node(&format!("n{nth}"), "b200", 2);
    }
    for account in ["acme", "beta"] {
        site.set_quota(account, None, 0, 100);
    }
    site
}

fn limited(account: &str, nodes: u32, seconds: u64) -> JobSpec {
    JobSpec { time_limit: Millis(seconds * 1_000), ..job(account, nodes, 2) }
}

/// A request for `gpus` GPUs during a window, in seconds from now.
fn ask(site: &Site, name: &str, gpus: u32, window: Range<u64>) -> CreateReservation {
    CreateReservation {
        name: name.parse().unwrap(),
        account: "acme".parse().unwrap(),
        class: None,
        gpus: GpuCount(gpus),
        nodes: vec![],
        start: Timestamp(site.now + window.start * 1_000),
        end: Timestamp(site.now + window.end * 1_000),
        beside_jobs: false,
        by: "ops".into(),
        at: Timestamp(site.now),
        evicts: false,
        is_maintenance: false,
        later: vec![],
    }
}

fn chosen(site: &Site, mut it: CreateReservation) -> Result<CreateReservation, Fault> {
    it.nodes = choose(&site.state, ReserveAsk::Gpus(it.gpus), &Window::of(&it))?;
    Ok(it)
}

fn reserve(site: &mut Site, name: &str, gpus: u32, window: Range<u64>) {
    let it = chosen(site, ask(site, name, gpus, window)).unwrap();
    assert_eq!(site.apply(Command::CreateReservation(it)), Reply::Done);
}

fn nodes_of(site: &Site, id: u128) -> Vec<NodeId> {
    let job = site.state.jobs.get(&JobId(id)).unwrap();
    job.attempts.last().map(|it| it.nodes.clone()).unwrap_or_default()
}

#[test]
fn inside_its_window_only_the_account_s_jobs_run() {
    let mut site = site(2);
    reserve(&mut site, "demo", 2, 0..100);
    site.submit(0, limited("beta/b", 1, 10));
    site.submit(10, limited("beta/b", 1, 10));
    site.submit(20, job("acme/vision", 1, 2));
    site.poll();
    assert_eq!(site.holding([0, 10, 20]), [0, 20], "one of beta's waits");
    let reserved = site.state.reservations.get(&"demo".parse().unwrap()).unwrap().nodes.clone();
    assert_eq!(nodes_of(&site, 20), reserved, "its own before everybody's");
    let job = site.state.jobs.get(&JobId(10)).unwrap();
    let why = queue_why(&site.state, &site.leader, Timestamp(site.now), job);
    let constraints: Vec<&str> = why.iter().map(|it| it.constraint.as_str()).collect();
    assert!(
        constraints.contains(&"1 nodes are reserved for acme (demo) for 100 s more"),
        "{constraints:?}"
    );
}

#[test]
fn only_jobs_that_end_in_time_start_before_a_reservation() {
    let mut site = site(1);
    reserve(&mut site, "demo", 2, 60..100);
    // No limit; a limit whose grace period overlaps the reservation; a limit that does not.
    site.submit(0, job("beta/b", 1, 2));
    site.submit(10, limited("beta/b", 1, 60));
    site.poll();
    assert_eq!(site.holding([0, 10]), Vec::<u128>::new());
    site.submit(20, limited("beta/b", 1, 59));
    site.poll();
    assert_eq!(site.holding([0, 10, 20]), [20]);
    let views = reservation_views(&site.state, Timestamp(site.now));
    assert_eq!(views[0].others, [JobId(20)]);
    let view = &node_views(&site.state, None)[0];
    assert_eq!(view.reservations, ["demo".parse().unwrap()]);
}

#[test]
fn after_its_end_the_capacity_is_free() {
    let mut site = site(1);
    reserve(&mut site, "demo", 2, 0..100);
    site.submit(0, job("beta/b", 1, 2));
    site.poll();
    assert_eq!(site.state_of(0), JobState::Queued);
    site.now += 100_000;
    site.poll();
    site.poll();
    assert_eq!(site.holding([0]), [0]);
    assert!(site.state.reservations.is_empty(), "it is taken away when it is over");
}

#[test]
fn an_impossible_reservation_is_refused_with_numbers() {
    let mut site = site(4);
    reserve(&mut site, "first", 2, 0..100);
    site.submit(0, job("beta/b", 1, 2));
    site.poll();
    let fault = chosen(&site, ask(&site, "second", 6, 50..90)).unwrap_err();
    assert_eq!(fault.code, FaultCode::Unplaceable);
    assert_eq!(
        fault.message,
        "cannot reserve 6 GPUs for that time: of the site's 8, 4 are available: 2 are on nodes with \
         jobs that may still run at the start, 2 are reserved in that time"
    );
    let beside = CreateReservation { beside_jobs: true, ..ask(&site, "second", 6, 50..90) };
    assert_eq!(chosen(&site, beside).unwrap().nodes.len(), 3);
    let later = chosen(&site, ask(&site, "second", 6, 100..190)).unwrap();
    assert_eq!(later.nodes.len(), 3, "the first is over by then");
}

#[test]
fn apply_rechecks_the_chosen_nodes() {
    let mut site = site(1);
    let it = chosen(&site, ask(&site, "late", 2, 10..90)).unwrap();
    site.submit(0, job("beta/b", 1, 2));
    site.poll();
    let refused = |reply: &Reply, what: &str| {
        let is_refused = matches!(reply, Reply::Refused(fault) if fault.message.contains(what));
        assert!(is_refused, "{reply:?}");
    };
    refused(&site.apply(Command::CreateReservation(it.clone())), "may run into that time");
    let named = CreateReservation { nodes: vec!["n9".parse().unwrap()], ..it.clone() };
    refused(&site.apply(Command::CreateReservation(named)), "there is no node n9");
    let twice = [it.nodes[0].clone(), it.nodes[0].clone()].into();
    let twice = CreateReservation { nodes: twice, beside_jobs: true, ..it.clone() };
    refused(&site.apply(Command::CreateReservation(twice)), "named twice");
    let more = CreateReservation { gpus: GpuCount(3), beside_jobs: true, ..it.clone() };
    refused(&site.apply(Command::CreateReservation(more)), "the nodes have 2 GPUs");
    let beside = CreateReservation { beside_jobs: true, ..it };
    assert_eq!(site.apply(Command::CreateReservation(beside.clone())), Reply::Done);
    assert!(matches!(site.apply(Command::CreateReservation(beside.clone())), Reply::NoOp(_)));
    let other = CreateReservation { account: "beta".parse().unwrap(), ..beside };
    refused(&site.apply(Command::CreateReservation(other)), "there is another");
}

#[test]
fn a_stale_plan_is_rechecked_against_reservations() {
    let mut site = site(1);
    site.submit(0, job("beta/b", 1, 2));
    let plan = site.proposals();
    // Reserved between the plan and its commit.
    reserve(&mut site, "demo", 2, 0..100);
    let replies: Vec<Reply> = plan.into_iter().map(|it| site.apply(it)).collect();
    assert_eq!(replies, [Reply::Placed { taken: 0, dropped: 1 }]);
    assert_eq!(site.holding([0]), Vec::<u128>::new());
}

#[test]
fn a_deletion_ends_only_the_named_reservation() {
    let mut site = site(1);
    reserve(&mut site, "demo", 2, 0..100);
    let name: specs::id::ReservationName = "demo".parse().unwrap();
    let number = site.state.reservations.get(&name).unwrap().number;
    let over_at = Timestamp(0);
    let end = |number| {
        Command::DeleteReservation(DeleteReservation {
            name: name.clone(),
            number,
            over_at,
            deleted_at: Timestamp(0),
        })
    };
    assert!(matches!(site.apply(end(Revision(number.0 - 1))), Reply::NoOp(_)));
    assert_eq!(site.apply(end(number)), Reply::Done);
    assert!(matches!(site.apply(end(number)), Reply::NoOp(_)), "repeated");
    reserve(&mut site, "demo", 2, 0..100);
    assert!(matches!(site.apply(end(number)), Reply::NoOp(_)), "late");
    assert_eq!(site.state.reservations.len(), 1);
}

#[test]
fn reserved_nodes_are_not_lent() {
    let mut home = site(0);
    let mut host = Site::builder("giga").version(ClusterVersion::DEMANDS).build();
    for nth in 1..=2 {
        host.add_node(&format!("n{nth}"), "b200", 2);
    }
    home.join("giga");
    host.join("berlin");
    reserve(&mut host, "demo", 2, 500..600);
    home.submit(0, job("beta/b", 1, 2));
    home.submit(10, job("beta/b", 1, 2));
    for _ in 0..40 {
        home.poll();
        host.poll();
        host.report_to(&mut home);
        (home.now, host.now) = (home.now + 500, host.now + 500);
    }
    assert_eq!(home.holding([0, 10]).len(), 1, "the other node is not lent");
    let reserved = &host.state.reservations.get(&"demo".parse().unwrap()).unwrap().nodes;
    let granted: Vec<_> = host.state.grants.values().flat_map(|it| &it.slots).collect();
    assert!(!granted.is_empty() && granted.iter().all(|it| !reserved.contains(&it.node)));
    let fault = chosen(&host, ask(&host, "more", 4, 700..800)).unwrap_err();
    assert!(fault.message.ends_with("2 are on nodes that are lent"), "{fault}");
}

#[test]
fn backfill_holds_only_unreserved_nodes() {
    let mut site = site(3);
    reserve(&mut site, "demo", 2, 1..100_000);
    site.submit(0, limited("beta/b", 1, 100));
    site.poll();
    site.start(0);
    site.submit(100, job("beta/c", 2, 2));
    site.poll();
    site.now += 2_000;
    site.poll();
    let reserved = &site.state.reservations.get(&"demo".parse().unwrap()).unwrap().nodes;
    let (kept_for, nodes, _) = site.leader.kept().unwrap();
    assert_eq!((kept_for, nodes.len()), (JobId(100), 2));
    assert!(nodes.iter().all(|node| !reserved.contains(node)));
}

#[test]
fn a_reservation_releases_held_nodes() {
    let mut site = site(2);
    site.submit(0, limited("beta/a", 1, 100));
    site.submit(1, limited("beta/a", 1, 100));
    site.poll();
    site.submit(10, job("beta/b", 1, 2));
    for _ in 0..3 {
        site.poll();
        site.now += 1_000;
    }
    let kept = site.leader.kept().unwrap().1.to_vec();
    let mut it = ask(&site, "demo", 0, 0..50);
    (it.nodes, it.beside_jobs) = (kept.clone(), true);
    assert_eq!(site.apply(Command::CreateReservation(it)), Reply::Done);
    site.poll();
    let now_kept = site.leader.kept().map(|it| it.1.to_vec()).unwrap_or_default();
    assert!(now_kept.iter().all(|node| !kept.contains(node)), "{kept:?}, then {now_kept:?}");
}
