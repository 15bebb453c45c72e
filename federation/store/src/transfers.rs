//! Carries out the leader's transfer orders: copies of inputs to hosts, and copies to other stores of
//! this site.

mod comparison;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fabric_files::protocol::{HeldFolders, is_refusal};
use fabric_files::send::{Delivery, FolderSource, Progress};
use fabric_quic::backoff::Backoff;
use futures::future::join_all;
use parking_lot::Mutex;
use specs::fault::{Fault, FaultCode};
use specs::id::{SiteId, StoreId};
use specs::job::files::FolderId;
use specs::unit::{Instant, Millis};
use specs::wire::parts::{StoreAddress, short_note};
use specs::wire::store::{TransferOrder, TransferStatus, WriteRequest};
use tokio::sync::{Semaphore, oneshot};

use crate::store::Store;
use comparison::{Gaps, best_receiver, hold_in};

const RETRY: Backoff = Backoff { base: Millis(250), cap: Millis(3_000) };
/// Most folders in flight to one site. Few, so that the first jobs of the queue start first.
const CONCURRENT_MAX: usize = 8;
/// A host's confirmation that it has a folder counts for this long. It keeps the folder longer.
const CONFIRMED_FOR: Millis = Millis(10_000);
const RECORD_PAUSE: Millis = Millis(5);
const CHECK_INTERVAL: Millis = Millis(1_000);
/// The first blocks of a folder are small, and say nothing about the speed of the link.
const MEASURED_MIN: u64 = 4 << 20;

pub(crate) struct Transfers {
    store: Arc<Store>,
    sites: Mutex<BTreeMap<SiteId, SiteTransfers>>,
    pub(crate) gaps: Gaps,
}

specs::collections!(Transfers: sites.lock(); each sites.lock());

struct SiteTransfers {
    permits: Arc<Semaphore>,
    running: BTreeMap<FolderId, RunningTransfer>,
}

specs::collections!(SiteTransfers: running);

struct RunningTransfer {
    transfer: Arc<Transfer>,
    /// Dropping it ends the transfer's task.
    _cancel: oneshot::Sender<()>,
}

struct Transfer {
    order: TransferOrder,
    progress: Progress,
    state: Mutex<TransferState>,
}

#[derive(Default)]
struct TransferState {
    confirmed_at: Option<Instant>,
    /// When the current try began, and how much had been sent by then.
    begun_at: Instant,
    sent_before: u64,
    obstacle: Option<Fault>,
}

impl Transfers {
    pub(crate) fn new(store: Arc<Store>) -> Self {
        Self { store, sites: Mutex::default(), gaps: Gaps::default() }
    }

    /// Starts the new transfers, and ends those that are not ordered any more.
    pub(crate) fn follow(&self, orders: &[TransferOrder]) {
        let wanted: BTreeSet<_> =
            orders.iter().map(|order| (&order.to, &order.folder.id)).collect();
        let mut sites = self.sites.lock();
        for (site, transfers) in sites.iter_mut() {
            transfers.running.retain(|id, _| wanted.contains(&(site, id)));
        }
        sites.retain(|_, transfers| !transfers.running.is_empty());
        for order in orders {
            let site = sites.entry(order.to.clone()).or_insert_with(|| SiteTransfers {
                permits: Arc::new(Semaphore::new(CONCURRENT_MAX)),
                running: BTreeMap::new(),
            });
            let known = site.running.get(&order.folder.id);
            if known.is_none_or(|known| known.transfer.is_replaced_by(order)) {
                site.running
                    .insert(order.folder.id.clone(), self.start(order, site.permits.clone()));
            }
        }
    }

    fn start(&self, order: &TransferOrder, permits: Arc<Semaphore>) -> RunningTransfer {
        let progress = Progress::new(order.folder.bytes);
        let transfer =
            Arc::new(Transfer { order: order.clone(), progress, state: Mutex::default() });
        let (cancel, cancelled) = oneshot::channel();
        let work = transfer.clone().run(self.store.clone(), permits);
        self.store.env.spawn(async move {
            tokio::select! {
                () = Box::pin(work) => {}
                _ = cancelled => {}
            }
        });
        RunningTransfer { transfer, _cancel: cancel }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sites.lock().values().all(|site| site.running.is_empty())
    }

    pub(crate) fn statuses(&self) -> Vec<TransferStatus> {
        let now = self.store.now();
        let sites = self.sites.lock();
        sites
            .values()
            .flat_map(|site| site.running.values())
            .map(|it| it.transfer.status(now))
            .collect()
    }

    /// Names the ordered folders to the stores of each peer, which keeps them there. This also opens
    /// the connections that a peer behind a gateway needs to reach this store.
    pub(crate) async fn hold_loop(&self) {
        loop {
            join_all(self.store.link.peers().iter().map(|peer| self.hold_at(peer))).await;
            self.store.env.sleep(CHECK_INTERVAL).await;
        }
    }

    async fn hold_at(&self, peer: &SiteId) {
        let folders = self.sites.lock().get(peer).map(|it| it.running.keys().cloned().collect());
        let request = HeldFolders { folders: folders.unwrap_or_default() };
        let stores = self.store.link.stores_of(peer).unwrap_or_default();
        let asked_at = self.store.now();
        let answers =
            join_all(stores.iter().map(|store| hold_in(&self.store, peer, store, &request))).await;
        let sites = self.sites.lock();
        for id in answers.into_iter().flatten().flat_map(|held| held.folders) {
            if let Some(running) = sites.get(peer).and_then(|site| site.running.get(&id)) {
                running.transfer.confirm(asked_at);
            }
        }
    }
}

impl Transfer {
    async fn run(self: Arc<Self>, store: Arc<Store>, permits: Arc<Semaphore>) {
        let mut failures = 0;
        loop {
            if self.status(store.now()).is_done {
                store.env.sleep(CHECK_INTERVAL).await;
                continue;
            }
            let permit = permits.acquire().await;
            {
                let mut state = self.state.lock();
                state.begun_at = store.now();
                state.sent_before = self.progress.sent();
            }
            let sent = self.send(&store).await;
            drop(permit);
            if let Err(fault) = sent {
                tracing::debug!(%fault, to = %self.order.to, "a transfer has failed");
                self.state.lock().obstacle = Some(fault);
                store.env.sleep(RETRY.delay(failures, store.env.random_u64())).await;
                failures = failures.saturating_add(1);
                continue;
            }
            failures = 0;
            self.confirm(store.now());
            store.report_due.notify_one();
        }
    }

    /// A copy within the site takes the folder's parts along, so that both stores have them after a
    /// restore.
    async fn send(&self, store: &Arc<Store>) -> Result<(), Fault> {
        let TransferOrder { folder, to, placement, .. } = self.order.clone();
        let mut write = WriteRequest { folder: Some(folder), part: None, placement, import: None };
        while to == store.site && store.recording.lock().contains(&self.order.folder.id) {
            store.env.sleep(RECORD_PAUSE).await;
        }
        let mut parts = store.source(&self.order.folder.id)?.held.parts;
        parts.retain(|_| to == store.site);
        loop {
            write.part = parts.pop();
            match &self.order.store {
                Some(name) => self.send_to_sibling(store, name, &write).await?,
                None if to == store.site => {
                    send_to_site(store, &to, &write, &self.progress).await?
                }
                None => Box::pin(self.send_to_peer(store, &write)).await?,
            }
            if parts.is_empty() {
                return Ok(());
            }
        }
    }

    async fn send_to_sibling(
        &self,
        store: &Arc<Store>,
        name: &StoreId,
        write: &WriteRequest,
    ) -> Result<(), Fault> {
        let siblings = store.link.stores_of(&store.site).unwrap_or_default();
        let Some(sibling) = siblings.iter().find(|sibling| sibling.name == *name) else {
            return Err(Fault::new(FaultCode::Unreachable, format!("the store {name} is down")));
        };
        self.send_to(store, sibling, write).await
    }

    async fn send_to_peer(&self, store: &Arc<Store>, write: &WriteRequest) -> Result<(), Fault> {
        let TransferOrder { folder, to, .. } = &self.order;
        // A comparison sends the manifest to every store, so it is not repeated while all are full.
        if !self.status(store.now()).waits_for_space
            && let Some(receiver) = best_receiver(store, to, folder).await
        {
            let sent = self.send_to(store, &receiver, write).await;
            if sent.as_ref().err().is_none_or(is_refusal) {
                return sent;
            }
        }
        send_to_site(store, to, write, &self.progress).await
    }

    async fn send_to(
        &self,
        store: &Arc<Store>,
        receiver: &StoreAddress,
        write: &WriteRequest,
    ) -> Result<(), Fault> {
        let source = Arc::new(store.source(&self.order.folder.id)?);
        let connection = store.link.connect(&self.order.to, receiver).await?;
        Delivery { write, source: Some(source), progress: &self.progress }.send(&connection).await
    }

    fn confirm(&self, at: Instant) {
        let mut state = self.state.lock();
        state.confirmed_at = state.confirmed_at.max(Some(at));
        state.obstacle = None;
    }

    /// Another policy replaces it only if its last try has failed.
    fn is_replaced_by(&self, order: &TransferOrder) -> bool {
        self.order.store != order.store
            || (self.order != *order && self.state.lock().obstacle.is_some())
    }

    fn status(&self, now: Instant) -> TransferStatus {
        let state = self.state.lock();
        let is_done = state.confirmed_at.is_some_and(|at| now.since(at) < CONFIRMED_FOR);
        let sent = self.progress.sent() - state.sent_before;
        let rate = sent.saturating_mul(1_000).checked_div(now.since(state.begun_at).0);
        // If the current try makes progress, the last failure is over.
        let obstacle = state.obstacle.as_ref().filter(|_| sent == 0);
        TransferStatus {
            folder: self.order.folder.id.clone(),
            to: self.order.to.clone(),
            is_done,
            missing_bytes: if is_done { 0 } else { self.progress.missing() },
            bytes_per_second: rate.filter(|_| !is_done && sent >= MEASURED_MIN).unwrap_or_default(),
            obstacle: obstacle.map(|fault| short_note(&fault.message)).unwrap_or_default(),
            waits_for_space: obstacle.is_some_and(|fault| fault.code == FaultCode::DiskFull),
        }
    }
}

/// Sends a write to the first store of the site that takes it.
pub(crate) async fn send_to_site(
    store: &Arc<Store>,
    site: &SiteId,
    write: &WriteRequest,
    progress: &Progress,
) -> Result<(), Fault> {
    let source = write.folder.as_ref().map(|folder| store.source(&folder.id)).transpose()?;
    let source = source.map(|source| Arc::new(source) as Arc<dyn FolderSource>);
    let link = &store.link;
    let stores = link.stores_of(site).unwrap_or_default();
    Delivery { write, source, progress }
        .send_to_any(site, stores, |receiver| async move { link.connect(site, &receiver).await })
        .await
}
