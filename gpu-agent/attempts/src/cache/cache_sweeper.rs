//! Keeps the caches of a node within their limits: inputs, the folders of accounts, and the files of
//! earlier attempts. Each cache has its own limits, and knows how to measure and delete an entry.
//!
//! # Invariants
//! * The least recently used entry goes first, unless its cache spares it. One that
//!   cannot be deleted still counts.
//! * Each cache is swept on threads of its own, so shared storage that hangs stops no other cache.

use std::sync::Arc;

use fabric_daemon::beside;
use fabric_quic::env::Env;
use parking_lot::Mutex;
use specs::unit::Millis;
use tokio::sync::Notify;

/// The pause after a sweep whose thread could not be started.
const RETRY_PAUSE: Millis = Millis(1_000);

pub(crate) struct CacheLimits {
    pub(crate) bytes_max: u64,
    pub(crate) entries_max: usize,
    /// Many small entries do not displace a large one. Less than half the entries are spared.
    pub(crate) spares_large_entries: bool,
}

/// What the limits need to know of an entry.
pub(crate) struct EntrySize {
    pub(crate) bytes: u64,
    /// It has not been used for longer than its cache allows.
    pub(crate) is_expired: bool,
}

/// Calls `sweep` again and again, until it returns no pause. A notification of `due` ends a pause,
/// and the argument of the next call is then true, like that of the first.
pub(crate) fn start(
    env: &Env,
    name: &'static str,
    due: Arc<Notify>,
    sweep: impl FnMut(bool) -> Option<Millis> + Send + 'static,
) {
    let sweep = Arc::new(Mutex::new(sweep));
    let timer = env.clone();
    env.spawn(async move {
        let mut is_due = true;
        loop {
            let sweep = sweep.clone();
            let swept = beside::run(name, move || sweep.lock()(is_due)).await;
            let Some(pause) = swept.unwrap_or(Some(RETRY_PAUSE)) else { return };
            is_due = timer.timeout(pause, due.notified()).await.is_ok();
        }
    });
}

impl CacheLimits {
    /// Evicts from `entries`, which begin with the least recently used, and returns those that
    /// remain. `lacks_space` gets their bytes. It is asked after each eviction, because entries may
    /// share files. `evict` returns false for an entry that stays.
    pub(crate) fn trim<T>(
        &self,
        mut entries: Vec<T>,
        size: impl Fn(&T) -> EntrySize,
        lacks_space: impl Fn(u64) -> bool,
        evict: impl Fn(&T) -> bool,
    ) -> Vec<T> {
        entries.retain(|entry| !(size(entry).is_expired && evict(entry)));
        let mut next = 0;
        while let Some(oldest) = entries.get(next) {
            let bytes = entries.iter().map(|entry| size(entry).bytes).fold(0, u64::saturating_add);
            let has_space = bytes <= self.bytes_max && !lacks_space(bytes);
            if has_space && entries.len() <= self.entries_max {
                break;
            }
            let is_large = size(oldest).bytes / 2 > bytes / entries.len() as u64;
            let is_spared = self.spares_large_entries && has_space && is_large;
            if !is_spared && evict(oldest) {
                entries.remove(next);
            } else {
                next += 1;
            }
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: CacheLimits =
        CacheLimits { bytes_max: 100, entries_max: 4, spares_large_entries: false };
    /// The sizes that mark an entry as expired, and as in use.
    const EXPIRED: u64 = 1;
    const IN_USE: u64 = 41;

    fn size(bytes: &u64) -> EntrySize {
        EntrySize { bytes: *bytes, is_expired: *bytes == EXPIRED }
    }

    fn kept(sizes: &[u64], free_bytes: u64) -> Vec<u64> {
        LIMITS.trim(sizes.to_vec(), size, |bytes| bytes > free_bytes, |bytes| *bytes != IN_USE)
    }

    #[test]
    fn the_oldest_entries_go_at_each_limit() {
        assert_eq!(kept(&[50, 30, 20], u64::MAX), [50, 30, 20]);
        assert_eq!(kept(&[50, 30, 21], u64::MAX), [30, 21]);
        assert_eq!(kept(&[80, 3, 4, 5, 6], u64::MAX), [3, 4, 5, 6]);
        assert_eq!(kept(&[50, 30, 20], 49), [20]);
        assert_eq!(kept(&[50, EXPIRED, 20], u64::MAX), [50, 20]);
    }

    #[test]
    fn an_entry_in_use_stays_and_counts() {
        assert_eq!(kept(&[IN_USE, 40, 30], u64::MAX), [IN_USE, 30]);
    }
}
