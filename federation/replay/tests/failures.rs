//! Simulations in which nodes fail.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::path::Path;
use std::sync::Arc;

use federation_replay::read::NoProgress;
use federation_replay::simulate::file::read_file;
use federation_replay::simulate::{
    GoodputShares, NodeFailures, Report, Scenario, simulate, simulate_checked,
};
use specs::unit::Millis;

const HOUR: Millis = Millis(3_600_000);
/// A gang of 16 nodes then fails as often as the example's.
const FAILURES: NodeFailures =
    NodeFailures { rate: 6.5 * 128.0, repair: HOUR, fence: Some(Millis(30_000)) };

/// The example with a gang of 16 nodes that has that many hours of work, and eight more nodes.
fn small_run(hours: u64) -> Scenario {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let file = read_file(&root.join("specs/examples/failures/large-run.yaml"), &mut NoProgress);
    let mut scenario = file.unwrap().cases.remove(0).scenario;
    scenario.sites[0].nodes = 24;
    scenario.sources[1].filter.load = 8.0;
    scenario.sources[1].options = scenario.sources[0].options.clone();
    for row in scenario.sources.iter_mut().flat_map(|source| Arc::make_mut(&mut source.rows)) {
        row.gpus = row.gpus.min(128);
        row.duration_s = Some(hours * 3_600);
    }
    Scenario { failures: Some(FAILURES), ..scenario }
}

fn alone(hours: u64, failures: NodeFailures) -> Scenario {
    let mut scenario = small_run(hours);
    scenario.sources.truncate(1);
    Scenario { failures: Some(failures), ..scenario }
}

fn of_gang(report: &Report) -> GoodputShares {
    report.sites[0].wait_by_gang.last().unwrap().goodput.unwrap()
}

fn mean_recovery_seconds(report: &Report) -> f64 {
    of_gang(report).recovery * report.end_s / of_gang(report).failures as f64
}

#[test]
fn a_gang_among_preemptible_jobs_comes_close_to_the_formula() {
    let report = simulate(&small_run(150), &mut NoProgress).unwrap();
    let shares = of_gang(&report);
    assert!((65..115).contains(&shares.failures), "{shares:?}");
    assert!((0.91..0.935).contains(&shares.kept), "{shares:?}");
    assert!(report.sites[0].stops > 0 && report.sites[0].finished == 9, "{shares:?}");
}

#[test]
fn without_failures_only_the_start_up_and_the_saves_cost_time() {
    let report = simulate_checked(&alone(1, NodeFailures { rate: 0.0, ..FAILURES })).unwrap();
    assert_eq!((report.node_failures, report.end_s), (Some(0), 120.0 + 3_600.0 + 11.0 * 10.0));
    assert!((of_gang(&report).kept - 3_600.0 / report.end_s).abs() < 1e-9);
}

#[test]
fn a_gang_waits_for_the_fence_the_lease_or_the_return_of_its_node() {
    for (failures, seconds) in [
        (FAILURES, 30.0),
        (NodeFailures { fence: None, ..FAILURES }, 309.0),
        (NodeFailures { fence: None, repair: Millis(60_000), ..FAILURES }, 60.0),
    ] {
        let mean = mean_recovery_seconds(&simulate_checked(&alone(10, failures)).unwrap());
        assert!((seconds - 0.01..seconds * 1.25).contains(&mean), "{failures:?}: {mean}");
    }
}

#[test]
fn a_spilled_gang_recovers_at_its_host() {
    let mut scenario = alone(10, FAILURES);
    scenario.sites[0].nodes = 0;
    scenario.sites.push("host=24x8".parse().unwrap());
    let report = simulate_checked(&scenario).unwrap();
    assert!(mean_recovery_seconds(&report) < 45.0, "{:?}", of_gang(&report));
    assert_eq!(simulate_checked(&scenario).unwrap(), report);
}

#[test]
fn a_gang_without_a_spare_waits_for_the_repair() {
    let mut scenario = alone(10, FAILURES);
    scenario.sites[0].nodes = 16;
    scenario.poll_interval = Millis(30_000);
    let report = simulate_checked(&scenario).unwrap();
    assert_eq!(report.sites[0].finished, 1);
    assert!(mean_recovery_seconds(&report) > 3_599.0);
}

#[test]
fn a_gang_that_never_saves_runs_out_of_retries() {
    let mut scenario = alone(1_000, FAILURES);
    scenario.sites[0].nodes = 3;
    scenario.sources[0].options.checkpoints = None;
    Arc::make_mut(&mut scenario.sources[0].rows)[0].gpus = 16;
    let report = simulate(&scenario, &mut NoProgress).unwrap();
    assert_eq!((report.sites[0].finished, of_gang(&report).kept), (0, 0.0));
}
