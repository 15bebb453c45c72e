//! Usage records, budgets and statements. The tests are in `federation/e2e`.

use crate::promises::harness::cluster::World;

#[test]
fn reports_budgets_and_exports_follow_the_jobs() {
    World::new().run_python("usage", "test_reports");
}

#[test]
fn both_sites_count_each_attempt_once_through_faults() {
    World::new().run_python("usage", "test_faults");
}

#[test]
fn energy_and_time_come_from_counters_and_monotonic_clocks() {
    World::new().run_python("usage", "test_measurement");
}

#[test]
fn backups_contain_the_records_and_share_them_in_a_folder() {
    World::new().run_python("usage", "test_backups");
}

#[test]
fn a_restored_site_agrees_with_its_peer_and_keeps_newer_results() {
    World::new().run_python("usage", "test_restores");
}
