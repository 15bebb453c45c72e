//! Requests that cannot start, and jobs that compete for the limit of an engine.

use federation_core::{AdmitJobs, Command, JobPhase, PackedSpec};
use specs::id::JobId;
use specs::job::JobSpec;
use specs::site::Trust;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::JobState;
use specs::wire::engine::AllocationPhase::{Ended, Pending, Running};
use specs::wire::engine::{AllocationPhase, AllocationReport, Obstacle};

use super::{exchange, with_engine};
use crate::common::{Site, gang, job};

/// The jobs of `ada` have lower ids.
const BOBS_JOB: u128 = 10_000;
const WORDS: &str = "the words of the cluster";

fn current_site(name: &str) -> Site {
    Site::builder(name).version(ClusterVersion::SHARED_ENGINES).trust(Trust::Declared).build()
}

fn berlin() -> Site {
    with_engine(current_site("berlin"))
}

impl Site {
    fn bob_submits(&mut self, spec: &JobSpec) {
        self.apply(Command::AdmitJobs(AdmitJobs {
            request: "bob".parse().unwrap(),
            jobs: vec![JobId(BOBS_JOB)],
            spec: PackedSpec::from(spec),
            submitter: "bob".into(),
            at: self.wall(),
        }));
    }

    /// For that long, the cluster gives this answer to `ada`, and keeps `bob` pending.
    fn cluster_answers(
        &mut self,
        seconds: u32,
        phase: AllocationPhase,
        obstacle: Option<Obstacle>,
    ) {
        for _ in 0..seconds {
            let requests = self.state.open_requests().filter(|it| it.spec.attempt.job.0 < BOBS_JOB);
            let reports = requests.map(|request| AllocationReport {
                obstacle,
                machines: vec![format!("c{}", request.id)],
                ..AllocationReport::new(request.id, phase, WORDS.into())
            });
            let reports = reports.collect();
            self.engine_lists(reports);
            self.advance(Millis(1_000));
            self.poll();
        }
    }

    fn refusal_of(&self, id: u128) -> &str {
        let JobPhase::Ended(ended) = &self.state.jobs.get(&JobId(id)).unwrap().phase else {
            panic!("job {id} has not ended");
        };
        assert_eq!(ended.state, JobState::Refused);
        &ended.outcome.detail
    }

    fn stopping_leases(&self) -> usize {
        self.state.leases.values().filter(|lease| lease.stop.is_some()).count()
    }
}

#[test]
fn the_limit_counts_gpus_and_jobs_without_gpus_apart() {
    let mut site = berlin();
    site.submit(1, JobSpec { array: 30, ..gang(1, 1) });
    site.submit(101, JobSpec { array: 5, ..gang(1, 0) });
    assert_eq!(site.requested_jobs(), (1..=24).chain(101..=103).collect::<Vec<_>>());
    assert!(site.why_text(30).contains("24 of at most 24 GPUs"), "{}", site.why_text(30));
    assert_eq!(site.reason(30), "waits for its turn at the engine hpc");
}

#[test]
fn a_blocked_sweep_yields_to_a_colleague_and_names_its_cause() {
    for obstacle in [Obstacle::Limit, Obstacle::Stalled] {
        for quota in [16, 100] {
            let mut site = berlin();
            site.set_quota("acme", None, 0, quota);
            site.submit(1, JobSpec { array: 1_500, ..job("acme", 1, 8) });
            site.cluster_answers(5, Pending, Some(obstacle));
            site.bob_submits(&job("acme", 1, 8));
            site.cluster_answers(3, Pending, Some(obstacle));
            assert!(site.requested_jobs().contains(&BOBS_JOB), "{obstacle}, quota {quota}");
            for id in [1, 3, 1_500] {
                assert!(site.why_text(id).contains(WORDS), "{}", site.why_text(id));
                assert!(site.reason(id).contains(WORDS), "{}", site.reason(id));
            }
        }
    }
}

#[test]
fn a_request_at_its_users_limit_keeps_its_place_while_no_other_job_waits() {
    let mut site = berlin();
    site.submit(1, JobSpec { array: 5, ..gang(1, 8) });
    site.cluster_answers(600, Pending, Some(Obstacle::Limit));
    assert_eq!(site.state.last_node_request.0, 3);
}

#[test]
fn a_gang_that_has_yielded_keeps_no_room_from_later_jobs() {
    let mut site = berlin();
    site.submit(1, JobSpec { priority: 100, ..gang(3, 8) });
    site.cluster_answers(5, Pending, Some(Obstacle::Limit));
    site.bob_submits(&gang(1, 8));
    site.cluster_answers(120, Pending, Some(Obstacle::Limit));
    site.submit(2, gang(1, 1));
    assert_eq!(site.requested_jobs(), [BOBS_JOB, 2]);
    assert_eq!(site.state.last_node_request.0, 3);
}

#[test]
fn only_the_correction_of_a_refused_job_takes_room_from_others() {
    for (minutes, requested) in [(600, BOBS_JOB), (60, 2)] {
        let mut site = berlin();
        let urgent = JobSpec { priority: 100, time_limit: Millis(600 * 60_000), ..gang(1, 8) };
        site.submit(1, urgent.clone());
        site.cluster_answers(3, Ended, Some(Obstacle::Permanent));
        site.bob_submits(&gang(3, 8));
        site.submit(2, JobSpec { time_limit: Millis(minutes * 60_000), ..urgent });
        site.cluster_answers(35, Pending, None);
        assert_eq!(site.requested_jobs(), [requested]);
    }
}

#[test]
fn a_permanent_obstacle_ends_the_jobs_and_others_go_first() {
    let mut site = berlin();
    site.submit(1, JobSpec { array: 50, ..gang(1, 8) });
    site.poll();
    site.bob_submits(&gang(1, 8));
    site.cluster_answers(2, Pending, Some(Obstacle::Permanent));
    assert!(site.requested_jobs().contains(&BOBS_JOB));
    site.cluster_answers(60, Pending, Some(Obstacle::Permanent));
    assert!((1..=50).all(|id| site.refusal_of(id).contains(WORDS)));
}

#[test]
fn a_refused_job_waits_for_a_node_that_can_run_it() {
    let mut site = berlin();
    site.start_agent("n1", 8);
    site.submit(1, JobSpec { array: 2, ..gang(1, 8) });
    site.cluster_answers(10, Ended, Some(Obstacle::Permanent));
    assert_eq!(site.state.last_node_request.0, 1);
    assert!(site.why_text(2).contains(WORDS), "{}", site.why_text(2));
    site.finish(1);
    site.poll();
    assert_eq!(site.holding([2]), [2]);
}

#[test]
fn a_job_ends_once_its_home_and_its_host_have_refused_it() {
    let mut home = berlin();
    let mut host = with_engine(current_site("giga"));
    home.join("giga");
    host.join("berlin");
    home.submit(1, gang(1, 8));
    home.cluster_answers(31, Ended, Some(Obstacle::Permanent));
    exchange(&mut home, &mut host);
    assert_eq!(home.state_of(1), JobState::Queued);
    host.cluster_answers(3, Ended, Some(Obstacle::Permanent));
    exchange(&mut home, &mut host);
    home.cluster_answers(1, Pending, None);
    assert!(home.refusal_of(1).contains(WORDS));
}

#[test]
fn a_refused_gang_ends_if_an_idle_peer_does_not_take_it() {
    let mut home = berlin();
    let mut host = current_site("giga");
    // Its report does not show that only one node is large enough.
    for (node, gpus) in [("g1", 8), ("g22", 2), ("g333", 2)] {
        host.start_agent(node, gpus);
    }
    home.join("giga");
    host.join("berlin");
    home.submit(1, gang(2, 4));
    for _ in 0..29 {
        exchange(&mut home, &mut host);
        home.cluster_answers(10, Ended, Some(Obstacle::Permanent));
    }
    assert_eq!(home.state_of(1), JobState::Queued);
    home.cluster_answers(20, Pending, None);
    assert!(home.refusal_of(1).contains(WORDS));
}

#[test]
fn half_gangs_leave_the_cluster_when_another_job_waits_there() {
    let mut site = berlin();
    site.submit(1, JobSpec { array: 5, ..gang(2, 2) });
    site.cluster_answers(60, Running, Some(Obstacle::Partial));
    assert_eq!(site.state.open_requests().next().unwrap().id.0, 1, "the oldest stays");
    site.bob_submits(&gang(1, 1));
    site.cluster_answers(3, Running, Some(Obstacle::Partial));
    for _ in 0..20 {
        assert_eq!(site.requested_jobs(), [BOBS_JOB]);
        site.cluster_answers(1, Running, Some(Obstacle::Partial));
    }
}

#[test]
fn failed_starts_avoid_their_machines_and_are_bounded() {
    let mut site = berlin();
    site.submit(1, gang(1, 1));
    site.cluster_answers(2, Ended, None);
    site.cluster_answers(6, Pending, None);
    assert_eq!(site.engine_lists(Vec::new())[0].avoided, ["c1"]);
    site.cluster_answers(120, Ended, None);
    assert!(site.refusal_of(1).contains("5 requests have failed"));
}

#[test]
fn an_urgent_job_takes_a_pending_request_and_preempts_only_the_rest() {
    let mut site = berlin();
    site.submit(1, JobSpec { array: 4, priority: 0, preemptible: Some(true), ..gang(1, 8) });
    site.poll();
    site.start_temporary(1, 0, 8);
    site.start_temporary(2, 0, 8);
    site.poll();
    site.bob_submits(&JobSpec { priority: 100, ..gang(2, 8) });
    site.cluster_answers(5, Pending, None);
    assert_eq!(site.stopping_leases(), 1);
    assert_eq!(site.requested_jobs(), [], "no other job takes the room");
    site.finish(2);
    site.temporary_reports("hpc-2-0", 8, true);
    site.engine_reports(&[(2, Ended)]);
    site.cluster_answers(3, Pending, None);
    assert_eq!(site.requested_jobs(), [BOBS_JOB]);
    assert_eq!(site.stopping_leases(), 0);
}

#[test]
fn a_guest_is_recalled_for_a_job_of_its_host() {
    let mut home = current_site("giga");
    let mut host = berlin();
    host.apply(Command::SetDefaultNotice(federation_core::SetDefaultNotice {
        notice: Some(Millis(600_000)),
    }));
    home.join("berlin");
    host.join("giga");
    home.submit(1, JobSpec { preemptible: Some(true), ..gang(1, 8) });
    exchange(&mut home, &mut host);
    host.start_temporary(1, 0, 8);
    exchange(&mut home, &mut host);
    assert_eq!(host.state.leases.len(), 1);
    host.bob_submits(&gang(3, 8));
    host.cluster_answers(2, Pending, None);
    assert_eq!(host.stopping_leases(), 1);
}
