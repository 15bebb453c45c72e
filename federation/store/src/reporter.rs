//! Reports to the site's leader, and follows its orders.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use fabric_files::directory::run_blocking;
use fabric_files::protocol::is_refusal;
use futures::{StreamExt, TryStreamExt, stream};
use specs::fault::{Fault, FaultCode};
use specs::id::Revision;
use specs::job::files::FolderId;
use specs::unit::{Instant, Millis};
use specs::wire::cached_copies::UNANSWERED_KEPT;
use specs::wire::method::rpc;
use specs::wire::store::{
    InventoryPage, PAGE_FOLDERS_MAX, StoreOrders, StoreRecord, StoreReport, WriteRequest,
};

use crate::buckets::BucketTries;
use crate::disk::StoreSettings;
use crate::forwarder::Forwarder;
use crate::sessions::Sessions;
use crate::store::Store;
use crate::transfers::Transfers;

/// A transfer that the leader orders begins within this time.
const REPORT_INTERVAL: Millis = Millis(100);
/// A site without peers orders only copies to its other stores.
const REPORT_INTERVAL_WITHOUT_PEERS: Millis = Millis(500);
const PAGE_INTERVAL: Millis = Millis(1_000);
const EXPIRY_INTERVAL: Millis = Millis(60_000);
/// Most records in flight after a restore.
const RECORDS_IN_FLIGHT: usize = 32;

#[derive(Clone)]
pub(crate) struct Reporter {
    pub(crate) store: Arc<Store>,
    pub(crate) forwarder: Arc<Forwarder>,
    pub(crate) transfers: Arc<Transfers>,
    pub(crate) buckets: Arc<BucketTries>,
    pub(crate) sessions: Arc<Sessions>,
    /// See [`StoreReport::address`].
    pub(crate) address: String,
    pub(crate) shared_dir: String,
    pub(crate) boot_id: String,
}

/// What a reporter carries from one report to the next.
struct ReportCursor {
    settings: StoreSettings,
    /// The revision of the last orders.
    revision: Revision,
    /// The end of the last page of the inventory.
    page_after: Option<FolderId>,
    page_due_at: Instant,
    expiry_due_at: Instant,
}

impl Reporter {
    /// Calls `on_ready` after the first orders. Returns when the site does not accept this store.
    pub(crate) async fn run(&self, settings: StoreSettings, on_ready: impl FnOnce()) -> Fault {
        let env = &self.store.env;
        let mut on_ready = Some(on_ready);
        let mut cursor = ReportCursor {
            settings,
            revision: Revision(0),
            page_after: None,
            page_due_at: Instant::ZERO,
            expiry_due_at: Instant::ZERO,
        };
        let mut last_fault = None;
        loop {
            self.sessions.expire(self.store.now());
            match Box::pin(self.report(&mut cursor)).await {
                Ok(()) => {
                    last_fault = None;
                    if let Some(ready) = on_ready.take() {
                        ready();
                    }
                }
                Err(fault)
                    if [FaultCode::NotFound, FaultCode::TokenInvalid].contains(&fault.code) =>
                {
                    return fault;
                }
                Err(fault) => {
                    if last_fault.replace(fault.code) != Some(fault.code) {
                        tracing::warn!(
                            %fault,
                            "cannot report to the controllers; the site will consider this store \
                             down unless a retry succeeds"
                        );
                    }
                }
            }
            let is_idle = last_fault.is_none()
                && self.store.link.peers().is_empty()
                && self.transfers.is_empty();
            let interval = if is_idle { REPORT_INTERVAL_WITHOUT_PEERS } else { REPORT_INTERVAL };
            let _ = env.timeout(interval, self.store.report_due.notified()).await;
        }
    }

    async fn report(&self, cursor: &mut ReportCursor) -> Result<(), Fault> {
        let store = &self.store;
        // The inventory is in memory, so the site would go on counting these copies.
        if store.has_failed_disk.load(Ordering::Relaxed) && store.has_siblings() {
            return Err(Fault::new(FaultCode::Internal, "the store's disk has failed"));
        }
        let asked_at = store.now();
        let used_bytes = store.catalog().used_bytes();
        let report = StoreReport {
            address: self.address.clone(),
            max_bytes: store.limits.max_bytes,
            used_bytes,
            shared_dir: self.shared_dir.clone(),
            boot_id: self.boot_id.clone(),
            era: cursor.settings.era,
            page: self.next_page(cursor),
            gaps: self.transfers.gaps.measured(),
            transfers: self.transfers.statuses(),
            pending: self.forwarder.pending(),
            space: Some(store.space()),
            buckets: self.buckets.statuses(),
            serves_buckets: true,
            next_key: store.link.pool().endpoint().next_key(),
        };
        let orders = self.send(report).await?;
        cursor.revision = orders.revision;
        store.link.follow(&orders);
        self.transfers.gaps.follow(&orders.gaps);
        self.transfers.follow(&orders.transfers);
        self.buckets.follow(&orders.buckets, asked_at);
        if orders.era != cursor.settings.era {
            self.record_all().await?;
        }
        let settings = StoreSettings {
            era: orders.era,
            controllers: orders.controllers.clone(),
            ..cursor.settings.clone()
        };
        if settings != cursor.settings && !settings.controllers.is_empty() {
            let store = store.clone();
            cursor.settings =
                run_blocking(move || store.directory.save_settings(&settings).map(|()| settings))
                    .await?;
        }
        self.clean_up(cursor, orders, asked_at);
        Ok(())
    }

    /// A leader of an earlier release refuses a list of addresses, and gets only the first.
    async fn send(&self, mut report: StoreReport) -> Result<StoreOrders, Fault> {
        let link = &self.store.link;
        let answer = link.call_leader(rpc::StoreReport, &report).await;
        let is_refused =
            answer.as_ref().is_err_and(|fault| fault.code == FaultCode::InvalidArgument);
        let Some(end) = report.address.find(',').filter(|_| is_refused) else { return answer };
        report.address.truncate(end);
        link.call_leader(rpc::StoreReport, &report).await
    }

    fn next_page(&self, cursor: &mut ReportCursor) -> Option<InventoryPage> {
        let now = self.store.now();
        if now < cursor.page_due_at || cursor.revision == Revision(0) {
            return None;
        }
        cursor.page_due_at = now.after(PAGE_INTERVAL);
        let after = cursor.page_after.take();
        let folders = self.store.catalog().page(&self.store.site, after.as_ref());
        let is_last = folders.len() < PAGE_FOLDERS_MAX;
        cursor.page_after = folders.last().filter(|_| !is_last).cloned();
        Some(InventoryPage { after, is_last, folders, as_of: cursor.revision })
    }

    /// Deletes in the background: large folders take long.
    fn clean_up(&self, cursor: &mut ReportCursor, orders: StoreOrders, asked_at: Instant) {
        let store = self.store.clone();
        let is_expiry_due = asked_at >= cursor.expiry_due_at;
        if is_expiry_due {
            cursor.expiry_due_at = asked_at.after(EXPIRY_INTERVAL);
        } else if orders.delete.is_empty() && !store.catalog().has_trash() {
            return;
        }
        let deleting = run_blocking(move || {
            if is_expiry_due {
                let homes: BTreeSet<_> = orders.peers.into_iter().map(|peer| peer.site).collect();
                store.catalog().expire(&store.site, &homes, UNANSWERED_KEPT, asked_at);
            }
            Ok(store.delete(&orders.delete, asked_at))
        });
        self.store.env.spawn(async move { drop(deleting.await) });
    }

    /// Tells a restored site about all its folders here. It takes those that its jobs need.
    async fn record_all(&self) -> Result<(), Fault> {
        let mut after = None;
        loop {
            let ids = self.store.catalog().page(&self.store.site, after.as_ref());
            let Some(last) = ids.last().cloned() else { return Ok(()) };
            tracing::info!(folders = ids.len(), "recording folders for a restored site");
            let records = stream::iter(ids).map(|id| self.record(id));
            records.buffer_unordered(RECORDS_IN_FLIGHT).try_collect::<()>().await?;
            after = Some(last);
        }
    }

    async fn record(&self, id: FolderId) -> Result<(), Fault> {
        let Some(held) = self.store.catalog().get(&id).cloned() else { return Ok(()) };
        let mut writes: Vec<_> = held.parts.into_iter().map(WriteRequest::of_part).collect();
        if writes.is_empty() {
            writes.push(WriteRequest {
                folder: Some(held.folder),
                part: None,
                placement: None,
                import: None,
            });
        }
        for write in writes {
            let record = StoreRecord { caller: None, write };
            match self.store.link.call_leader(rpc::StoreRecord, &record).await {
                Err(fault) if !is_refusal(&fault) => return Err(fault),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(())
    }
}
