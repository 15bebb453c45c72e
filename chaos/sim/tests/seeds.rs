//! A fixed set of seeds has no violation, and runs are deterministic. More: `sim --seeds A..B`.

use std::ops::Range;

use chaos_sim::{Coverage, Mark, run};

fn run_without_violation(seeds: Range<u64>) -> Coverage {
    let mut coverage = Coverage::default();
    for seed in seeds {
        let run = run(seed, false);
        assert_eq!(run.violation, None, "repeat it: sim --seed {seed} --trace");
        coverage.merge(&run.coverage);
    }
    coverage
}

#[test]
fn the_first_seeds_violate_no_property() {
    run_without_violation(0..10);
}

#[test]
fn no_property_is_violated_and_most_coverage_marks_are_hit() {
    let coverage = run_without_violation(0..60);
    let unseen: Vec<&str> =
        coverage.iter().filter(|(_, count)| *count == 0).map(|(mark, _)| mark.as_str()).collect();
    assert!(unseen.len() * 10 < Mark::ALL.len(), "never met: {}", unseen.join(", "));
}

#[test]
fn equal_seeds_give_equal_runs_and_a_trace_changes_nothing() {
    for seed in [1, 7, 23] {
        let one = run(seed, false);
        let mut other = run(seed, true);
        assert!(!other.trace.is_empty());
        assert_eq!(run(seed, true).trace, other.trace);
        other.trace.clear();
        assert_eq!(one, other);
    }
}

#[test]
fn other_seeds_give_other_runs() {
    assert_ne!(run(1, false).hash, run(2, false).hash);
}

/// A home is rolled back during a recovery, after it has answered a batch.
#[test]
fn a_home_fetches_a_batch_that_it_lost_during_its_recovery() {
    let run = chaos_sim::run_billing(483, false);
    assert!(run.violation.is_none(), "{:?}", run.violation);
}

/// A job with a secret may run only at a peer, which is removed and joins again.
#[test]
fn a_job_runs_after_its_secret_is_shared_with_a_rejoined_peer() {
    let run = chaos_sim::run_billing(195, false);
    assert!(run.violation.is_none(), "{:?}", run.violation);
}

/// The only copy of a notebook's last save is lost just before its next start.
#[test]
fn a_notebook_starts_from_its_previous_save_after_the_loss_of_a_store() {
    let run = chaos_sim::run_outputs(309, false);
    assert!(run.violation.is_none(), "{:?}", run.violation);
}

/// A store loses the only copy of a stopped attempt's outputs just before the next attempt is placed.
#[test]
fn lost_outputs_are_kept_when_their_node_sends_them_again() {
    let run = chaos_sim::run_outputs(796, false);
    assert!(run.violation.is_none(), "{:?}", run.violation);
}

/// A gang's nodes die while their leader suspects most of the healthy ones too.
#[test]
fn dead_nodes_are_reclaimed_once_the_operator_allows_it() {
    let run = chaos_sim::run_engines(989, false);
    assert!(run.violation.is_none(), "{:?}", run.violation);
}

#[test]
fn a_job_with_gpus_starts_on_nodes_that_are_kept_for_one_without() {
    let run = chaos_sim::run_repairs(871, false);
    assert!(run.violation.is_none(), "{:?}", run.violation);
}

/// A job with GPUs has a backfill claim on the same nodes, and the later job would end in time.
#[test]
fn a_short_job_does_not_take_nodes_that_are_cleared_for_a_job_without_gpus() {
    let run = chaos_sim::run_pods(1004, false);
    assert!(run.violation.is_none(), "{:?}", run.violation);
}

/// A host is rolled back, replaces its key, and repeats two batches before a node proves the rollback.
#[test]
fn a_host_fetches_the_first_answer_to_a_batch_that_it_has_repeated() {
    let run = chaos_sim::run_billing(1157, false);
    assert!(run.violation.is_none(), "{:?}", run.violation);
}

/// Another host offers more nodes first, but too few of them have the job's CUDA version.
#[test]
fn a_job_grows_where_it_runs_after_another_host_has_granted_nothing() {
    let run = chaos_sim::run_sites(1505, false);
    assert!(run.violation.is_none(), "{:?}", run.violation);
}
