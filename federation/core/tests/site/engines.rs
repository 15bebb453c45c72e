//! Engines, their requests and their temporary nodes. The simulator covers the faults of clusters.

mod deliveries;
mod elastic;
mod entry_points;
mod exits;
mod obstacles;
mod pod_fields;

use federation_core::{
    AcceptNode, CancelJob, Command, EnrolTemporaryNode, IssueToken, KeyHolder, Leader, RecordKey,
    Reply, RotateAuthority, State, TokenKind,
};
use specs::codec::Blob;
use specs::fault::FaultCode;
use specs::id::{ControllerId, Incarnation, JobId, KeyId, NodeRequestId, TokenId};
use specs::job::JobSpec;
use specs::job::cluster_options::ClusterOptions;
use specs::site::Trust;
use specs::unit::{GpuCount, Millis};
use specs::version::ClusterVersion;
use specs::wire::agent::{NodeOrders, NodeReport};
use specs::wire::client::{JobState, KeyKind};
use specs::wire::engine::{
    AllocationPhase, AllocationReport, EngineDescription, EngineReport, RequestOrder,
};
use specs::wire::rotation::{KeyChain, RotationRecord};

use crate::common::{Site, gang, job};

const NODES_MAX: u32 = 3;
/// A report that does not change the state is considered in the next periodic plan.
const NEXT_PLAN: Millis = Millis(200);

fn new_site(name: &str) -> Site {
    let builder = Site::builder(name).version(ClusterVersion::ENGINES).trust(Trust::Declared);
    builder.check_capacity().build()
}

fn site_with_engine(name: &str) -> Site {
    with_engine(new_site(name))
}

fn with_engine(mut site: Site) -> Site {
    let token = TokenId(1);
    let at = site.wall();
    let kind = TokenKind::EnrolEngine;
    let issue = IssueToken { token, kind, key: Blob(vec![1]), bound: "hpc".into(), expires_at: at };
    site.apply(Command::IssueToken(issue));
    let node = "hpc".parse().unwrap();
    let accept = AcceptNode { token, node, digest: Blob(vec![2]), at, before: Incarnation(0) };
    assert_eq!(site.apply(Command::AcceptNode(accept)), Reply::Done);
    site.engine_reports(&[]);
    site
}

fn description() -> EngineDescription {
    EngineDescription {
        kind: "slurm".into(),
        partition: "gpu".into(),
        class: "b200".parse().ok(),
        gpus_per_node: GpuCount(8),
        nodes_max: NODES_MAX,
        takes_guests: true,
        separates_guests: false,
        node_cpus: 0,
        node_memory_mib: 0,
        allowed_pod_fields: Vec::new(),
        pods: None,
    }
}

impl Site {
    /// Returns the requests that the engine is to have.
    fn engine_reports(&mut self, phases: &[(u64, AllocationPhase)]) -> Vec<RequestOrder> {
        let allocations = phases.iter().map(|(id, phase)| {
            AllocationReport::new(NodeRequestId(*id), *phase, format!("allocation {id} is {phase}"))
        });
        self.engine_lists(allocations.collect())
    }

    fn engine_lists(&mut self, allocations: Vec<AllocationReport>) -> Vec<RequestOrder> {
        let engine = EngineReport { description: description(), allocations, advice: Vec::new() };
        let report =
            NodeReport { engine: Some(Box::new(engine)), ..self.next_report("hpc", 1, 0, vec![]) };
        self.deliver(&report).engine.unwrap().requests
    }

    /// The jobs with an open request, after the leader's next round.
    fn requested_jobs(&mut self) -> Vec<u128> {
        self.poll();
        self.state.open_requests().map(|request| request.spec.attempt.job.0).collect()
    }

    fn enrol_temporary(&mut self, request: u64, rank: u32, key: u8) -> Reply {
        self.apply(Command::EnrolTemporaryNode(EnrolTemporaryNode {
            request: NodeRequestId(request),
            node: format!("hpc-{request}-{rank}").parse().unwrap(),
            digest: Blob(vec![key]),
            at: self.wall(),
        }))
    }

    fn temporary_reports(&mut self, node: &str, gpus: u16, has_left: bool) -> NodeOrders {
        let report = self.next_report(node, 1, gpus, vec![]);
        self.deliver(&NodeReport { isolation: Some(<_>::default()), has_left, ..report })
    }

    fn start_temporary(&mut self, request: u64, rank: u32, gpus: u16) {
        assert_eq!(self.enrol_temporary(request, rank, 1), Reply::Done);
        self.temporary_reports(&format!("hpc-{request}-{rank}"), gpus, false);
    }

    fn why_text(&mut self, id: u128) -> String {
        let job = self.state.jobs.get(&JobId(id)).unwrap();
        let now = self.instant();
        let whys = federation_core::why(&self.state, &mut self.leader, now, job);
        whys.into_iter().map(|why| why.constraint).collect::<Vec<_>>().join("; ")
    }
}

fn refusal(reply: Reply) -> Option<FaultCode> {
    let Reply::Refused(fault) = reply else { return None };
    Some(fault.code)
}

#[test]
fn a_job_gets_the_nodes_of_its_request_and_they_are_removed_after_it() {
    let mut site = site_with_engine("berlin");
    site.submit(1, JobSpec { time_limit: Millis(60_000), ..gang(2, 4) });
    site.poll();
    let [order] = site.engine_reports(&[]).try_into().unwrap();
    assert_eq!([order.shape.nodes, order.shape.gpus_per_node.0], [2, 4]);
    assert_eq!(order.shape.time_limit, Millis(60_000));
    assert_eq!(order.user.as_deref(), Some("ada"));

    site.start_temporary(1, 0, 4);
    site.submit(2, JobSpec { priority: 100, ..gang(1, 1) });
    site.poll();
    assert_eq!(site.holding([1, 2]), [], "the node waits for its own job");
    site.start_temporary(1, 1, 4);
    site.poll();
    assert_eq!(site.holding([1, 2]), [1]);

    site.finish(1);
    site.poll();
    assert!(site.temporary_reports("hpc-1-0", 4, true).is_released);
    site.poll();
    assert_eq!(site.state.nodes.len(), 3, "the other node still delivers its output");
    site.temporary_reports("hpc-1-1", 4, true);
    site.advance(NEXT_PLAN);
    assert_eq!(site.requested_jobs(), [2]);
    assert_eq!(site.state.nodes.len(), 1);
}

#[test]
fn a_free_node_is_used_before_an_engine() {
    let mut site = site_with_engine("berlin");
    site.start_agent("n1", 8);
    site.submit(1, gang(1, 8));
    site.submit(2, gang(1, 8));
    site.poll();
    assert_eq!(site.requested_jobs(), [2]);
    site.finish(1);
    site.poll();
    assert_eq!(site.requested_jobs(), [], "the request is withdrawn");
    assert_eq!(site.holding([2]), [2]);
}

#[test]
fn small_jobs_do_not_overtake_one_that_waits_for_the_node_limit() {
    let mut site = site_with_engine("berlin");
    for (id, nodes) in [(1, 2), (2, 2), (3, 1)] {
        site.submit(id, gang(nodes, 8));
    }
    assert_eq!(site.requested_jobs(), [1]);
    assert!(site.why_text(2).contains("2 of at most 3 nodes"), "{}", site.why_text(2));
}

#[test]
fn requests_count_against_the_quota() {
    let mut site = site_with_engine("berlin");
    site.set_quota("acme", None, 0, 8);
    for id in 1..=3 {
        site.submit(id, job("acme", 1, 4));
    }
    assert_eq!(site.requested_jobs(), [1, 2]);
    assert_eq!(site.requested_jobs(), [1, 2]);
}

#[test]
fn a_job_that_no_engine_can_serve_gets_the_reason() {
    let mut site = site_with_engine("berlin");
    let options = ClusterOptions { partition: "cpu".into(), ..ClusterOptions::default() };
    let cases = [
        (gang(1, 9), "has 8 GPUs on each node"),
        (gang(NODES_MAX + 1, 1), "may request at most 3 nodes"),
        (JobSpec { cluster: Some(Box::new(options)), ..gang(1, 1) }, "only the partition gpu"),
    ];
    for (id, (spec, reason)) in (1..).zip(cases) {
        site.submit(id, spec);
        assert_eq!(site.requested_jobs(), []);
        assert!(site.why_text(id).contains(reason), "{}", site.why_text(id));
    }
}

#[test]
fn a_failed_request_is_repeated_after_a_growing_pause_without_an_attempt() {
    let mut site = site_with_engine("berlin");
    site.submit(1, JobSpec { retries: 0, ..gang(1, 1) });
    for (request, pause) in [(1, 5_000), (2, 10_000), (3, 20_000)] {
        assert_eq!(site.requested_jobs(), [1]);
        site.engine_reports(&[(request, AllocationPhase::Ended)]);
        site.advance(NEXT_PLAN);
        assert_eq!(site.requested_jobs(), []);
        assert!(site.why_text(1).contains(&format!("allocation {request} is ended")));
        site.advance(Millis(pause - 1_000));
        assert_eq!(site.requested_jobs(), []);
        site.advance(Millis(1_000));
    }
    assert_eq!(site.state.jobs.get(&JobId(1)).unwrap().epoch.0, 0);
}

#[test]
fn an_allocation_without_its_agents_is_given_up_after_30_minutes() {
    let mut site = site_with_engine("berlin");
    site.submit(1, gang(1, 1));
    site.poll();
    site.engine_reports(&[(1, AllocationPhase::Pending)]);
    site.advance(Millis(24 * 3_600_000));
    assert_eq!(site.requested_jobs(), [1], "the cluster's queue has no limit");
    site.engine_reports(&[(1, AllocationPhase::Running)]);
    site.advance(NEXT_PLAN);
    site.poll();
    site.advance(Millis(30 * 60_000));
    assert_eq!(site.requested_jobs(), []);
    assert_eq!(site.engine_reports(&[]), []);
}

#[test]
fn a_node_that_enrols_and_never_reports_fails_its_request() {
    let mut site = site_with_engine("berlin");
    site.submit(1, gang(1, 1));
    site.poll();
    site.engine_reports(&[(1, AllocationPhase::Running)]);
    assert_eq!(site.enrol_temporary(1, 0, 1), Reply::Done);
    assert_eq!(site.requested_jobs(), [1]);
    assert!(site.why_text(1).contains("0 of its 1 nodes"), "{}", site.why_text(1));
    site.advance(Millis(5 * 60_000));
    site.engine_reports(&[(1, AllocationPhase::Running)]);
    assert_eq!(site.requested_jobs(), []);
    assert!(site.why_text(1).contains("never reported"), "{}", site.why_text(1));
}

#[test]
fn each_name_enrols_once_and_only_while_the_request_is_open() {
    let mut site = site_with_engine("berlin");
    site.submit(1, gang(2, 1));
    site.poll();
    assert_eq!(site.enrol_temporary(1, 0, 1), Reply::Done);
    assert_eq!(refusal(site.enrol_temporary(1, 0, 1)), None, "the answer may have been lost");
    assert_eq!(refusal(site.enrol_temporary(1, 0, 2)), Some(FaultCode::TokenUsed));
    assert_eq!(refusal(site.enrol_temporary(1, 2, 3)), Some(FaultCode::TokenInvalid));
    assert_eq!(site.engine_reports(&[])[0].token, None);
    site.apply(Command::CancelJob(CancelJob { job: JobId(1), at: site.wall() }));
    site.poll();
    assert_eq!(refusal(site.enrol_temporary(1, 1, 4)), Some(FaultCode::TokenExpired));
}

#[test]
fn only_the_lease_ends_an_attempt_although_its_node_is_the_only_one() {
    let mut site = site_with_engine("berlin");
    site.submit(1, gang(1, 1));
    site.poll();
    site.start_temporary(1, 0, 1);
    site.poll();
    site.start(1);
    site.suspect_silence();
    let lease = site.state.terms().node_lease;
    for step in 1..=20 {
        site.advance(Millis(lease.0 / 10));
        site.engine_reports(&[(1, AllocationPhase::Ended)]);
        site.poll();
        assert!(step > 10 || site.holding([1]) == [1], "the lease has not expired at step {step}");
    }
    assert_eq!(site.state_of(1), JobState::Queued);
    assert_eq!(site.requested_jobs(), [1]);
    assert_eq!(site.state.nodes.len(), 1);
}

#[test]
fn a_new_leader_continues_with_the_requests_of_a_snapshot() {
    let mut site = site_with_engine("berlin");
    site.submit(1, gang(2, 1));
    site.poll();
    site.start_temporary(1, 0, 1);
    site.state = State::decode(&site.state.encode()).unwrap();
    site.leader = Leader::new(site.instant(), 2);
    assert_eq!(site.requested_jobs(), [1]);
    site.start_temporary(1, 1, 1);
    site.poll();
    assert_eq!(site.holding([1]), [1]);
}

#[test]
fn a_new_leader_removes_a_node_that_has_left_under_the_old_one() {
    let mut site = site_with_engine("berlin");
    site.submit(1, gang(1, 1));
    site.poll();
    site.start_temporary(1, 0, 1);
    site.poll();
    site.finish(1);
    site.leader = Leader::new(site.instant(), 2);
    site.suspect_silence();
    for _ in 0..30 {
        site.advance(Millis(1_000));
        site.engine_reports(&[(1, AllocationPhase::Ended)]);
        site.poll();
    }
    assert_eq!(site.state.nodes.len(), 1);
}

fn exchange(home: &mut Site, host: &mut Site) {
    for _ in 0..3 {
        home.poll();
        host.report_to(home);
        host.poll();
    }
}

#[test]
fn a_job_spills_after_30_seconds_and_its_request_is_withdrawn() {
    let mut home = site_with_engine("berlin");
    let mut host = new_site("giga");
    host.start_agent("g1", 8);
    home.join("giga");
    host.join("berlin");
    home.submit(1, gang(1, 8));
    exchange(&mut home, &mut host);
    home.advance(Millis(29_000));
    exchange(&mut home, &mut host);
    assert_eq!(home.requested_jobs(), [1]);
    home.advance(Millis(1_000));
    exchange(&mut home, &mut host);
    assert_eq!(home.holding([1]), [1]);
    assert_eq!(home.requested_jobs(), []);
}

#[test]
fn a_host_grants_no_nodes_for_a_job_that_was_cancelled_at_its_home() {
    let mut home = new_site("berlin");
    let mut host = site_with_engine("giga");
    home.join("giga");
    host.join("berlin");
    home.submit(1, gang(1, 8));
    exchange(&mut home, &mut host);
    home.apply(Command::CancelJob(CancelJob { job: JobId(1), at: home.wall() }));
    home.advance(NEXT_PLAN);
    exchange(&mut home, &mut host);

    host.start_temporary(1, 0, 8);
    host.poll();
    assert_eq!(host.requested_jobs(), [1]);
    assert!(host.state.grants.is_empty());
}

#[test]
fn a_host_grants_only_enrolled_nodes_and_each_to_its_job() {
    let mut home = new_site("berlin");
    let mut host = site_with_engine("giga");
    home.join("giga");
    host.join("berlin");
    home.submit(1, gang(1, 8));
    home.submit(2, gang(1, 8));
    exchange(&mut home, &mut host);
    assert_eq!(host.requested_jobs(), [1, 2]);
    assert_eq!(host.engine_reports(&[(1, AllocationPhase::Pending)])[0].user, None);
    exchange(&mut home, &mut host);
    assert!(host.state.grants.is_empty());
    assert!(home.why_text(1).contains("allocation 1 is pending"), "{}", home.why_text(1));

    host.start_temporary(2, 0, 8);
    exchange(&mut home, &mut host);
    assert_eq!(home.holding([1, 2]), [2]);
    assert_eq!(host.state.leases.len(), 1);
}

#[test]
fn a_rotation_replaces_the_requests_that_still_need_their_token() {
    let builder = Site::builder("berlin").version(ClusterVersion::KEY_ROTATION);
    let mut site = with_engine(builder.trust(Trust::Declared).build());
    site.submit(1, gang(1, 4));
    site.submit(2, gang(1, 4));
    assert_eq!(site.requested_jobs(), [1, 2]);
    assert_eq!(site.enrol_temporary(1, 0, 1), Reply::Done);
    site.apply(Command::RecordKey(RecordKey {
        holder: KeyHolder::Controller(ControllerId(1)),
        key: KeyId(1),
        kind: KeyKind::FirstUse,
        at: site.wall(),
    }));
    let [former, ca, key, next, signature] = [1, 2, 3, 4, 5].map(|byte| Blob(vec![byte]));
    let chain = KeyChain { records: vec![RotationRecord { number: 0, ca, next, signature }] };
    let rotation =
        RotateAuthority { chain, key, former, is_unprepared: true, may_be_rolled_back: false };
    assert_eq!(site.apply(Command::RotateAuthority(rotation)), Reply::Done);
    assert_eq!(refusal(site.enrol_temporary(2, 0, 2)), Some(FaultCode::TokenExpired));
    site.advance(NEXT_PLAN);
    assert_eq!(site.requested_jobs(), [1, 2]);
    assert_eq!(site.state.open_requests().next().unwrap().id, NodeRequestId(1));
}
