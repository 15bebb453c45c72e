//! The memory that one process uses for blocks of files in flight.
//!
//! The transfers that hold memory get equal shares of the limit. A transfer waits only for its own
//! blocks, and may always have one. A stalled transfer therefore never stops another.

use std::ffi::OsStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use specs::fault::{Fault, FaultCode};
use specs::jobfile::parse_mib;
use tokio::sync::Notify;

/// The environment variable that sets the limit.
pub(crate) const TRANSFER_MEMORY_VARIABLE: &str = "SPILLWAY_TRANSFER_MEMORY";
/// A block is in flight for two round trips, so this allows 107 Gbit/s at 50 ms.
const LIMIT_DEFAULT: u64 = 1_280 << 20;
const LIMIT_MIB_MIN: u64 = 4;
const LIMIT_MIB_MAX: u64 = 64 << 10;

/// Clones share the limit.
#[derive(Debug, Clone)]
pub struct TransferMemory {
    limit_bytes: u64,
    /// The number of [`ActiveTransfer`]s.
    transfers: Arc<AtomicU64>,
}

/// Counts as one transfer until it is dropped.
#[derive(Debug)]
pub struct ActiveTransfer(TransferMemory);

/// The memory of one transfer. It is active while it has a reservation.
#[derive(Debug)]
pub struct MemoryShare {
    memory: TransferMemory,
    usage: Mutex<ShareUsage>,
    /// Grants reservations in the order of their requests.
    turn: tokio::sync::Mutex<()>,
    released: Notify,
}

#[derive(Debug, Default)]
struct ShareUsage {
    bytes: u64,
    active: Option<ActiveTransfer>,
}

/// Returns its bytes to the share when it is dropped.
#[derive(Debug)]
pub struct ReservedMemory {
    share: Arc<MemoryShare>,
    bytes: u64,
}

impl Default for TransferMemory {
    fn default() -> Self {
        Self { limit_bytes: LIMIT_DEFAULT, transfers: Arc::default() }
    }
}

impl TransferMemory {
    /// Parses a limit such as `512Mi`. An empty value means the default.
    ///
    /// # Errors
    /// It is not a size, or is out of range.
    pub fn parse(value: &OsStr) -> Result<Self, Fault> {
        if value.is_empty() {
            return Ok(Self::default());
        }
        let text = value.to_string_lossy();
        let mib = parse_mib(&text).filter(|mib| (LIMIT_MIB_MIN..=LIMIT_MIB_MAX).contains(mib));
        let Some(mib) = mib else {
            let message =
                format!("{TRANSFER_MEMORY_VARIABLE}: `{text}` is not a size from `4Mi` to `64Gi`");
            return Err(Fault::new(FaultCode::InvalidArgument, message));
        };
        Ok(Self { limit_bytes: mib << 20, ..Self::default() })
    }

    pub(crate) fn limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    #[must_use]
    pub fn begin_transfer(&self) -> ActiveTransfer {
        self.transfers.fetch_add(1, Ordering::Relaxed);
        ActiveTransfer(self.clone())
    }

    #[must_use]
    pub fn share(&self) -> Arc<MemoryShare> {
        Arc::new(MemoryShare {
            memory: self.clone(),
            usage: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            released: Notify::new(),
        })
    }
}

impl ActiveTransfer {
    /// The bytes that it may have in flight at present.
    #[must_use]
    pub fn share_bytes(&self) -> u64 {
        self.0.limit_bytes / self.0.transfers.load(Ordering::Relaxed).max(1)
    }
}

impl Drop for ActiveTransfer {
    fn drop(&mut self) {
        self.0.transfers.fetch_sub(1, Ordering::Relaxed);
    }
}

impl MemoryShare {
    /// Waits until the bytes fit into the share and into `window_bytes`, which is read again after
    /// each release.
    pub async fn reserve(
        self: &Arc<Self>,
        bytes: u64,
        window_bytes: impl Fn() -> u64,
    ) -> ReservedMemory {
        let _turn = self.turn.lock().await;
        while !self.try_add(bytes, window_bytes()) {
            self.released.notified().await;
        }
        ReservedMemory { share: self.clone(), bytes }
    }

    fn try_add(&self, bytes: u64, window_bytes: u64) -> bool {
        let mut usage = self.usage.lock();
        let active = usage.active.get_or_insert_with(|| self.memory.begin_transfer());
        let bytes_max = active.share_bytes().min(window_bytes);
        if usage.bytes > 0 && usage.bytes + bytes > bytes_max {
            return false;
        }
        usage.bytes += bytes;
        true
    }
}

impl Drop for ReservedMemory {
    fn drop(&mut self) {
        let mut usage = self.share.usage.lock();
        usage.bytes -= self.bytes;
        if usage.bytes == 0 {
            usage.active = None;
        }
        self.share.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const BLOCK: u64 = 4 << 20;

    fn memory(text: &str) -> Result<TransferMemory, Fault> {
        TransferMemory::parse(OsStr::new(text))
    }

    fn fill(share: &Arc<MemoryShare>) -> Vec<ReservedMemory> {
        std::iter::from_fn(|| share.reserve(BLOCK, || u64::MAX).now_or_never()).collect()
    }

    #[test]
    fn transfers_divide_the_limit_while_they_hold_memory() {
        let memory = memory("32Mi").unwrap();
        let first = memory.share();
        let second = memory.share();
        let mut held = fill(&first);
        assert_eq!(held.len(), 8);
        let other = fill(&second);
        assert_eq!(other.len(), 4);
        held.truncate(3);
        assert_eq!(fill(&first).len(), 1);
        drop(other);
        assert_eq!(fill(&first).len(), 5);
    }

    #[test]
    fn stalled_transfer_leaves_one_block_for_each_other() {
        let memory = memory("4Mi").unwrap();
        let _stalled = fill(&memory.share());
        assert_eq!(fill(&memory.share()).len(), 1);
    }

    #[test]
    fn limit_must_be_a_size_in_range() {
        assert_eq!(memory("").unwrap().limit_bytes(), LIMIT_DEFAULT);
        assert_eq!(memory("64Gi").unwrap().limit_bytes(), 64 << 30);
        for text in ["3Mi", "65Gi", "512", "-1Gi", "much"] {
            assert!(memory(text).unwrap_err().message.contains(text));
        }
    }
}
