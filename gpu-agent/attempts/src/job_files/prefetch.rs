//! Fills the input cache on the leader's orders, and reports its large entries. See
//! `specs/decisions/inputs.md`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use fabric_quic::env::Env;
use specs::fault::FaultCode;
use specs::unit::{Instant, Millis};
use specs::wire::prefetch::{CacheReport, FillStatus, InputKey, LISTED_INPUTS_MAX, LargeInput};
use tokio::sync::{Notify, oneshot, watch};

use crate::cache::input_cache::{EntryState, InputCache};

/// A copy continues for this long without an order. A new leader or an attempt may take it over.
const UNORDERED_SPAN: Millis = Millis(10_000);
/// Without any orders for this long, all copies end, and their entries may be evicted.
const SILENCE_MAX: Millis = Millis(120_000);
/// An input that did not fit is tried again after this long.
const FULL_RETRY_DELAY: Millis = Millis(30_000);
/// A new leader refuses reads until it has repeated the order, which takes less than this.
const REFUSAL_RETRY_DELAY: Millis = Millis(5_000);
/// A rate is measured over one to two such spans.
const RATE_SPAN: Millis = Millis(10_000);

pub(super) struct Prefetcher {
    env: Env,
    cache: Arc<InputCache>,
    /// Requests a report.
    wake: Arc<Notify>,
    copies: BTreeMap<InputKey, OrderedCopy>,
    changes: watch::Receiver<()>,
    /// The large entries of the cache, the largest first.
    entries: Vec<LargeEntry>,
}

specs::collections!(Prefetcher: copies, entries);

struct LargeEntry {
    key: InputKey,
    input: LargeInput,
    is_complete: bool,
}

struct OrderedCopy {
    input: LargeInput,
    begun_at: Instant,
    ordered_at: Instant,
    result: Arc<OnceLock<Result<(), FaultCode>>>,
    rate: FillRate,
    /// Dropping it stops the copy and releases the entry.
    _stop: oneshot::Sender<()>,
}

impl Prefetcher {
    pub(super) fn new(env: Env, cache: Arc<InputCache>, wake: Arc<Notify>) -> Self {
        let mut changes = cache.changes();
        changes.mark_changed();
        Self { env, cache, wake, copies: BTreeMap::new(), changes, entries: Vec::new() }
    }

    pub(super) fn handle_orders(&mut self, inputs: &[LargeInput]) {
        let now = self.env.clock.now();
        self.copies.retain(|_, copy| !copy.is_retry_due(now));
        let mut ordered = BTreeMap::new();
        for input in inputs.iter().take(LISTED_INPUTS_MAX) {
            let key = input.key();
            let copy = self.copies.remove(&key).unwrap_or_else(|| self.begin(now, input));
            ordered.insert(key, OrderedCopy { ordered_at: now, ..copy });
        }
        self.copies
            .retain(|_, it| it.result.get().is_none() && now.since(it.ordered_at) < UNORDERED_SPAN);
        self.copies.append(&mut ordered);
    }

    /// None if the cache is off.
    pub(super) fn report(&mut self) -> Option<CacheReport> {
        let now = self.env.clock.now();
        self.copies.retain(|_, copy| now.since(copy.ordered_at) < SILENCE_MAX);
        let cache = &self.cache;
        if cache.bytes_max() == 0 {
            return None;
        }
        if self.changes.borrow_and_update().has_changed() {
            self.entries = large_entries(cache);
        }
        let mut report = CacheReport::default();
        for (key, copy) in &mut self.copies {
            match copy.status(now, *key, cache) {
                Some(fill) => report.fills.push(fill),
                None => report.complete.push(*key),
            }
        }
        for entry in self.entries.iter().filter(|entry| !self.copies.contains_key(&entry.key)) {
            let key = entry.key;
            if entry.is_complete {
                report.complete.push(key);
            } else if let EntryState::Filling { done_bytes } = cache.state(&entry.input.folders) {
                report.fills.push(FillStatus {
                    key,
                    done_bytes,
                    bytes_per_second: 0,
                    has_failed: false,
                });
            }
        }
        report.complete.truncate(LISTED_INPUTS_MAX);
        report.fills.truncate(LISTED_INPUTS_MAX);
        Some(report)
    }

    fn begin(&self, now: Instant, input: &LargeInput) -> OrderedCopy {
        let (stop, stopped) = oneshot::channel();
        let result = Arc::new(OnceLock::new());
        let filling = Box::pin(fill_and_hold(
            self.env.clone(),
            self.cache.clone(),
            self.wake.clone(),
            input.clone(),
            result.clone(),
        ));
        self.env.spawn(async move {
            tokio::select! {
                _ = stopped => {}
                () = filling => {}
            }
        });
        // At a large site, the next report would otherwise come after many seconds.
        self.wake.notify_one();
        OrderedCopy {
            input: input.clone(),
            begun_at: now,
            ordered_at: now,
            result,
            rate: FillRate::default(),
            _stop: stop,
        }
    }
}

impl OrderedCopy {
    fn is_retry_due(&self, now: Instant) -> bool {
        self.result.get() == Some(&Err(FaultCode::DiskFull))
            && now.since(self.begun_at) >= FULL_RETRY_DELAY
    }

    /// None once the entry is complete.
    fn status(&mut self, now: Instant, key: InputKey, cache: &InputCache) -> Option<FillStatus> {
        let done_bytes = match cache.state(&self.input.folders) {
            EntryState::Complete => return None,
            EntryState::Filling { done_bytes } => done_bytes,
            EntryState::Absent => 0,
        };
        let bytes_per_second = self.rate.update(RateSample { at: now, done_bytes });
        // The entry of a copy that has succeeded may have been removed.
        Some(FillStatus {
            key,
            done_bytes,
            bytes_per_second,
            has_failed: self.result.get().is_some(),
        })
    }
}

#[derive(Default)]
struct FillRate {
    older: Option<RateSample>,
    newer: Option<RateSample>,
}

#[derive(Clone, Copy)]
struct RateSample {
    at: Instant,
    done_bytes: u64,
}

impl FillRate {
    /// Returns bytes per second. The first bytes do not count: an earlier copy may have left them.
    fn update(&mut self, sample: RateSample) -> u64 {
        if sample.done_bytes == 0 {
            return 0;
        }
        if self.newer.is_none_or(|newer| sample.at.since(newer.at) >= RATE_SPAN) {
            self.older = self.newer.replace(sample);
        }
        let base = self.older.or(self.newer).unwrap_or(sample);
        let bytes = sample.done_bytes.saturating_sub(base.done_bytes);
        bytes.saturating_mul(1_000).checked_div(sample.at.since(base.at).0).unwrap_or(0)
    }
}

/// Keeps the entry from eviction until the future is dropped.
async fn fill_and_hold(
    env: Env,
    cache: Arc<InputCache>,
    wake: Arc<Notify>,
    input: LargeInput,
    result: Arc<OnceLock<Result<(), FaultCode>>>,
) {
    let mut held = cache.fill(&input.folders).await;
    if held.as_ref().is_err_and(|fault| fault.code == FaultCode::Forbidden) {
        env.sleep(REFUSAL_RETRY_DELAY).await;
        held = cache.fill(&input.folders).await;
    }
    if let Err(fault) = &held {
        tracing::info!(%fault, bytes = input.bytes(), "an input of a waiting job is not cached");
    }
    result.get_or_init(|| held.as_ref().map(|_| ()).map_err(|fault| fault.code));
    wake.notify_one();
    std::future::pending::<()>().await;
}

fn large_entries(cache: &InputCache) -> Vec<LargeEntry> {
    let large = cache.entries().into_iter().filter_map(|entry| {
        let input = LargeInput::of(entry.folders)?;
        Some(LargeEntry { key: input.key(), input, is_complete: entry.is_complete })
    });
    let mut entries: Vec<LargeEntry> = large.collect();
    entries.sort_by_key(|entry| Reverse(entry.input.bytes()));
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_ignores_resumed_bytes_and_follows_a_slowdown() {
        let mut rate = FillRate::default();
        let samples = [(0, 0), (1, 5_000), (2, 5_100), (11, 6_000), (21, 6_100)];
        let rates = samples.map(|(second, done_bytes)| {
            rate.update(RateSample { at: Instant(second * 1_000), done_bytes })
        });
        assert_eq!(rates, [0, 0, 100, 100, 10]);
    }
}
