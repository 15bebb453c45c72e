//! Simulations of an elastic gang.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::path::Path;
use std::sync::Arc;

use federation_replay::read::NoProgress;
use federation_replay::simulate::file::read_file;
use federation_replay::simulate::{Elasticity, Scenario, simulate_checked};
use federation_replay::trace::{JobRow, WHOLE};
use specs::unit::Millis;

const HOUR: u64 = 3_600;

fn row(gpus: u32, submit_s: u64, duration_s: u64) -> JobRow {
    JobRow { gpus, submit_s, duration_s: Some(duration_s), gpu_milli: WHOLE, ..JobRow::default() }
}

/// A guest has ten hours of work for all four nodes. The host needs two of them for four hours.
fn recall_of_two_nodes() -> Scenario {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let file = read_file(&root.join("specs/examples/elastic/guest.yaml"), &mut NoProgress);
    let mut scenario = file.unwrap().cases.remove(0).scenario;
    scenario.sites[1].nodes = 4;
    scenario.poll_interval = Millis(60_000);
    scenario.sources[0].rows = Arc::new(vec![row(32, 0, 10 * HOUR)]);
    scenario.sources[0].options.elastic = Some(Elasticity { min: 1, step: 1 });
    scenario.sources[0].options.checkpoints = None;
    scenario.sources[1].rows = Arc::new(vec![row(16, HOUR, 4 * HOUR)]);
    scenario
}

#[test]
fn an_elastic_guest_works_on_during_a_recall_and_a_rigid_one_waits() {
    for (resizes, stops, hours) in [(true, 2, 12.2), (false, 1, 14.16)] {
        let mut scenario = recall_of_two_nodes();
        scenario.policy.resizes = resizes;
        let report = simulate_checked(&scenario).unwrap();
        assert_eq!(report.sites[0].stops, stops);
        assert!((hours..hours + 0.1).contains(&(report.end_s / 3_600.0)), "{}", report.end_s);
        assert!(report.sites[1].max_wait_s.unwrap() <= 60);
    }
}

#[test]
fn a_gang_at_half_its_size_needs_twice_the_time() {
    let mut scenario = recall_of_two_nodes();
    scenario.sites[0].nodes = 2;
    scenario.policy.spill_after = None;
    let report = simulate_checked(&scenario).unwrap();
    let gang = &report.sites[0].wait_by_gang[0];
    assert_eq!(gang.max_s, Some(10 * HOUR + 300));
    assert!((gang.goodput.unwrap().shrunk - 0.5).abs() < 1e-9);
    assert!((gang.gpu_hours_done - 16.0 * 55.0 / 60.0).abs() < 1e-9);
}

#[test]
fn a_minimum_in_gpus_gets_a_note() {
    let mut scenario = recall_of_two_nodes();
    scenario.sources[0].options.elastic = Some(Elasticity { min: 16, step: 1 });
    assert!(scenario.notes()[0].contains("counts nodes"));
}
