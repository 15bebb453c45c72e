//! Backfill: nodes are held for a job that would otherwise starve, and short jobs may use them
//! meanwhile.

use std::ops::Range;

use federation_core::queue_why;
use specs::codec::OrDefault;
use specs::gpu::{BurnInTier, ProofNeed};
use specs::id::JobId;
use specs::job::{Colocation, JobClass, JobSpec, NodeRequirements, TopologyLevel};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{NodeFacts, Outcome};
use specs::wire::client::JobState;

use crate::common::{Site, job};

const GANG: u128 = 1_000;

fn limited(account: &str, seconds: u64) -> JobSpec {
    JobSpec { time_limit: Millis(seconds * 1_000), ..job(account, 1, 1) }
}

/// Two nodes with one GPU each. `first` runs on one, and a gang waits for both. The leader has
/// decided which nodes to hold for it.
fn a_gang_waits_for(first: JobSpec) -> Site {
    let mut site = Site::new("berlin");
    site.add_node("n1", "b200", 1);
    site.add_node("n2", "b200", 1);
    for account in ["acme", "beta"] {
        site.set_quota(account, None, 0, 100);
    }
    site.submit(0, first);
    site.poll();
    site.submit(GANG, job("beta/b", 2, 1));
    site.poll();
    site.now += 1_000;
    site.poll();
    site
}

/// Every ten seconds the oldest running job ends, and one more is submitted.
fn steps_until_the_gang_runs(site: &mut Site, steps: Range<u64>) -> Option<u64> {
    for step in steps {
        site.submit(100 + u128::from(step), job("acme/a", 1, 1));
        site.poll();
        if site.state_of(GANG) != JobState::Queued {
            return Some(step);
        }
        site.now += 10_000;
        let running = site.holding((0..2).chain(100..101 + u128::from(step)));
        site.end(*running.first().unwrap(), Millis(20_000), &Outcome::exited(0, 0));
    }
    None
}

#[test]
fn a_gang_does_not_starve_under_a_stream_of_small_jobs() {
    let mut site = a_gang_waits_for(job("acme/a", 1, 1));
    site.submit(1, job("acme/a", 1, 1));
    site.poll();
    let started = steps_until_the_gang_runs(&mut site, 0..50).unwrap();
    assert!((3..8).contains(&started), "as soon as it is known how long they run: {started}");
}

#[test]
fn without_a_forecast_a_gang_waits_at_most_the_patience() {
    let mut site = a_gang_waits_for(job("acme/a", 1, 1));
    // Jobs with a run time of zero provide no forecast.
    for step in 0..100 {
        site.submit(100 + step, job("acme/a", 1, 1));
        site.poll();
        if site.state_of(GANG) != JobState::Queued {
            assert!((60..64).contains(&step), "after ten minutes: {step}");
            return;
        }
        site.now += 10_000;
        let running = site.holding([0].into_iter().chain(100..101 + step));
        site.end(running[0], Millis(0), &Outcome::exited(0, 0));
    }
    panic!("the gang never started");
}

#[test]
fn only_jobs_that_end_in_time_are_backfilled() {
    let mut site = a_gang_waits_for(limited("acme/a", 100));
    site.now += 20_000;
    site.submit(1, job("acme/a", 1, 1));
    site.submit(2, limited("acme/a", 200));
    site.submit(3, limited("acme/a", 50));
    site.poll();
    assert_eq!(site.holding(0..4), [0, 3]);
    site.now += 51_000;
    site.end(3, Millis(51_000), &Outcome::exited(0, 0));
    site.poll();
    assert_eq!(site.holding(0..4), [0], "nobody else is over in time");
    site.now += 29_000;
    site.end(0, Millis(100_000), &Outcome::exited(0, 0));
    site.poll();
    assert_eq!(site.holding((0..4).chain([GANG])), [GANG], "not a moment later than forecast");
}

#[test]
fn no_nodes_are_held_behind_a_service() {
    let service = JobSpec { class: JobClass::Service, ..job("acme/a", 1, 1) };
    let mut site = a_gang_waits_for(service);
    site.now += 3_600_000;
    site.poll();
    site.now += 2_000;
    site.poll();
    site.submit(1, job("acme/a", 1, 1));
    site.poll();
    assert_eq!(site.holding([0, 1]), [0, 1]);
}

#[test]
fn no_nodes_are_held_for_a_job_over_quota() {
    let mut site = a_gang_waits_for(limited("acme/a", 100));
    site.submit(1, job("acme/a", 1, 1));
    site.poll();
    assert_eq!(site.holding([1]), [], "kept for the gang");
    site.set_quota("beta", None, 0, 1);
    site.poll();
    assert_eq!(site.holding([1]), [1]);
}

#[test]
fn held_nodes_go_to_the_first_job_in_the_queue() {
    let mut site = a_gang_waits_for(limited("acme/a", 100));
    site.submit(1, JobSpec { priority: 90, ..job("acme/a", 2, 1) });
    site.poll();
    site.now += 2_000;
    site.poll();
    site.end(0, Millis(10_000), &Outcome::exited(0, 0));
    site.poll();
    assert_eq!(site.holding([1, GANG]), [1]);
}

/// Two racks with two nodes of two GPUs each. On node n, one GPU is busy for n × 100 s. Returns the
/// nodes that are held for a queued job, and its forecast start.
fn kept_for(needs: NodeRequirements, nodes: u32) -> Option<(Vec<String>, u64)> {
    let mut site = Site::builder("berlin").version(ClusterVersion::DEMANDS).build();
    site.set_quota("acme", None, 0, 100);
    for nth in 1..=4 {
        let rack = if nth % 2 == 0 { "even" } else { "odd" };
        let facts = NodeFacts {
            hall: "h".into(),
            rack: rack.into(),
            cpu_milli: 8_000,
            memory_mib: 8_000,
            ..NodeFacts::default()
        };
        site.add_node_with(&format!("n{nth}"), "b200", 2, facts);
        let cpus = NodeRequirements { cpu_milli: 5_000, ..NodeRequirements::default() };
        let spec = limited("acme/a", 100 * nth);
        site.submit(nth.into(), JobSpec { needs: OrDefault(cpus), ..spec });
        site.poll();
    }
    site.submit(GANG, JobSpec { needs: OrDefault(needs), ..job("acme/b", nodes, 1) });
    site.poll();
    site.now += 1_000;
    site.poll();
    site.now += 1_000;
    site.poll();
    let (kept, nodes, starts_at) = site.leader.kept()?;
    assert_eq!(kept, JobId(GANG));
    let nodes = nodes.iter().map(ToString::to_string).collect();
    Some((nodes, starts_at.map_or(0, |at| at.0 / 1_000)))
}

#[test]
fn held_nodes_meet_all_requirements_of_the_gang() {
    let cpus = NodeRequirements { cpu_milli: 4_000, ..NodeRequirements::default() };
    let (nodes, starts_at) = kept_for(cpus.clone(), 2).unwrap();
    assert_eq!(nodes, ["n1", "n2"]);
    assert!((200..205).contains(&starts_at), "once both have the CPU: {starts_at}");
    let exclusive = NodeRequirements { exclusive: true, ..NodeRequirements::default() };
    assert_eq!(kept_for(exclusive, 1).unwrap().0, ["n1"]);
    let together = Colocation { level: TopologyLevel::Rack, required: true, group_nodes: 0 };
    let in_a_rack = NodeRequirements { together: Some(together), ..cpus.clone() };
    let (nodes, starts_at) = kept_for(in_a_rack, 2).unwrap();
    assert_eq!(nodes, ["n1", "n3"]);
    assert!((300..305).contains(&starts_at), "{starts_at}");
    let too_much = NodeRequirements { memory_mib: 9_000, ..NodeRequirements::default() };
    assert_eq!(kept_for(too_much, 1), None);
}

#[test]
fn an_unplaceable_job_does_not_displace_held_nodes() {
    let mut site = Site::builder("berlin").version(ClusterVersion::DEMANDS).build();
    site.set_quota("acme", None, 0, 100);
    site.add_node("n1", "b200", 4);
    site.submit(1, JobSpec { gpus_per_node: GpuCount(2), ..limited("acme/a", 1_000) });
    site.poll();
    // Declared GPUs have no proof.
    let proof = ProofNeed { tier: BurnInTier::T3, age_max: Millis(0) };
    let proven = NodeRequirements { proof: Some(proof), ..NodeRequirements::default() };
    site.submit(2, JobSpec { needs: OrDefault(proven), ..job("acme/b", 1, 1) });
    site.submit(GANG, job("acme/c", 1, 4));
    for _ in 0..3 {
        site.poll();
        site.now += 1_000;
    }
    site.submit(3, job("acme/d", 1, 1));
    site.poll();
    assert_eq!(site.holding([1, 2, 3, GANG]), [1], "the node is kept for the gang");
}

/// The forecasts of `job why` for a job that waits behind `running`, 10, 20 and 40 s after that
/// started. The account has only run jobs of one second before.
fn forecasts_behind(running: JobSpec) -> Vec<String> {
    let mut site = Site::new("berlin");
    site.set_quota("acme", None, 0, 100);
    site.add_node("n1", "b200", 1);
    for id in 1..=5 {
        site.submit(id, job("acme/a", 1, 1));
        site.poll();
        site.now += 1_000;
        site.end(id, Millis(1_000), &Outcome::exited(0, 0));
    }
    site.submit(6, JobSpec { grace: Millis(10_000), ..running });
    site.poll();
    site.start(6);
    site.submit(7, job("acme/a", 1, 1));
    let mut forecasts = Vec::new();
    for second in 1..=40 {
        site.now += 1_000;
        site.poll();
        if [10, 20, 40].contains(&second) {
            let waiting = site.state.jobs.get(&JobId(7)).unwrap();
            let mut why = queue_why(&site.state, &site.leader, Timestamp(site.now), waiting);
            forecasts.push(why.remove(0).change);
        }
    }
    forecasts
}

#[test]
fn start_behind_a_job_without_a_time_limit_is_reported_as_unknown() {
    let unknown = "time: unknown, because jobs there have no time limit";
    assert_eq!(forecasts_behind(job("acme/a", 1, 1)), [unknown; 3]);
}

#[test]
fn forecast_start_follows_time_limits_instead_of_earlier_run_times() {
    let expected = [100, 90, 70]
        .map(|left| format!("time: at most {left} s, by the time limits of the jobs there"));
    assert_eq!(forecasts_behind(limited("acme/a", 100)), expected);
}
