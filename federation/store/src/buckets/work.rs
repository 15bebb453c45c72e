//! The state of one try of an import or an export.

use std::sync::Arc;

use fabric_quic::env::memory::{MemoryShare, ReservedMemory};
use parking_lot::Mutex;
use specs::fault::{Fault, FaultCode};
use specs::unit::{Instant, Millis};
use specs::wire::bucket::{BucketOrder, BucketOutcome, BucketProgress, BucketStatus};
use specs::wire::store::StoreCaller;

use super::known_blocks::KnownBlocks;
use crate::store::Store;

/// Most content that one try has in flight, unless a single part is larger.
const WINDOW_BYTES: u64 = 64 << 20;
/// An export stops this long after its last order, before the leader gives it to another store.
const ORDER_SPAN: Millis = Millis(20_000);

pub(super) struct BucketWork {
    pub(super) store: Arc<Store>,
    /// The store's own identity.
    pub(super) caller: StoreCaller,
    pub(super) known: Arc<Mutex<KnownBlocks>>,
    pub(super) order: BucketOrder,
    /// When the store asked for the last orders that had this try.
    pub(super) ordered_at: Mutex<Instant>,
    pub(super) memory: Arc<MemoryShare>,
    /// An account's tries with one URL run in turn, so a sweep downloads its input once.
    pub(super) turn: Arc<tokio::sync::Mutex<()>>,
    pub(super) progress: Mutex<BucketProgress>,
    pub(super) outcome: Mutex<Option<BucketOutcome>>,
}

impl BucketWork {
    pub(super) fn has_url_of(&self, other: &BucketOrder) -> bool {
        let own = &self.order;
        own.account == other.account && own.bucket == other.bucket && own.key == other.key
    }

    pub(super) async fn reserve_memory(&self, bytes: u64) -> ReservedMemory {
        self.memory.reserve(bytes, || WINDOW_BYTES).await
    }

    /// Returns when the last order is too old.
    pub(super) async fn expired(&self) -> Fault {
        loop {
            let left = self.ordered_at.lock().after(ORDER_SPAN).since(self.store.now());
            if left == Millis::ZERO {
                return Fault::new(FaultCode::Timeout, "the store has lost its controllers");
            }
            self.store.env.sleep(left).await;
        }
    }

    pub(super) fn advance(&self, bytes: u64, files: u64) {
        let mut progress = self.progress.lock();
        progress.done_bytes += bytes;
        progress.done_files += files;
    }

    pub(super) fn status(&self) -> BucketStatus {
        let outcome = self.outcome.lock().clone();
        BucketStatus { id: self.order.id, progress: *self.progress.lock(), outcome }
    }
}
