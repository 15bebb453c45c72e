//! The queueing and spilling policies on small inputs with predictable results.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::sync::Arc;

use federation_replay::read::NoProgress;
use federation_replay::simulate::{PlannerPolicy, Scenario, SiteReport, Source, simulate};
use federation_replay::trace::JobRow;
use federation_replay::{queue, spill};
use specs::unit::Millis;

fn job(submit_s: u64, gpus: u32, duration_s: u64) -> JobRow {
    let duration_s = Some(duration_s);
    JobRow { submit_s, gpus, duration_s, gpu_milli: 1_000, ..JobRow::default() }
}

fn served(jobs: &[JobRow], nodes: u32, policy: queue::QueueingPolicy) -> queue::QueueResult {
    let question =
        queue::QueueQuestion { cluster: None, nodes, gpus_per_node: 8, from: 0, to: u64::MAX };
    let report = queue::replay(jobs, &question, &[policy], &mut NoProgress).unwrap();
    report.results[0].clone()
}

#[test]
fn a_blocked_head_delays_later_jobs_only_in_fifo() {
    let jobs = [job(0, 4, 100), job(1, 8, 100), job(2, 4, 10)];
    // The gang of 8 waits for 99 s and then blocks the last job until 200 s.
    assert_eq!(
        served(&jobs, 1, queue::QueueingPolicy::Fifo).mean_queue_s,
        f64::from(99 + 198) / 3.0
    );
    // The short job passes, and no other job waits longer.
    let sjf = served(&jobs, 1, queue::QueueingPolicy::Sjf);
    assert_eq!(sjf.mean_queue_s, 99.0 / 3.0);
    let ours = served(&jobs, 1, queue::QueueingPolicy::Ours);
    assert_eq!(ours.mean_queue_s, 99.0 / 3.0);
}

#[test]
fn ours_displaces_a_long_job_and_charges_the_restart() {
    let jobs = [job(0, 8, 10_000), job(1_000, 8, 10)];
    for policy in [queue::QueueingPolicy::Ours, queue::QueueingPolicy::LeastService] {
        let result = served(&jobs, 1, policy);
        // The first waits for 10 s, and starts again for 30 s.
        assert_eq!((result.evictions, result.mean_queue_s), (1, f64::from(10 + 30) / 2.0));
    }
    assert_eq!(served(&jobs, 1, queue::QueueingPolicy::OursNoPreempt).evictions, 0);
}

#[test]
fn ours_displaces_no_job_before_its_minimum_run_time() {
    let jobs = [job(0, 8, 500), job(100, 8, 10)];
    let result = served(&jobs, 1, queue::QueueingPolicy::Ours);
    assert_eq!((result.evictions, result.max_queue_s), (0, 400));
}

#[test]
fn ours_bounds_the_wait_of_a_long_job_among_short_ones() {
    let mut jobs = vec![job(0, 8, 500_000)];
    jobs.extend((0..1_000).map(|nth| job(1_000 + nth * 500, 8, 500)));
    let result = served(&jobs, 1, queue::QueueingPolicy::Ours);
    assert!(result.evictions > 0 && result.longest_wait_s <= 3 * 86_400, "{result:?}");
}

#[test]
fn all_policies_complete_all_work() {
    let jobs: Vec<JobRow> = (0..500u32)
        .map(|nth| job(u64::from(nth * 37 % 3_000), 1 + nth * 7 % 24, u64::from(nth * 13 % 900)))
        .collect();
    let work: u64 = jobs.iter().map(|job| job.duration_s.unwrap()).sum();
    for policy in queue::QueueingPolicy::ALL {
        let result = served(&jobs, 3, policy);
        let of_jct = (result.mean_jct_s - result.mean_queue_s) * 500.0;
        assert!((of_jct - work as f64).abs() < 1e-3, "{policy:?}: {of_jct} of {work}");
    }
}

#[test]
fn modelled_policies_match_the_results_of_an_exhaustive_search() {
    let gpus = [1, 1, 2, 4, 8, 8, 16, 3];
    let jobs: Vec<JobRow> = (0..3_000u64)
        .zip(0usize..)
        .map(|(nth, index)| {
            let duration = (nth * nth * 7 + nth * 131) % 9_000 * [1, 1, 1, 20][index % 4];
            job(nth * 400 + nth * 7_919 % 600, gpus[index * 31 % 8], duration)
        })
        .collect();
    let [_ours, modelled @ ..] = queue::QueueingPolicy::ALL;
    let seen = modelled.map(|policy| {
        let result = served(&jobs, 40, policy);
        (format!("{:.0}", result.mean_queue_s * 3_000.0), result.evictions)
    });
    let sums = [(6_056_187, 0), (2_398_079, 0), (670_342, 2_264)]
        .map(|(queued, evictions)| (queued.to_string(), evictions));
    assert_eq!(seen, sums);
}

fn question(home: u32, remote: u32) -> spill::SpillQuestion {
    spill::SpillQuestion {
        recipe: spill::Recipe::File,
        load: 1.0,
        home_gpus: home,
        remote_gpus: remote,
        gpus_per_node: 8,
        remote_load: 0.0,
        wait_budget: None,
        transfer: 60,
        patience_max: 30 * 86_400,
        seed: 1,
    }
}

fn spilled(
    jobs: &[JobRow],
    question: &spill::SpillQuestion,
    policy: spill::SpillingPolicy,
) -> spill::SpillResult {
    let report = spill::replay(jobs, question, &[policy], &mut NoProgress).unwrap();
    report.results[0].clone()
}

#[test]
fn a_job_spills_when_its_patience_ends() {
    let jobs = [job(0, 8, 100_000), job(0, 8, 3_600), job(100_000, 1, 1)];
    let no_wait = spilled(&jobs, &question(8, 8), spill::SpillingPolicy::NoWait);
    assert_eq!((no_wait.spilled_jobs, no_wait.longest_first_wait_s), (1, 0));
    assert_eq!(no_wait.remote_gpu_hours, 8.0);
    let constant = spilled(&jobs, &question(8, 8), spill::SpillingPolicy::ConstantWait);
    assert_eq!((constant.spilled_jobs, constant.longest_first_wait_s), (1, 3_600));
}

#[test]
fn a_spill_is_wrong_if_the_home_has_room_within_the_transfer_time() {
    let jobs = [job(0, 8, 130), job(100, 8, 1_000), job(5_000, 1, 1)];
    let late = [job(0, 8, 300), job(100, 8, 1_000), job(5_000, 1, 1)];
    for policy in [spill::SpillingPolicy::NoWait, spill::SpillingPolicy::Ours] {
        let result = spilled(&jobs, &question(8, 8), policy);
        assert_eq!((result.spilled_jobs, result.wrong_way_percent), (1, 100.0), "{policy:?}");
        let result = spilled(&late, &question(8, 8), policy);
        assert_eq!((result.spilled_jobs, result.wrong_way_percent), (1, 0.0), "{policy:?}");
    }
}

#[test]
fn ours_returns_a_long_job_when_the_home_has_room() {
    let jobs = [job(0, 8, 7_200), job(10, 8, 100_000), job(50_000, 1, 1)];
    let stay = spilled(&jobs, &question(8, 8), spill::SpillingPolicy::NoWait);
    for policy in [spill::SpillingPolicy::Ours, spill::SpillingPolicy::CallBack] {
        let result = spilled(&jobs, &question(8, 8), policy);
        assert!(result.returned > 0 && stay.returned == 0);
        assert!(result.remote_gpu_hours < stay.remote_gpu_hours / 2.0, "{result:?}");
    }
}

#[test]
fn ours_displaces_a_job_if_there_is_no_remote_site() {
    let long = 40 * 86_400;
    let jobs = [job(0, 8, long), job(1_000, 8, 10)];
    let result = spilled(&jobs, &question(8, 0), spill::SpillingPolicy::Ours);
    assert_eq!((result.longest_first_wait_s, result.evicted), (0, 1));
    let no_wait = spilled(&jobs, &question(8, 0), spill::SpillingPolicy::NoWait);
    assert_eq!(no_wait.longest_first_wait_s, long - 1_000);
}

#[test]
fn the_mean_wait_stays_within_the_budget() {
    let jobs: Vec<JobRow> = (0..2_000u32)
        .map(|nth| job(u64::from(nth * 60), 1 + nth * 5 % 8, u64::from(100 + nth * nth % 9_000)))
        .collect();
    let question = spill::SpillQuestion { wait_budget: Some(300.0), ..question(64, 800) };
    for policy in spill::SpillingPolicy::ALL {
        // The planner is much slower than the models.
        let count = if policy == spill::SpillingPolicy::Ours { 80 } else { jobs.len() };
        let result = spilled(&jobs[..count], &question, policy);
        assert!(result.mean_wait_s <= 300.0, "{policy:?}: {}", result.mean_wait_s);
    }
    let constant = spilled(&jobs, &question, spill::SpillingPolicy::ConstantWait);
    assert!(constant.mean_wait_s > 250.0, "{}", constant.mean_wait_s);
}

#[test]
fn a_load_is_reached_by_copies() {
    let jobs: Vec<JobRow> =
        (0..1_000u32).map(|nth| job(u64::from(nth * 600), 1 + nth % 8, 3_600)).collect();
    for recipe in [spill::Recipe::S1, spill::Recipe::S2] {
        let question = spill::SpillQuestion { recipe, load: 1.2, ..question(80, 8_000) };
        let report =
            spill::replay(&jobs, &question, &[spill::SpillingPolicy::NoWait], &mut NoProgress)
                .unwrap();
        let load = report.work_gpu_hours * 3_600.0 / (80.0 * report.span_s as f64);
        assert!((1.0..1.4).contains(&load), "{recipe:?}: {load}");
    }
}

/// Gangs of up to three nodes that overload a site of four.
fn overload() -> Vec<JobRow> {
    let rows = (0..120u32)
        .map(|nth| job(u64::from(nth * 100), 1 + nth * 7 % 24, u64::from(50 + nth * 131 % 900)));
    rows.collect()
}

/// The report of the first site in `federation simulate`.
fn simulated(jobs: &[JobRow], sites: &[&str]) -> SiteReport {
    let scenario = Scenario {
        sites: sites.iter().map(|site| site.parse().unwrap()).collect(),
        sources: vec![Source::new("home".parse().unwrap(), "jobs.csv", Arc::new(jobs.to_vec()))],
        load: Vec::new(),
        shift: Vec::new(),
        policy: PlannerPolicy::default(),
        poll_interval: Millis(30_000),
        prices: None,
        failures: None,
        seed: 1,
    };
    simulate(&scenario, &mut NoProgress).unwrap().sites.remove(0)
}

#[test]
fn ours_nopreempt_queues_like_a_simulated_site() {
    let site = simulated(&overload(), &["home=4x8"]);
    let result = served(&overload(), 4, queue::QueueingPolicy::OursNoPreempt);
    let simulated = site.mean_wait_s.unwrap();
    // The leaders are polled at different times.
    assert!((result.mean_queue_s - simulated).abs() < simulated / 20.0, "{result:?} {simulated}");
    assert_eq!(result.evictions, 0);
}

#[test]
fn ours_holds_a_job_at_home_no_longer_than_the_maximum() {
    let jobs = [job(0, 8, 100_000), job(0, 8, 100_000)];
    let question =
        spill::SpillQuestion { wait_budget: Some(3_000.0), patience_max: 600, ..question(8, 8) };
    let result = spilled(&jobs, &question, spill::SpillingPolicy::Ours);
    // The end of a wait is noticed at the next poll, which may take as long again.
    assert!(result.called_back > 0 && (600..=1_200).contains(&result.longest_wait_s), "{result:?}");
}

#[test]
fn ours_spills_a_gang_larger_than_the_home_after_a_long_delay() {
    let question = spill::SpillQuestion { wait_budget: Some(86_400.0), ..question(8, 16) };
    let result = spilled(&[job(0, 16, 3_600)], &question, spill::SpillingPolicy::Ours);
    assert_eq!(result.spilled_jobs, 1);
    assert!((result.remote_gpu_hours - 16.0).abs() < 1e-9, "{}", result.remote_gpu_hours);
}

#[test]
fn ours_is_left_out_if_the_nodes_exceed_the_limits_of_a_site() {
    let jobs = [job(0, 8, 100)];
    let question =
        queue::QueueQuestion { cluster: None, nodes: 1, gpus_per_node: 128, from: 0, to: 0 };
    let all = queue::replay(&jobs, &question, &queue::QueueingPolicy::ALL, &mut NoProgress);
    let policies: Vec<&str> = all.unwrap().results.iter().map(|result| result.policy).collect();
    assert_eq!(policies, ["fifo", "sjf", "srtf"]);
    let alone = queue::replay(&jobs, &question, &[queue::QueueingPolicy::Ours], &mut NoProgress);
    assert!(alone.unwrap_err().to_string().ends_with("each with at most 72 GPUs"));
}
