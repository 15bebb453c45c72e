//! Jobs without GPUs: their room on nodes, and how they share the queue with other jobs.

use federation_core::{
    Assignment, AssignmentPlace, Command, CommitPlan, CreateReservation, DrainNode, LeasePlan,
    PartPlan, RecordFeatures, Reply, cpu_remark, never, site_views, why,
};
use specs::id::{Epoch, GpuIndex, Incarnation, JobId};
use specs::job::{JobFeature, JobSpec};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::NodeFacts;
use specs::wire::client::{JobState, SiteWhy};

use crate::common::{Site, gang};

const GIB: u32 = 1_024;

pub(crate) fn site() -> Site {
    Site::builder("berlin").version(ClusterVersion::ISOLATION).check_capacity().build()
}

fn facts() -> NodeFacts {
    NodeFacts { cpu_milli: 32_000, memory_mib: 256 * GIB, ..NodeFacts::default() }
}

/// Adds a node with 32 CPUs and 256 GiB. With GPUs, its allowance is 4 CPUs and 32 GiB.
pub(crate) fn add_node(site: &mut Site, name: &str, gpus: u16) {
    site.add_node_with(name, "b200", gpus, facts());
    site.apply(Command::RecordFeatures(RecordFeatures {
        node: name.parse().unwrap(),
        incarnation: Incarnation(1),
        features: vec![JobFeature::NoGpus.number()],
    }));
}

fn with_nodes(gpus: &[u16]) -> Site {
    let mut site = site();
    for (nth, gpus) in gpus.iter().enumerate() {
        add_node(&mut site, &format!("n{nth}"), *gpus);
    }
    site
}

fn sized(gpus: u32, cpus: u32, gib: u32) -> JobSpec {
    let mut spec = gang(1, gpus);
    spec.needs.0.cpu_milli = cpus * 1_000;
    spec.needs.0.memory_mib = gib * GIB;
    spec.require_features();
    spec
}

/// A job without GPUs and with 1 GiB.
pub(crate) fn step(cpus: u32) -> JobSpec {
    sized(0, cpus, 1)
}

pub(crate) fn steps(array: u32, cpus: u32) -> JobSpec {
    JobSpec { array, ..step(cpus) }
}

fn exclusive(mut spec: JobSpec) -> JobSpec {
    spec.needs.0.exclusive = true;
    spec
}

pub(crate) fn run(site: &mut Site, id: u128, spec: JobSpec) {
    spec.check().unwrap();
    assert!(matches!(site.submit(id, spec), Reply::Jobs { .. }));
    site.poll();
}

fn nodes_of(site: &Site, id: u128) -> Vec<String> {
    let attempt = site.state.jobs.get(&JobId(id)).unwrap().attempts.last().unwrap();
    attempt.nodes.iter().map(ToString::to_string).collect()
}

pub(crate) fn reasons(site: &mut Site, id: u128) -> Vec<SiteWhy> {
    let job = site.state.jobs.get(&JobId(id)).unwrap().clone();
    let now = site.instant();
    why(&site.state, &mut site.leader, now, &job)
}

/// Commits a stale plan for one job on one node. Returns true if the log accepts it.
pub(crate) fn commit(site: &mut Site, id: u128, node: &str, gpus: &[u16]) -> bool {
    let gpus = gpus.iter().copied().map(GpuIndex).collect();
    let parts = vec![PartPlan { node: node.parse().unwrap(), gpus }];
    let place = AssignmentPlace::Here(LeasePlan { parts });
    let assignments = vec![Assignment { job: JobId(id), after: Epoch(0), place }];
    let plan = CommitPlan { base: site.state.revision, assignments, at: site.wall() };
    site.apply(Command::CommitPlan(plan)) == Reply::Placed { taken: 1, dropped: 0 }
}

/// Waits until the first waiting jobs are overdue and hold nodes.
fn wait_until_overdue(site: &mut Site) {
    site.advance(Millis(601_000));
    for _ in 0..3 {
        site.advance(Millis(1_000));
        site.poll();
    }
}

/// Ends the running jobs among `ids` one by one, with a plan after each.
fn finish_in_turn(site: &mut Site, ids: std::ops::Range<u128>) {
    for id in site.holding(ids) {
        site.finish(id);
        site.poll();
    }
}

#[test]
fn node_without_gpus_is_filled_before_the_allowance_of_an_idle_gpu_node() {
    let mut site = with_nodes(&[8, 0]);
    run(&mut site, 1, steps(20, 2));
    assert_eq!(site.holding(1..=20), (1..=18).collect::<Vec<_>>());
    assert!((1..=16).all(|id| nodes_of(&site, id) == ["n1"]));
    assert!((17..=18).all(|id| nodes_of(&site, id) == ["n0"]));
    assert!(!commit(&mut site, 19, "n0", &[]), "the log checks the allowance");
    assert!(!commit(&mut site, 19, "n1", &[]), "the log checks the node's size");
}

#[test]
fn idle_gpus_keep_their_share_and_busy_gpus_keep_their_requests() {
    let mut site = with_nodes(&[8]);
    run(&mut site, 1, sized(6, 4, 8));
    run(&mut site, 10, steps(30, 1));
    assert_eq!(site.holding(10..40).len(), 32 - 4 - 2 * 4);
}

#[test]
fn gpu_job_without_a_memory_request_holds_its_share_of_memory() {
    let mut site = with_nodes(&[8]);
    run(&mut site, 1, gang(1, 8));
    run(&mut site, 10, JobSpec { array: 3, ..sized(0, 1, 16) });
    assert_eq!(site.holding(10..13), [10, 11]);
}

#[test]
fn gpu_job_within_its_share_starts_in_the_first_plan_on_a_node_full_of_cpu_jobs() {
    let mut site = with_nodes(&[8]);
    run(&mut site, 1, sized(8, 0, 8));
    run(&mut site, 100, steps(40, 1));
    assert_eq!(site.holding(100..140).len(), 32);
    site.finish(1);
    run(&mut site, 2, JobSpec { priority: 0, ..sized(8, 32, 256) });
    assert_eq!(site.holding([2]), [2]);
    assert_eq!(site.holding(100..140).len(), 32);
}

#[test]
fn grant_carries_its_share_on_a_node_full_of_cpu_jobs() {
    let mut host = with_nodes(&[8]);
    run(&mut host, 1, sized(8, 0, 8));
    run(&mut host, 100, steps(40, 1));
    host.finish(1);
    let mut home = Site::builder("paris").version(ClusterVersion::ISOLATION).build();
    host.join("paris");
    home.join("berlin");
    home.submit(2, exclusive(gang(1, 8)));
    exchange(&mut host, &mut home);
    assert!(host.state.grants.is_empty(), "an exclusive guest would not be alone");
    home.submit(3, sized(8, 32, 256));
    exchange(&mut host, &mut home);
    assert_eq!(home.holding([2, 3]), [3]);
    assert!(host.state.leases.values().any(|lease| lease.job == JobId(3)));
    host.finish_guest(3);
    exchange(&mut host, &mut home);
    assert_eq!(home.state.jobs.get(&JobId(2)).unwrap().epoch, Epoch(0), "nor on the idle grant");
}

fn exchange(host: &mut Site, home: &mut Site) {
    for _ in 0..8 {
        home.advance(Millis(1_000));
        host.advance(Millis(1_000));
        home.poll();
        host.report_to(home);
        host.poll();
    }
}

#[test]
fn exclusive_and_large_gpu_jobs_wait_for_cpu_jobs_and_do_not_starve() {
    for waiter in [exclusive(gang(1, 1)), sized(1, 30, 1)] {
        let mut site = with_nodes(&[8]);
        run(&mut site, 1, gang(1, 8));
        run(&mut site, 100, steps(40, 4));
        site.finish(1);
        run(&mut site, 2, waiter);
        assert_eq!(site.state_of(2), JobState::Queued);
        assert!(!commit(&mut site, 2, "n0", &[0]));
        assert!(reasons(&mut site, 2)[0].change.starts_with("the end of job_"));
        wait_until_overdue(&mut site);
        finish_in_turn(&mut site, 100..108);
        assert_eq!(site.holding([2]), [2]);
    }
}

#[test]
fn node_that_is_held_for_a_plain_gpu_job_accepts_cpu_jobs() {
    let mut site = with_nodes(&[8]);
    run(&mut site, 1, gang(1, 8));
    run(&mut site, 2, gang(1, 8));
    wait_until_overdue(&mut site);
    assert_eq!(site.leader.kept().unwrap().0, JobId(2));
    run(&mut site, 3, step(1));
    assert_eq!(site.holding([2, 3]), [3]);
}

#[test]
fn large_cpu_job_holds_room_against_small_ones_but_not_against_gpu_jobs() {
    let mut site = with_nodes(&[8]);
    run(&mut site, 100, steps(4, 1));
    run(&mut site, 1, step(4));
    run(&mut site, 200, steps(20, 1));
    wait_until_overdue(&mut site);
    run(&mut site, 2, sized(1, 4, 32));
    assert_eq!(site.holding([1, 2]), [2]);
    site.finish(100);
    site.poll();
    assert!(reasons(&mut site, 200)[0].constraint.contains("held for job_"));
    finish_in_turn(&mut site, 101..104);
    assert_eq!(site.holding([1]), [1]);
}

#[test]
fn nothing_is_preempted_for_a_job_that_cpu_jobs_would_still_block() {
    let mut site = with_nodes(&[8]);
    run(&mut site, 1, JobSpec { priority: 10, ..gang(1, 8) });
    run(&mut site, 100, JobSpec { priority: 0, ..steps(8, 4) });
    run(&mut site, 2, JobSpec { priority: 90, ..sized(1, 30, 1) });
    site.advance(Millis(3_000));
    site.poll();
    assert!(site.state.leases.values().all(|lease| lease.stop.is_none()));
    run(&mut site, 3, JobSpec { priority: 95, ..sized(8, 32, 1) });
    site.advance(Millis(3_000));
    site.poll();
    let stopped = site.state.leases.values().filter(|lease| lease.stop.is_some());
    assert_eq!(stopped.map(|lease| lease.job).collect::<Vec<_>>(), [JobId(1)]);
}

#[test]
fn gang_spans_both_kinds_of_nodes_and_exclusive_job_needs_one_without_gpus() {
    let mut site = with_nodes(&[8]);
    let alone = exclusive(step(1));
    let refusal = never(&site.state, &mut site.leader, &alone);
    assert!(refusal[0].constraint.contains("only on nodes without GPUs"), "{refusal:?}");
    run(&mut site, 1, alone);
    assert!(!commit(&mut site, 1, "n0", &[]));
    add_node(&mut site, "n1", 0);
    site.poll();
    run(&mut site, 2, JobSpec { nodes: 2, ..step(1) });
    assert_eq!(site.holding([1, 2]), [1]);
    finish_in_turn(&mut site, 1..2);
    assert_eq!(nodes_of(&site, 2), ["n0", "n1"]);
}

#[test]
fn agent_of_an_earlier_release_gets_no_cpu_job() {
    let mut site = site();
    site.add_node_with("old", "b200", 8, facts());
    run(&mut site, 1, step(1));
    assert!(!commit(&mut site, 1, "old", &[]));
    let reason = &reasons(&mut site, 1)[0];
    assert_eq!(reason.constraint, "no node supports `spec.resources.gpus.count: 0`");
}

#[test]
fn why_names_the_missing_resource_the_idle_gpus_and_the_home() {
    let mut site = with_nodes(&[8]);
    site.join("paris");
    run(&mut site, 1, step(8));
    let [home, peer] = reasons(&mut site, 1).try_into().unwrap();
    assert_eq!(
        home.constraint,
        "too little CPU: no node has 8 CPUs left for jobs without GPUs; n0 keeps 32 CPUs and \
         262144 MiB for idle or lent GPUs"
    );
    assert_eq!(home.change, "at most 4 CPUs and 32768 MiB per node, or a node without GPUs");
    assert_eq!(peer.constraint, "a job without GPUs runs only at its home");
    assert!(cpu_remark(&site.state, &mut site.leader, &step(5)).contains("an eighth"));
    assert_eq!(cpu_remark(&site.state, &mut site.leader, &sized(0, 4, 32)), "");

    run(&mut site, 2, JobSpec { array: 2, ..sized(0, 1, 20) });
    let home = &reasons(&mut site, 3)[0];
    assert!(home.constraint.starts_with("too little memory: no node has 20480 MiB"), "{home:?}");
    assert_eq!(home.change, format!("the end of {}", JobId(2)));

    let refusal = never(&site.state, &mut site.leader, &step(33));
    assert_eq!(refusal[0].constraint, "the largest node has 32 CPUs, the job asks 33");
}

#[test]
fn node_without_gpus_can_be_reserved() {
    let mut site = with_nodes(&[0]);
    let at = site.wall();
    let reservation = CreateReservation {
        name: "course".parse().unwrap(),
        account: "ada/course".parse().unwrap(),
        class: None,
        gpus: GpuCount(0),
        nodes: vec!["n0".parse().unwrap()],
        start: at,
        end: Timestamp(at.0 + 60_000),
        by: "admin".into(),
        at,
        beside_jobs: false,
        evicts: false,
        is_maintenance: false,
        later: Vec::new(),
    };
    site.set_quota("ada", None, 0, 8);
    assert_eq!(site.apply(Command::CreateReservation(reservation)), Reply::Done);
    run(&mut site, 1, step(1));
    run(&mut site, 2, JobSpec { account: "ada/course".parse().ok(), ..step(1) });
    assert_eq!(site.holding([1, 2]), [2]);
    assert!(reasons(&mut site, 1)[0].constraint.contains("reserved for ada/course"));
}

#[test]
fn plan_visits_one_job_of_a_long_array_that_does_not_fit() {
    let mut site = with_nodes(&[8]);
    run(&mut site, 100, steps(2_000, 4));
    site.poll();
    // A plan that left jobs unvisited would not be repeated for a new job until time has passed.
    run(&mut site, 1, JobSpec { priority: 0, ..gang(1, 8) });
    assert_eq!(site.holding([1, 100, 101]), [1, 100]);
}

#[test]
fn views_include_idle_and_drained_nodes_without_gpus() {
    let mut site = with_nodes(&[0, 0]);
    let nodes = site_views(&site.state, Vec::new(), None).remove(0).cpu_nodes.unwrap();
    assert_eq!((nodes.nodes, nodes.cpu_milli_free), (2, 64_000));
    site.apply(Command::DrainNode(DrainNode {
        node: "n1".parse().unwrap(),
        drain: true,
        note: None,
    }));
    run(&mut site, 1, step(32));
    run(&mut site, 2, step(32));
    let reason = reasons(&mut site, 2).remove(0);
    assert!(reason.constraint.ends_with("; n1 is drained"), "{reason:?}");
    assert!(reason.change.contains("`federation node drain n1 --undo`"), "{reason:?}");
}
