//! The files that travel with a job: fetches them before an attempt starts, and sends its
//! checkpoints and results to a store. `specs/decisions/files.md` describes the protocol.
//!
//! ```text
//!   store ─download─▶ staging/<lease> ─▶ work folder ─collector─▶ outbox/<lease> ─sender─▶ store
//! ```
//!
//! # Invariants
//! * A job's files are read and written with the rights of its user. Those of a container are read
//!   with the rights of root in that container.
//! * An attempt is reported as pending from the report of its end until a store has all its parts.

mod cache;
mod cached_inputs;
mod checkpoint;
mod collector;
mod context;
mod copy;
pub mod download;
pub(crate) mod folder_sync;
mod hidden_paths;
mod history;
mod mappings;
mod notebook_folder;
mod outbox;
mod outputs;
mod own_shard;
mod prefetch;
mod restored;
mod retention;
mod saved_folders;
mod sender;
mod watcher;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use fabric_daemon::beside;
use fabric_files::fetch::Stores;
use fabric_files::fetch::read_order::ReadOrder;
use fabric_quic::endpoint::Endpoint;
use fabric_quic::pool::Pool;
use gpu_agent_core::KnownAttempt;
use gpu_agent_machine::data_dir::config::Config;
use specs::id::LeaseId;
use specs::unit::{Instant, Millis};
use specs::wire::agent::{Launch, NodeOrders};
use specs::wire::parts::{PENDING_MAX, PendingFiles, SendingAttempt, StoreAddress};
use specs::wire::prefetch::{CacheReport, LargeInput};
use tokio::sync::{Notify, Semaphore, watch};

use crate::cache::input_cache::{InputCache, InputCacheSetup};
use crate::files::Attempts;
use crate::system::directory_tree;
use cache::FileCache;
use collector::{Collector, CollectorOrders};
use context::FileContext;
use download::Download;
use outbox::{Outbox, OutboxRecord};
use outputs::sender::CarriedSender;
use prefetch::Prefetcher;
use sender::Sender;

/// How long a download is repeated while no store answers.
const DOWNLOAD_PATIENCE: Millis = Millis(120_000);
/// Most results and snapshots that are sent at a time. Checkpoints do not wait for them.
const RESULTS_IN_FLIGHT: usize = 4;
/// How long a leaving agent continues to send after its last attempt has ended.
pub const LEAVE_SPAN: Millis = Millis(60_000);

pub struct JobFiles {
    context: FileContext,
    addresses: watch::Sender<Vec<StoreAddress>>,
    attempts: BTreeMap<LeaseId, TrackedAttempt>,
    last_end: Instant,
    prefetcher: Prefetcher,
}

specs::collections!(JobFiles: attempts, prefetcher);

struct TrackedAttempt {
    outbox: Arc<Outbox>,
    orders: watch::Sender<CollectorOrders>,
}

impl JobFiles {
    /// Continues with the outboxes of earlier processes. `running` are the adopted attempts.
    pub fn load(
        endpoint: &Endpoint,
        config: &Config,
        attempts: &Attempts,
        running: &BTreeSet<LeaseId>,
        wake: &Arc<Notify>,
        inputs: InputCacheSetup,
    ) -> io::Result<Self> {
        let (addresses, receiver) = watch::channel(Vec::new());
        let stores = Stores {
            pool: Pool::new(endpoint.clone()),
            site: config.site.clone(),
            addresses: receiver,
            patience: DOWNLOAD_PATIENCE,
            reads_in_place: true,
            read_order: Arc::new(ReadOrder::random()),
            activity: Arc::default(),
        };
        let inputs = InputCache::start(inputs, attempts, &stores, wake);
        let context = FileContext {
            env: endpoint.env().clone(),
            node: config.node.clone(),
            attempts: attempts.clone(),
            stores,
            overflow: inputs.start_overflow(attempts),
            inputs,
            cache: FileCache::start(endpoint.env(), attempts),
            result_permits: Arc::new(Semaphore::new(RESULTS_IN_FLIGHT)),
            wake: wake.clone(),
        };
        let last_end = context.env.clock.now();
        let prefetcher = Prefetcher::new(context.env.clone(), context.inputs.clone(), wake.clone());
        let mut files =
            Self { context, addresses, attempts: BTreeMap::new(), last_end, prefetcher };
        directory_tree::remove(&attempts.staging_directory())?;
        for outbox in Outbox::load_all(attempts)? {
            let lease = outbox.lease();
            files.track(outbox, running.contains(&lease));
            if !running.contains(&lease) {
                files.handle_end(lease);
            }
        }
        Ok(files)
    }

    pub fn input_cache(&self) -> Arc<InputCache> {
        self.context.inputs.clone()
    }

    /// Call this before [`JobFiles::load`] if another machine has written the files, and has not failed.
    pub fn trust_unsynced(attempts: &Attempts) -> io::Result<()> {
        Outbox::trust_all(attempts)
    }

    /// Call this after the runner has handled the orders. `ended` are the attempts that it has ended.
    pub fn handle_orders(
        &mut self,
        orders: &FileOrdersOfNode,
        ended: impl Iterator<Item = LeaseId>,
    ) {
        let ended: BTreeSet<LeaseId> = ended.collect();
        // An attempt is tracked while it is known, so that its parts are sent only once.
        self.attempts.retain(|lease, it| ended.contains(lease) || !it.outbox.is_finished());
        let Some(stores) = &orders.stores else { return self.prefetcher.handle_orders(&[]) };
        // Receivers are woken when a store comes or goes, and not when its free space changes.
        self.addresses.send_if_modified(|known| {
            let before = std::mem::replace(known, stores.clone());
            before.iter().map(|it| it.key).ne(stores.iter().map(|it| it.key))
        });
        self.prefetcher.handle_orders(&orders.prefetch);
        for (lease, order) in &orders.attempts {
            // The other nodes of its gang may have started, and their home waits for all.
            if ended.contains(lease) && !self.attempts.contains_key(lease) {
                let record = OutboxRecord::new(&order.known, None);
                self.track(Outbox::new(&self.context.attempts, *lease, record), false);
                self.handle_end(*lease);
            }
            let Some(tracked) = self.attempts.get(lease) else { continue };
            tracked.orders.send_if_modified(|current| {
                let SendingAttempt { snapshot, checkpoint_at, .. } = order.sending;
                let is_newer =
                    snapshot > current.snapshot || checkpoint_at != current.checkpoint_at;
                current.snapshot = current.snapshot.max(snapshot);
                current.checkpoint_at = checkpoint_at;
                is_newer
            });
        }
    }

    /// Returns the work that precedes the attempt's processes; none for a job without files.
    pub fn handle_start(
        &mut self,
        lease: LeaseId,
        known: &KnownAttempt,
        launch: &mut Launch,
    ) -> Option<Download> {
        launch.spec.files.as_ref()?;
        let mut record = OutboxRecord::new(known, Some(launch));
        record.add_output_logs(launch, &self.context.node);
        let outbox = self.track(Outbox::new(&self.context.attempts, lease, record), false);
        // The supervisor does not need the list, which may be longer than its messages.
        let files = launch.files.clone();
        if let Some(files) = &mut launch.files {
            files.inputs = Vec::new();
            files.checkpoint = Vec::new();
            files.outputs.iter_mut().for_each(|outputs| outputs.parts = Vec::new());
        }
        let outboxes = self.attempts.values().map(|tracked| &tracked.outbox);
        let retaining = outboxes.filter(|it| retention::is_only_retaining(it)).cloned().collect();
        Some(Download::new(self.context.clone(), outbox, files, retaining))
    }

    /// Call this when no process of the attempt is left.
    pub fn handle_end(&mut self, lease: LeaseId) {
        let Some(tracked) = self.attempts.get(&lease) else { return };
        self.last_end = self.context.env.clock.now();
        tracked.orders.send_modify(|orders| orders.has_ended = true);
    }

    /// True until the attempt's last checkpoint is copied or discarded.
    pub fn may_discard(&self, lease: LeaseId) -> bool {
        self.attempts.get(&lease).is_some_and(|tracked| {
            let record = tracked.outbox.record();
            record.checkpoint.is_some() && !record.is_closed
        })
    }

    /// The attempts whose files no store has yet.
    pub fn pending(&self) -> Vec<PendingFiles> {
        self.attempts.values().filter_map(TrackedAttempt::pending).take(PENDING_MAX).collect()
    }

    /// Deletes the files of all jobs, which can take minutes. Call it only when nothing runs or is
    /// pending, and the whole directory is removed next.
    pub async fn remove_all(&self) {
        let attempts = self.context.attempts.clone();
        let removed = beside::run("outbox", move || {
            let records = attempts.records().unwrap_or_default();
            let work = records.iter().map(|record| attempts.work(record.lease));
            for path in work.chain([attempts.outbox_directory(), attempts.cache_directory()]) {
                // The removal of the whole directory reports what is left.
                let _ = directory_tree::remove(&path);
            }
        });
        let _ = removed.await;
    }

    /// The large entries of the input cache; none if it is off.
    pub fn cache_report(&mut self) -> Option<CacheReport> {
        self.prefetcher.report()
    }

    /// True if the node may have to send files again.
    pub fn retains_files(&self) -> bool {
        self.attempts.values().any(|tracked| !tracked.outbox.record().retained.is_empty())
    }

    /// True if a leaving agent should wait, because files are being sent or synced.
    pub fn is_sending(&self, now: Instant) -> bool {
        now.since(self.last_end) < LEAVE_SPAN
            && self.attempts.values().any(|tracked| {
                tracked
                    .pending()
                    .is_some_and(|it| it.obstacle.is_empty() || !tracked.outbox.is_synced())
            })
    }

    fn track(&mut self, outbox: Outbox, is_adopted: bool) -> Arc<Outbox> {
        let outbox = Arc::new(outbox);
        let (orders, receiver) = watch::channel(CollectorOrders::default());
        let context = self.context.clone();
        let outputs = CarriedSender::new(context.clone(), outbox.clone(), receiver.clone());
        let collector = Collector::new(context.clone(), outbox.clone(), receiver);
        let sender = Sender::new(context.clone(), outbox.clone());
        let shared = outbox.clone();
        self.context.env.spawn(async move {
            tokio::select! {
                _ = futures::future::join(Box::pin(collector.run(is_adopted)), Box::pin(sender.run(&outputs))) => {}
                () = Box::pin(outputs.run()) => {}
                () = Box::pin(shared.sync_when_due(&context.env)) => {}
            }
            context.cache.add(&shared).await;
            shared.finish().await;
            context.wake.notify_one();
        });
        self.attempts.insert(outbox.lease(), TrackedAttempt { outbox: outbox.clone(), orders });
        outbox
    }
}

/// True if a notebook's last save may need the work folder. Its outbox deletes the folder later.
pub(crate) fn is_saving_notebook(attempts: &Attempts, lease: LeaseId) -> bool {
    OutboxRecord::read(&attempts.outbox(lease)).is_some_and(|record| record.is_notebook)
}

impl TrackedAttempt {
    fn pending(&self) -> Option<PendingFiles> {
        self.outbox.pending(self.orders.borrow().has_ended)
    }
}

/// What [`JobFiles`] needs of a node's orders.
#[derive(Default)]
pub struct FileOrdersOfNode {
    /// None if the orders say nothing about files.
    stores: Option<Vec<StoreAddress>>,
    attempts: BTreeMap<LeaseId, SendOrder>,
    prefetch: Vec<LargeInput>,
}

struct SendOrder {
    known: KnownAttempt,
    sending: SendingAttempt,
}

impl FileOrdersOfNode {
    pub fn of(orders: &NodeOrders) -> Self {
        let Some(files) = &orders.files else { return Self::default() };
        let mut attempts = BTreeMap::new();
        for sending in &files.attempts {
            let Some(order) = orders.leases.iter().find(|it| it.lease == sending.lease) else {
                continue;
            };
            let known =
                KnownAttempt { home: order.home.clone(), job: order.job, epoch: order.epoch };
            attempts.insert(order.lease, SendOrder { known, sending: sending.clone() });
        }
        Self { stores: Some(files.stores.clone()), attempts, prefetch: files.prefetch.clone() }
    }
}
