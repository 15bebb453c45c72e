//! Samples of the messages about prefetches.

use specs::wire::prefetch::{CacheReport, FillStatus, HostCache, LargeInput, PrefetchOrder};

use super::files::folder;
use super::values::node;
use super::{Sample, sample};

pub(crate) fn all() -> Vec<Sample> {
    vec![
        sample(&input()),
        sample(&input().key()),
        sample(&fill()),
        sample(&cache()),
        sample(&host_cache()),
        sample(&order()),
    ]
}

pub(crate) fn input() -> LargeInput {
    LargeInput { folders: vec![folder(1)] }
}

pub(crate) fn cache() -> CacheReport {
    CacheReport { complete: vec![input().key()], fills: vec![fill()] }
}

pub(crate) fn host_cache() -> HostCache {
    HostCache { node: node("n01"), cache: cache() }
}

pub(crate) fn order() -> PrefetchOrder {
    PrefetchOrder { input: input(), nodes: vec![node("n01")] }
}

fn fill() -> FillStatus {
    FillStatus {
        key: input().key(),
        done_bytes: 1 << 30,
        bytes_per_second: 1 << 27,
        has_failed: true,
    }
}
