//! The latest burn-in results of a GPU that have a verdict.

use alloc::vec::Vec;

use specs::gpu::{BurnInEnd, BurnInResult, EarlierResults, RESULTS_MAX};

/// True if the burn-in passed or found a fault.
pub(super) fn is_judged(result: &BurnInResult) -> bool {
    match result.end {
        BurnInEnd::Passed | BurnInEnd::Fault => true,
        BurnInEnd::Unknown | BurnInEnd::Interrupted => false,
    }
}

/// Appends the latest result. Stored results with the same or a larger number are dropped: they are
/// duplicates, or from before the site was founded again.
pub(super) fn add(results: &mut Vec<BurnInResult>, result: BurnInResult) {
    results.retain(|before| before.number < result.number);
    results.push(result);
    results.drain(..results.len().saturating_sub(RESULTS_MAX));
}

/// All results except `last`, which is reported separately.
pub(super) fn before(results: &[BurnInResult], last: Option<&BurnInResult>) -> EarlierResults {
    let last = last.map(|last| last.number);
    let results = results.iter().filter(|result| Some(result.number) != last);
    EarlierResults { results: results.cloned().collect() }
}
