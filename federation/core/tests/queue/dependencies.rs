//! Jobs that start after other jobs, and jobs that name a reservation.

use federation_core::{
    AdmitDependentJobs, AdmitJobs, Assignment, AssignmentPlace, CancelJob, Command, CommitPlan,
    CreateReservation, DeleteReservation, JobPhase, LeasePlan, PackedSpec, PartPlan, Reply,
    ResolvedDependency, RestorePlan, SetTimeLimit, State, apply, job_view, queue_why, restore,
};
use specs::fault::FaultCode;
use specs::id::{Epoch, GpuIndex, JobId};
use specs::job::dependency::{Condition, Dependency};
use specs::job::{JobSpec, OnPartition};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Outcome};
use specs::wire::client::JobState;

use crate::common::{Site, job};

/// Two nodes with four GPUs each.
fn site() -> Site {
    let mut site = Site::builder("berlin").version(ClusterVersion::WORKFLOWS).build();
    site.add_node("n1", "b200", 4);
    site.add_node("n2", "b200", 4);
    site.set_quota("acme", None, 0, 100);
    site
}

fn array(count: u32) -> JobSpec {
    JobSpec { array: count, ..job("acme", 1, 1) }
}

fn on(state: &State, condition: Condition, ids: &[u128]) -> ResolvedDependency {
    ResolvedDependency::of(condition, ids.iter().map(|id| state.jobs.get(&JobId(*id)).unwrap()))
}

fn admission(id: u128, mut spec: JobSpec, after: Vec<ResolvedDependency>) -> Command {
    spec.after.0.all.push(Dependency { job: "earlier".into(), condition: Condition::Any });
    let admit = AdmitJobs {
        request: format!("request-{id}").parse().unwrap(),
        jobs: (id..id + u128::from(spec.array)).map(JobId).collect(),
        spec: PackedSpec::from(&spec),
        submitter: "ada".into(),
        at: Timestamp(1),
    };
    Command::AdmitDependentJobs(AdmitDependentJobs { admit, after })
}

fn submit_after(site: &mut Site, id: u128, condition: Condition, ids: &[u128]) {
    let command = admission(id, array(1), vec![on(&site.state, condition, ids)]);
    assert!(matches!(site.apply(command), Reply::Jobs { repeated: false, .. }));
}

fn exit(site: &mut Site, id: u128, code: i32) {
    site.end(id, Millis(10), &Outcome::exited(code, 0));
    site.poll();
}

fn cancel(site: &mut Site, id: u128) {
    site.apply(Command::CancelJob(CancelJob { job: JobId(id), at: Timestamp(site.now) }));
}

fn cause(state: &State, id: u128) -> Option<Cause> {
    let JobPhase::Ended(ended) = &state.jobs.get(&JobId(id))?.phase else { return None };
    ended.outcome.cause()
}

fn reason(site: &Site, id: u128) -> String {
    job_view(&site.state, site.state.jobs.get(&JobId(id)).unwrap(), None).reason
}

#[test]
fn each_condition_starts_or_ends_the_job_whenever_it_is_submitted() {
    for (code, starts) in [(0, [1, 3]), (7, [2, 3])] {
        for is_submitted_late in [false, true] {
            let mut site = site();
            site.submit(0, array(1));
            site.poll();
            if is_submitted_late {
                exit(&mut site, 0, code);
            }
            for (id, condition) in (1..).zip(Condition::ALL) {
                submit_after(&mut site, id, *condition, &[0]);
            }
            site.poll();
            if !is_submitted_late {
                assert_eq!(site.holding(0..4), [0]);
                exit(&mut site, 0, code);
            }
            assert_eq!(site.holding(0..4), starts);
            let ended = 3 - starts[0];
            assert_eq!(site.state_of(ended), JobState::Cancelled);
            assert_eq!(cause(&site.state, ended), Some(Cause::Dependency));
            assert!(reason(&site, ended).contains(&JobId(0).to_string()));
            assert!(site.state.blocked.is_empty() && site.state.awaited.is_empty());
        }
    }
}

#[test]
fn an_array_has_failed_when_all_elements_have_ended_and_one_failed() {
    let mut site = site();
    site.submit(0, array(3));
    site.poll();
    submit_after(&mut site, 10, Condition::Ok, &[0, 1, 2]);
    submit_after(&mut site, 11, Condition::Failed, &[0, 1, 2]);
    exit(&mut site, 0, 0);
    exit(&mut site, 1, 1);
    assert_eq!(cause(&site.state, 10), Some(Cause::Dependency));
    assert_eq!(site.state_of(11), JobState::Queued);
    exit(&mut site, 2, 0);
    assert_eq!(site.holding(10..12), [11]);
}

#[test]
fn a_retried_attempt_is_not_the_end_of_the_job() {
    let mut site = site();
    site.submit(0, JobSpec { retry_on: specs::job::bit_of(Cause::Exit), ..array(1) });
    site.poll();
    submit_after(&mut site, 1, Condition::Ok, &[0]);
    exit(&mut site, 0, 1);
    assert_eq!(site.holding(0..2), [0]);
    exit(&mut site, 0, 0);
    assert_eq!(site.holding(0..2), [1]);
}

#[test]
fn a_failure_ends_a_long_chain_and_starts_its_cleanup() {
    const LENGTH: u128 = 20_000;
    let mut site = site();
    site.submit(0, array(1));
    for id in 1..=LENGTH {
        let condition = if id == LENGTH { Condition::Failed } else { Condition::Ok };
        let command = admission(id, array(1), vec![on(&site.state, condition, &[id - 1])]);
        // Without the test site's checks, which are linear in the state.
        apply(&mut site.state, &command);
    }
    cancel(&mut site, 0);
    assert_eq!(cause(&site.state, LENGTH - 1), Some(Cause::Dependency));
    assert_eq!(site.state.queued().map(|job| job.id).collect::<Vec<_>>(), [JobId(LENGTH)]);
}

#[test]
fn an_array_after_an_array_needs_one_record_per_awaited_job() {
    let mut site = site();
    site.submit(0, array(100));
    let all: Vec<u128> = (0..100).collect();
    site.apply(admission(100, array(100), vec![on(&site.state, Condition::Ok, &all)]));
    assert_eq!(site.state.awaited.len(), 100);
    for id in 100..200 {
        cancel(&mut site, id);
    }
    assert!(site.state.blocked.is_empty() && site.state.awaited.is_empty());
}

#[test]
fn a_blocked_job_is_not_placed_by_a_plan_or_after_a_new_time_limit() {
    let mut site = site();
    site.submit(0, array(1));
    submit_after(&mut site, 1, Condition::Ok, &[0]);
    let limit = SetTimeLimit { jobs: vec![JobId(1)], time_limit: Millis(60_000) };
    site.apply(Command::SetTimeLimit(limit));
    assert_eq!(site.apply(plan_on(&site, 1, "n2")), Reply::Placed { taken: 0, dropped: 1 });
    site.poll();
    assert_eq!(site.holding(0..2), [0]);
    let blocked = site.state.jobs.get(&JobId(1)).unwrap();
    let why = queue_why(&site.state, &site.leader, Timestamp(site.now), blocked);
    assert!(why[0].constraint.contains("(train, condition `ok`), which is running"), "{why:?}");
    assert_eq!(reason(&site, 1), format!("waits for the end of {} (train)", JobId(0)));
}

fn plan_on(site: &Site, id: u128, node: &str) -> Command {
    let parts = vec![PartPlan { node: node.parse().unwrap(), gpus: vec![GpuIndex(3)] }];
    let place = AssignmentPlace::Here(LeasePlan { parts });
    let assignments = vec![Assignment { job: JobId(id), after: Epoch(0), place }];
    Command::CommitPlan(CommitPlan {
        base: site.state.revision,
        assignments,
        at: Timestamp(site.now),
    })
}

#[test]
fn a_failure_between_submission_and_admission_ends_the_dependent_job() {
    let mut site = site();
    site.submit(0, array(1));
    site.poll();
    let command = admission(1, array(1), vec![on(&site.state, Condition::Ok, &[0])]);
    exit(&mut site, 0, 7);
    site.apply(command);
    assert_eq!(cause(&site.state, 1), Some(Cause::Dependency));
}

#[test]
fn an_admission_is_repeatable_and_refused_if_an_awaited_job_has_left_the_state() {
    let mut site = site();
    site.submit(0, array(1));
    let command = admission(1, array(1), vec![on(&site.state, Condition::Ok, &[0])]);
    site.apply(command.clone());
    assert_eq!(site.apply(command), Reply::Jobs { jobs: vec![JobId(1)], repeated: true });
    let gone = ResolvedDependency { jobs: vec![JobId(99)], ..on(&site.state, Condition::Ok, &[]) };
    let Reply::Refused(fault) = site.apply(admission(2, array(1), vec![gone])) else {
        panic!("it was admitted")
    };
    assert_eq!(fault.code, FaultCode::Busy);
    assert!(!site.state.jobs.contains(&JobId(2)));
}

#[test]
fn a_restore_retains_dependencies_and_settles_lost_ones() {
    let mut site = site();
    site.submit(0, JobSpec { on_partition: OnPartition::Wait, ..array(1) });
    site.submit(1, array(1));
    site.poll();
    submit_after(&mut site, 2, Condition::Ok, &[0]);
    submit_after(&mut site, 3, Condition::Any, &[0]);
    submit_after(&mut site, 4, Condition::Ok, &[1]);
    let blocked = JobSpec { on_partition: OnPartition::Wait, ..array(1) };
    site.apply(admission(5, blocked, vec![on(&site.state, Condition::Ok, &[1])]));
    let plan = RestorePlan {
        address: "127.0.0.1:7000".into(),
        request: "restore".parse().unwrap(),
        at: Timestamp(site.now),
    };
    let (state, _) = restore(&site.state, &plan);
    assert_eq!(federation_core::check(&state), []);
    assert_eq!(cause(&state, 2), Some(Cause::Dependency));
    let mut queued: Vec<JobId> = state.queued().map(|job| job.id).collect();
    queued.sort();
    assert_eq!(queued, [JobId(1), JobId(3)]);
    assert!(state.is_blocked(state.jobs.get(&JobId(4)).unwrap()));
}

/// Reserves `n2` for 100 s, beginning in `starts_in` seconds.
fn reserve(site: &mut Site, starts_in: u64) {
    let start = Timestamp(site.now + starts_in * 1_000);
    let reply = site.apply(Command::CreateReservation(CreateReservation {
        name: "demo".parse().unwrap(),
        account: "acme".parse().unwrap(),
        class: None,
        gpus: GpuCount::ZERO,
        nodes: vec!["n2".parse().unwrap()],
        start,
        end: Timestamp(start.0 + 100_000),
        beside_jobs: false,
        by: "ops".into(),
        at: Timestamp(site.now),
        evicts: false,
        is_maintenance: false,
        later: vec![],
    }));
    assert_eq!(reply, Reply::Done);
}

fn in_reservation(mut spec: JobSpec) -> JobSpec {
    spec.reservation = Some("demo".parse().unwrap());
    spec.placement.spill = false;
    spec
}

#[test]
fn a_job_that_names_a_reservation_runs_only_during_it_and_on_its_nodes() {
    let mut site = site();
    reserve(&mut site, 50);
    site.submit(0, in_reservation(array(5)));
    site.poll();
    assert_eq!(site.apply(plan_on(&site, 4, "n2")), Reply::Placed { taken: 0, dropped: 1 });
    assert!(site.holding(0..5).is_empty());
    assert_eq!(reason(&site, 0), "waits for reservation demo");
    site.now += 50_000;
    site.poll();
    assert_eq!(site.holding(0..5), [0, 1, 2, 3]);
    assert_eq!(site.apply(plan_on(&site, 4, "n1")), Reply::Placed { taken: 0, dropped: 1 });
}

#[test]
fn queued_jobs_end_with_their_reservation() {
    let mut site = site();
    reserve(&mut site, 0);
    let retried = JobSpec { retry_on: specs::job::bit_of(Cause::Exit), ..job("acme", 1, 4) };
    site.submit(0, in_reservation(retried));
    site.poll();
    site.submit(1, in_reservation(array(1)));
    site.apply(admission(2, in_reservation(array(1)), vec![on(&site.state, Condition::Ok, &[0])]));
    let name = "demo".parse().unwrap();
    let number = site.state.reservations.get(&name).unwrap().number;
    let delete =
        DeleteReservation { name, number, over_at: Timestamp(0), deleted_at: Timestamp(site.now) };
    site.apply(Command::DeleteReservation(delete));
    assert_eq!(site.holding(0..3), [0]);
    exit(&mut site, 0, 1);
    for id in 0..3 {
        assert_eq!(cause(&site.state, id), Some(Cause::Reservation), "job {id}");
    }
}

#[test]
fn a_job_that_cannot_run_in_its_reservation_is_refused() {
    let mut site = site();
    site.set_quota("beta", None, 0, 100);
    assert_refused(&mut site, array(1), "there is no reservation demo");
    reserve(&mut site, 0);
    assert_refused(&mut site, job("beta", 1, 1), "is for account acme, not for beta");
    assert_refused(&mut site, job("acme", 2, 1), "has 1 nodes that fit the job, which needs 2");
}

fn assert_refused(site: &mut Site, spec: JobSpec, message: &str) {
    let Reply::Refused(fault) = site.submit(0, in_reservation(spec)) else {
        panic!("it was admitted: {message}")
    };
    assert!(fault.message.contains(message), "{}", fault.message);
}
