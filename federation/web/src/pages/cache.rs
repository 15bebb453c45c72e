//! Keeps answers that cost too much to request with each refresh of a page.

use std::collections::BTreeMap;
use std::sync::Arc;

use federation_client::usage::UsageRows;
use parking_lot::Mutex;
use specs::unit::{Instant, Millis};
use specs::wire::client::{JobWhy, UsageRow};

use super::job_files::FileListing;
use crate::api::users::RefusedSignIn;
use crate::error::ApiResult;
use crate::limits::Tenant;

const ENTRIES_MAX: usize = 1_000;

#[derive(Default)]
pub(super) struct Caches {
    pub(super) why: Cache<JobWhy>,
    pub(super) files: Cache<FileListing>,
    pub(super) usage: Cache<ApiResult<Arc<UsageSums>>>,
    /// The reports that are being read, or were read recently.
    pub(super) usage_reads: Cache<()>,
    pub(super) refusals: Cache<Vec<RefusedSignIn>>,
}

pub(super) struct UsageSums {
    /// Only its most expensive rows, in that order.
    pub(super) report: UsageRows,
    /// The sum of all rows.
    pub(super) total: UsageRow,
    pub(super) row_count: usize,
}

/// A key must contain everything that the answer depends on, including the user's rights.
pub(super) struct Cache<T>(Mutex<BTreeMap<Vec<u8>, CacheEntry<T>>>);

struct CacheEntry<T> {
    tenant: Tenant,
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

    pub(super) fn insert(
        &self,
        tenant: &Tenant,
        key: Vec<u8>,
        value: T,
        now: Instant,
        span: Millis,
    ) {
        let mut entries = self.0.lock();
        entries.retain(|_, entry| now < entry.until);
        entries.insert(key, CacheEntry { tenant: tenant.clone(), until: now.after(span), value });
        if entries.len() > ENTRIES_MAX
            && let Some(key) = evicted_key(&entries)
        {
            entries.remove(&key);
        }
    }
}

/// The entry that expires first, of the tenant with the most entries.
fn evicted_key<T>(entries: &BTreeMap<Vec<u8>, CacheEntry<T>>) -> Option<Vec<u8>> {
    let mut counts: BTreeMap<&Tenant, usize> = BTreeMap::new();
    for entry in entries.values() {
        *counts.entry(&entry.tenant).or_default() += 1;
    }
    let (largest, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    let own = entries.iter().filter(|(_, entry)| entry.tenant == *largest);
    own.min_by_key(|(_, entry)| entry.until).map(|(key, _)| key.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_that_fills_the_cache_displaces_only_its_own_entries() {
        let cache = Cache::default();
        let now = Instant(0);
        for number in 0..ENTRIES_MAX + 10 {
            let is_small = number % ENTRIES_MAX == 0;
            let tenant = Tenant::Account(if is_small { "small" } else { "large" }.into());
            cache.insert(&tenant, number.to_le_bytes().into(), number, now, Millis(1));
        }
        assert_eq!(cache.0.lock().len(), ENTRIES_MAX);
        for number in [0, ENTRIES_MAX] {
            assert_eq!(cache.get(&number.to_le_bytes(), now), Some(number));
        }
    }
}
