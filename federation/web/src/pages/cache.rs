//! Keeps answers that cost too much to request with each refresh of a page.

use std::collections::BTreeMap;
use std::sync::Arc;

use federation_client::usage::UsageRows;
use parking_lot::Mutex;
use specs::unit::{Instant, Millis};
use specs::wire::client::{JobWhy, UsageRow};

use super::job_files::FileListing;
use crate::error::ApiResult;

const ENTRIES_MAX: usize = 1_000;

#[derive(Default)]
pub(super) struct Caches {
    pub(super) why: Cache<JobWhy>,
    pub(super) files: Cache<FileListing>,
    pub(super) usage: Cache<ApiResult<Arc<UsageSums>>>,
    /// The reports that are being read, or were read recently.
    pub(super) usage_reads: Cache<()>,
}

pub(super) struct UsageSums {
    /// Only its most expensive rows, in that order.
    pub(super) report: UsageRows,
    /// Of all rows, like the next field.
    pub(super) total: UsageRow,
    pub(super) row_count: usize,
}

/// A key must contain everything that the answer depends on, including the user's rights.
pub(super) struct Cache<T>(Mutex<BTreeMap<Vec<u8>, CacheEntry<T>>>);

struct CacheEntry<T> {
    until: Instant,
    value: T,
}

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> Cache<T> {
    pub(super) fn get(&self, key: &[u8], now: Instant) -> Option<T> {
        self.0.lock().get(key).filter(|entry| now < entry.until).map(|entry| entry.value.clone())
    }

    pub(super) fn insert(&self, key: Vec<u8>, value: T, now: Instant, span: Millis) {
        let mut entries = self.0.lock();
        entries.retain(|_, entry| now < entry.until);
        if entries.len() < ENTRIES_MAX || entries.contains_key(&key) {
            entries.insert(key, CacheEntry { until: now.after(span), value });
        }
    }
}
