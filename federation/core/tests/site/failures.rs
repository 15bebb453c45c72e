//! Faults of GPUs, stalls, the retries that checkpoints restore, and their explanations.

use federation_core::{Job, Leader, SetHealthLimits, job_view, last_failure, why};
use specs::gpu::{GpuHealth, GpuReport, GpuState, HealthLimits};
use specs::id::{GpuIndex, JobId, LeaseId};
use specs::job::progress::ProgressPolicy;
use specs::job::{JobFeature, JobSpec, bit_of};
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptReport, Cause, Checkpoint, Ending, NodeReport, Outcome};
use specs::wire::client::JobState;
use specs::wire::failure::{AttemptActivity, GpuFault};

use super::{Command, exchange};
use crate::common::{Site, ended, gang, running};

const NODES: [&str; 2] = ["n1", "n2"];
const LEASE: LeaseId = LeaseId(1);
const POLICY: ProgressPolicy =
    ProgressPolicy { within: Millis(60_000), start_within: Millis(600_000), ignores_output: false };

fn send(site: &mut Site, node: &str, attempt: AttemptReport, edit: impl FnOnce(&mut NodeReport)) {
    site.advance(Millis(1));
    let mut report = site.next_report(node, 1, 2, vec![attempt]);
    report.features = JobFeature::ALL.iter().map(|it| it.as_str().to_owned()).collect();
    edit(&mut report);
    site.deliver(&report);
}

fn with_nodes(name: &str, version: ClusterVersion) -> Site {
    let mut site = Site::builder(name).version(version).build();
    for node in NODES {
        site.start_agent(node, 2);
        send(&mut site, node, running(1), |report| report.attempts.clear());
    }
    site
}

fn with_job(mut spec: JobSpec) -> Site {
    let mut site = with_nodes("berlin", ClusterVersion::REPAIRS);
    spec.require_features();
    site.submit(1, spec);
    site.poll();
    site.start(1);
    site
}

/// A home of that version, and the host of its gang.
fn spilled(version: ClusterVersion) -> (Site, Site) {
    let mut berlin = Site::builder("berlin").version(version).build();
    let mut giga = with_nodes("giga", ClusterVersion::REPAIRS);
    berlin.join("giga");
    giga.join("berlin");
    berlin.submit(1, gang(2, 2));
    for _ in 0..3 {
        berlin.advance(Millis(500));
        giga.advance(Millis(500));
        exchange(&mut berlin, &mut giga);
    }
    giga.start_guest(1);
    (berlin, giga)
}

fn the_job(site: &Site) -> &Job {
    site.state.jobs.get(&JobId(1)).unwrap()
}

fn result(site: &Site) -> (JobState, Option<Cause>) {
    (site.state_of(1), the_job(site).attempts[0].outcome.as_ref().and_then(Outcome::cause))
}

fn exit(code: i32) -> AttemptReport {
    ended(1, Outcome::exited(code, 0))
}

fn stopped() -> AttemptReport {
    ended(1, Outcome::of(Ending::Stopped, ""))
}

fn plain(_: &mut NodeReport) {}

fn xid(report: &mut NodeReport) {
    report.gpu_faults = vec![GpuFault { lease: LEASE, gpu: GpuIndex(1), why: "Xid 94".into() }];
}

fn quarantine(report: &mut NodeReport) {
    let health = GpuHealth::new(GpuIndex(1), GpuState::Quarantined, "Xid 79");
    report.health =
        vec![GpuReport { health, proof: None, due: None, last: None, passed: None, earlier: None }];
}

/// Only n2 reports, for that many seconds.
fn silence_n1(site: &mut Site, seconds: u32) {
    site.suspect_silence();
    for _ in 0..seconds {
        site.advance(Millis(1_000));
        send(site, "n2", running(1), plain);
        site.poll();
    }
}

#[test]
fn a_gpu_fault_is_retried_in_every_order_of_reports() {
    for fault in [xid, quarantine] {
        for position in 0..4 {
            for end in [exit(0), exit(134), stopped()] {
                let mut site = with_job(gang(2, 2));
                for step in 0..3 {
                    send(&mut site, "n2", running(1), if step >= position { fault } else { plain });
                    send(&mut site, "n1", exit(1), plain);
                }
                send(&mut site, "n2", end, fault);
                assert_eq!(result(&site), (JobState::Queued, Some(Cause::Gpu)));
                assert_eq!(the_job(&site).losses, 1);
                let failure = last_failure(the_job(&site)).unwrap();
                assert!(failure.description.contains("GPU 1 of n2 had a fault: Xid"));
                assert_eq!(failure.node.unwrap().as_str(), "n2");
            }
        }
    }
}

#[test]
fn a_gpu_fault_keeps_a_success_and_follows_retry_on() {
    for (on, code, expected) in [
        (Cause::Node, 0, (JobState::Finished, None)),
        (Cause::Node, 1, (JobState::Queued, Some(Cause::Gpu))),
        (Cause::Lease, 1, (JobState::Finished, Some(Cause::Gpu))),
        (Cause::Exit, 1, (JobState::Queued, Some(Cause::Exit))),
    ] {
        let mut site = with_job(JobSpec { retry_on: bit_of(on), ..gang(1, 2) });
        send(&mut site, "n1", exit(code), xid);
        assert_eq!(result(&site), expected);
    }
}

#[test]
fn faults_of_other_gpus_and_nodes_excuse_nothing() {
    let mut site = with_job(gang(1, 1));
    send(&mut site, "n2", running(1), xid);
    send(&mut site, "n1", exit(1), quarantine);
    assert_eq!(result(&site), (JobState::Finished, Some(Cause::Exit)));
}

#[test]
fn a_gpu_that_the_breaker_spares_is_still_blamed() {
    let mut site = with_job(gang(1, 2));
    let limits = HealthLimits { quarantines: 0, ..HealthLimits::default() };
    site.apply(Command::SetHealthLimits(SetHealthLimits { limits }));
    send(&mut site, "n1", running(1), quarantine);
    assert_eq!(site.state_of(1), JobState::Running);
    send(&mut site, "n1", exit(1), quarantine);
    assert_eq!(result(&site), (JobState::Queued, Some(Cause::Gpu)));
}

#[test]
fn a_late_error_with_a_gpu_fault_does_not_end_the_job() {
    let mut site = with_job(gang(1, 2));
    silence_n1(&mut site, 40);
    assert!(site.state.lapsed.contains(&LEASE));
    send(&mut site, "n1", exit(1), xid);
    assert!(!the_job(&site).has_ended() && the_job(&site).kept.is_none());
}

#[test]
fn the_error_of_a_rank_that_was_cut_off_does_not_end_its_gang() {
    for seconds in [10, 40] {
        let mut site = with_job(gang(2, 2));
        silence_n1(&mut site, seconds);
        send(&mut site, "n2", stopped(), plain);
        send(&mut site, "n1", exit(1), plain);
        assert_eq!(result(&site), (JobState::Queued, Some(Cause::Node)));
    }
}

#[test]
fn the_deferred_errors_of_a_large_gang_are_all_recorded() {
    let mut site = Site::builder("berlin").version(ClusterVersion::REPAIRS).build();
    let nodes: Vec<String> = (0..64).map(|rank| format!("n{rank}")).collect();
    nodes.iter().for_each(|node| site.start_agent(node, 2));
    site.submit(1, gang(64, 2));
    site.poll();
    for node in nodes.iter().cycle().take(3 * 64) {
        send(&mut site, node, exit(1), plain);
    }
    assert_eq!(result(&site), (JobState::Finished, Some(Cause::Exit)));
}

#[test]
fn a_home_of_either_version_retries_a_gpu_fault_at_its_host() {
    for (version, cause) in
        [(ClusterVersion::USAGE, Cause::Node), (ClusterVersion::REPAIRS, Cause::Gpu)]
    {
        let (mut berlin, mut giga) = spilled(version);
        send(&mut giga, "n2", running(1), xid);
        giga.end_guest(1, Outcome::exited(1, 0));
        giga.report_to(&mut berlin);
        assert_eq!(result(&berlin), (JobState::Queued, Some(cause)));
    }
}

#[test]
fn a_home_names_the_silent_node_of_its_host_and_then_the_lost_one() {
    let (mut berlin, mut giga) = spilled(ClusterVersion::REPAIRS);
    silence_n1(&mut giga, 10);
    giga.report_to(&mut berlin);
    let job = the_job(&berlin).clone();
    let now = berlin.instant();
    let reasons = why(&berlin.state, &mut berlin.leader, now, &job);
    assert!(reasons[0].constraint.starts_with("its node n1 has not reported"), "{reasons:?}");
    silence_n1(&mut giga, 30);
    send(&mut giga, "n2", stopped(), plain);
    giga.report_to(&mut berlin);
    assert_eq!(last_failure(the_job(&berlin)).unwrap().node.unwrap().as_str(), "n1");
}

fn task_failure(rank: i32, ended_at: Timestamp) -> AttemptReport {
    let detail = format!("task {rank} ended first");
    AttemptReport { ended_at, ..ended(1, Outcome { detail, ..Outcome::exited(1 + rank, 0) }) }
}

#[test]
fn the_first_failed_task_is_named_although_another_reports_first() {
    let mut site = with_job(gang(2, 2));
    for _ in 0..2 {
        send(&mut site, "n1", task_failure(0, Timestamp(5_100)), plain);
        send(&mut site, "n2", task_failure(1, Timestamp(5_000)), plain);
    }
    let failure = last_failure(the_job(&site)).unwrap();
    assert_eq!(failure.task, Some(1));
    assert_eq!(failure.description, "exited with 2: task 1 ended first");
}

fn end_and_restart(site: &mut Site, outcome: &Outcome) {
    site.end(1, Millis(10), outcome);
    site.advance(the_job(site).rests(site.wall()).plus(Millis(2_000)));
    site.poll();
}

#[test]
fn a_checkpoint_restores_the_retries_of_losses_only() {
    let retry_on = bit_of(Cause::Exit) | bit_of(Cause::Node);
    let mut site = with_job(JobSpec { retry_on, ..gang(1, 2) });
    let lost = Outcome::of(Ending::Lost, "");
    let saved_at = site.wall();
    end_and_restart(&mut site, &Outcome { saved_at, ..Outcome::exited(1, 0) });
    for _ in 0..20 {
        end_and_restart(&mut site, &Outcome { saved_at, ..lost.clone() });
        assert_eq!(the_job(&site).losses, 2);
        assert_eq!(the_job(&site).tries.as_ref().unwrap().in_a_row, 1);
    }
    end_and_restart(&mut site, &lost);
    end_and_restart(&mut site, &lost);
    assert_eq!(site.state_of(1), JobState::Lost);
}

#[test]
fn the_checkpoint_of_a_dead_node_counts_also_under_a_new_leader() {
    for (has_new_leader, expected) in [(false, 2_000), (true, 1_500)] {
        let mut site = with_job(gang(1, 2));
        for at in [1_500, 2_000] {
            let checkpoint = Checkpoint { lease: LEASE, at: Timestamp(at) };
            send(&mut site, "n1", running(1), |report| report.checkpoints.push(checkpoint));
        }
        if has_new_leader {
            site.leader = Leader::new(site.instant(), 2);
        }
        silence_n1(&mut site, 40);
        assert_eq!(the_job(&site).attempts[0].outcome.as_ref().unwrap().saved_at.0, expected);
    }
}

/// The seconds since the start, the last output and the last touch. Zero means never.
fn report_ages(site: &mut Site, node: &str, seconds: [u64; 3]) {
    let [start, since_output, since_touch] =
        seconds.map(|it| (it > 0).then_some(Millis(it * 1_000)));
    let activity = start.map(|since_start| AttemptActivity {
        lease: LEASE,
        since_start,
        since_output,
        since_touch,
        since_checkpoint: None,
        setup: None,
    });
    send(site, node, running(1), |report| report.activity.extend(activity));
    site.advance(Millis(500));
    site.poll();
}

fn with_progress() -> Site {
    with_job(JobSpec { progress: Some(POLICY), ..gang(2, 2) })
}

#[test]
fn a_gang_stalls_only_if_no_node_makes_progress() {
    for (case, first, second, stalls) in [
        ("only rank 0 prints", [900, 5, 0], [900, 0, 0], false),
        ("all are silent", [900, 62, 0], [900, 0, 0], true),
        ("a slow start", [500, 0, 0], [500, 0, 0], false),
        ("no first progress", [602, 0, 0], [602, 0, 0], true),
        ("a node still restores", [900, 800, 0], [0, 0, 0], false),
        ("a node has just started", [900, 800, 0], [5, 0, 0], false),
        ("touches without output", [900, 800, 5], [900, 800, 0], false),
        ("output after the last touch", [900, 1, 62], [900, 1, 0], true),
    ] {
        let mut site = with_progress();
        site.leader = Leader::new(site.instant(), 2);
        report_ages(&mut site, "n1", first);
        report_ages(&mut site, "n2", second);
        assert_eq!(site.state_of(1) == JobState::Stopping, stalls, "{case}");
    }
}

#[test]
fn a_silent_agent_is_no_stall_and_the_end_of_a_part_is_progress() {
    let mut site = with_progress();
    report_ages(&mut site, "n1", [900, 50, 0]);
    site.advance(Millis(100_000));
    report_ages(&mut site, "n2", [1_000, 0, 0]);
    send(&mut site, "n1", exit(0), plain);
    report_ages(&mut site, "n2", [1_001, 0, 0]);
    assert_eq!(site.state_of(1), JobState::Running);
    site.advance(Millis(61_000));
    report_ages(&mut site, "n2", [1_062, 0, 0]);
    assert_eq!(site.state_of(1), JobState::Stopping);
}

#[test]
fn a_stall_costs_a_retry_and_a_save_on_its_signal_is_no_progress() {
    let mut site = with_progress();
    for node in NODES {
        report_ages(&mut site, node, [900, 70, 0]);
    }
    send(&mut site, "n1", exit(1), plain);
    let saved = Outcome { saved_at: site.wall(), ..Outcome::of(Ending::Stopped, "") };
    send(&mut site, "n2", ended(1, saved), plain);
    assert_eq!(result(&site), (JobState::Queued, Some(Cause::Stalled)));
    let outcome = the_job(&site).attempts[0].outcome.clone().unwrap();
    assert!(outcome.is_saved_after_stall && the_job(&site).losses == 1);
}

#[test]
fn the_silence_of_a_job_without_a_limit_is_only_shown() {
    let (mut berlin, mut giga) = spilled(ClusterVersion::REPAIRS);
    for node in NODES {
        report_ages(&mut giga, node, [900, 130, 0]);
    }
    giga.report_to(&mut berlin);
    let view = job_view(&berlin.state, the_job(&berlin), Some((&berlin.leader, berlin.instant())));
    assert_eq!((view.state, view.silence), (JobState::Running, Some(Millis(120_000))));
}
