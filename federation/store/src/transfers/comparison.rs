//! Asks the stores of a peer how much they have of a folder: to choose the receiver of a transfer,
//! and for the leader's estimates.

use fabric_files::protocol::{FolderCompared, FolderComparison, HeldFolders, call};
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use specs::codec::{Blob, Message};
use specs::id::SiteId;
use specs::job::files::{Folder, FolderId};
use specs::unit::{Instant, Millis};
use specs::wire::cached_copies::FolderGap;
use specs::wire::method::Method;
use specs::wire::parts::StoreAddress;
use tokio::sync::Notify;

use crate::store::Store;

/// A smaller folder is sent without a comparison, which would take as long.
const COMPARED_BYTES_MIN: u64 = 1 << 20;
/// A store is preferred if it has at least one of this many parts of a folder.
const OVERLAP_DIVISOR: u64 = 10;
const HOLD_TIMEOUT: Millis = Millis(4_000);
/// The time after which a gap is measured again.
const MEASURED_FOR: Millis = Millis(300_000);
const MEASUREMENTS_IN_FLIGHT: usize = 8;

/// The gaps that the leader has ordered this store to measure.
#[derive(Default)]
pub(crate) struct Gaps {
    ordered: Mutex<Vec<OrderedGap>>,
    changed: Notify,
}

struct OrderedGap {
    gap: FolderGap,
    measured_at: Option<Instant>,
}

struct ComparedStore {
    address: StoreAddress,
    missing_bytes: u64,
}

impl Gaps {
    pub(crate) fn follow(&self, orders: &[FolderGap]) {
        let mut ordered = self.ordered.lock();
        ordered.retain(|known| orders.iter().any(|order| known.is_for(order)));
        for order in orders {
            if !ordered.iter().any(|known| known.is_for(order)) {
                ordered.push(OrderedGap { gap: order.clone(), measured_at: None });
            }
        }
        self.changed.notify_one();
    }

    pub(crate) fn measured(&self) -> Vec<FolderGap> {
        let ordered = self.ordered.lock();
        ordered.iter().filter(|it| it.measured_at.is_some()).map(|it| it.gap.clone()).collect()
    }

    /// Never returns.
    pub(crate) async fn run(&self, store: &Store) {
        loop {
            self.changed.notified().await;
            join_all(self.due(store.now()).into_iter().map(|gap| self.measure(store, gap))).await;
        }
    }

    fn due(&self, now: Instant) -> Vec<FolderGap> {
        let ordered = self.ordered.lock();
        let due = ordered
            .iter()
            .filter(|it| it.measured_at.is_none_or(|at| now.since(at) >= MEASURED_FOR));
        due.take(MEASUREMENTS_IN_FLIGHT).map(|it| it.gap.clone()).collect()
    }

    async fn measure(&self, store: &Store, gap: FolderGap) {
        let closest = closest_store(store, &gap.peer, &gap.folder).await;
        if let Some(known) = self.ordered.lock().iter_mut().find(|known| known.is_for(&gap)) {
            known.gap.missing_bytes = closest.map_or(gap.missing_bytes, |it| it.missing_bytes);
            known.measured_at = Some(store.now());
        }
        store.report_due.notify_one();
    }
}

impl OrderedGap {
    fn is_for(&self, other: &FolderGap) -> bool {
        self.gap.folder == other.folder && self.gap.peer == other.peer
    }
}

/// The store that has the upload or much of it, if the peer has several. The usual order of
/// receivers changes whenever a store joins, leaves or is full.
pub(super) async fn best_receiver(
    store: &Store,
    peer: &SiteId,
    folder: &Folder,
) -> Option<StoreAddress> {
    let receivers = writable_stores(store, peer);
    if receivers.len() < 2 || folder.id.job.is_some() || folder.bytes < COMPARED_BYTES_MIN {
        return None;
    }
    let request = &HeldFolders { folders: vec![folder.id.clone()] };
    let mut answers = FuturesUnordered::new();
    for receiver in receivers {
        answers.push(async move {
            let held = hold_in(store, peer, &receiver, request).await?;
            (!held.folders.is_empty()).then_some(receiver)
        });
    }
    while let Some(holder) = answers.next().await {
        if holder.is_some() {
            return holder;
        }
    }
    let closest = closest_store(store, peer, &folder.id).await?;
    let present_bytes = folder.bytes.saturating_sub(closest.missing_bytes);
    (present_bytes >= folder.bytes / OVERLAP_DIVISOR).then_some(closest.address)
}

/// Asks a store of a peer to keep the folders. It answers with those that it has.
pub(super) async fn hold_in(
    store: &Store,
    peer: &SiteId,
    receiver: &StoreAddress,
    request: &HeldFolders,
) -> Option<HeldFolders> {
    let asking = async {
        let connection = store.link.connect(peer, receiver).await.ok()?;
        if request.folders.is_empty() || receiver.is_read_only {
            return None;
        }
        call(&connection, Method::FolderHold, request).await.ok()
    };
    store.env.timeout(HOLD_TIMEOUT, asking).await.ok()?
}

/// None if no store answers. Those of earlier releases do not.
async fn closest_store(store: &Store, peer: &SiteId, id: &FolderId) -> Option<ComparedStore> {
    let held = store.catalog().get(id).cloned()?;
    let request = &FolderComparison { manifest: Blob(held.manifest.encode()), folder: held.folder };
    let asking = writable_stores(store, peer).into_iter().map(|address| async move {
        let connection = store.link.connect(peer, &address).await.ok()?;
        let FolderCompared { missing_bytes } =
            call(&connection, Method::FolderCompare, request).await.ok()?;
        Some(ComparedStore { address, missing_bytes })
    });
    join_all(asking).await.into_iter().flatten().min_by_key(|compared| compared.missing_bytes)
}

fn writable_stores(store: &Store, peer: &SiteId) -> Vec<StoreAddress> {
    let mut stores = store.link.stores_of(peer).unwrap_or_default();
    stores.retain(|it| !it.is_read_only);
    stores
}
