//! Carries out the leader's orders to import from buckets and to export to them.
//!
//! ```text
//!   bucket ─list─▶ entries ─plan─▶ ranges ─get─▶ blocks ─▶ a recorded upload
//!   results ─join─▶ objects ─put─▶ bucket, and then the completion marker
//! ```
//!
//! # Invariants
//! * Requests go only to the order's server, and only with the order's keys.
//! * No object key is ever the name of a file of the store.

mod client;
mod export;
mod export_plan;
mod http;
mod import;
mod known_blocks;
mod listing;
mod reservation;
mod results;
mod tls;
mod work;

use std::collections::BTreeMap;
use std::sync::Arc;

use fabric_files::directory::run_blocking;
use fabric_files::protocol::is_refusal;
use fabric_quic::pki::Credentials;
use parking_lot::Mutex;
use specs::fault::Fault;
use specs::unit::Instant;
use specs::wire::bucket::{
    BucketFailure, BucketOrder, BucketOutcome, BucketStatus, BucketTryId, ImportedFiles,
};
use specs::wire::parts::short_note;
use specs::wire::store::StoreCaller;
use tokio::sync::oneshot;

use self::client::BucketClient;
use self::known_blocks::KnownBlocks;
use self::work::BucketWork;
use crate::store::Store;

pub(crate) struct BucketTries {
    store: Arc<Store>,
    caller: StoreCaller,
    known: Arc<Mutex<KnownBlocks>>,
    running: Mutex<BTreeMap<BucketTryId, RunningTry>>,
}

specs::collections!(BucketTries: known.lock(), running.lock());

struct RunningTry {
    work: Arc<BucketWork>,
    /// Dropping it ends the try's task.
    _cancel: oneshot::Sender<()>,
}

impl BucketTries {
    pub(crate) fn new(store: Arc<Store>, credentials: &Credentials) -> Self {
        let identity = credentials.identity().to_string();
        let caller = StoreCaller { identity, key: credentials.key_id(&store.env) };
        Self { store, caller, known: Arc::default(), running: Mutex::default() }
    }

    /// Starts the new tries, and ends those that are not ordered any more.
    pub(crate) fn follow(&self, orders: &[BucketOrder], asked_at: Instant) {
        let mut running = self.running.lock();
        running.retain(|id, _| orders.iter().any(|order| order.id == *id));
        for order in orders {
            if let Some(known) = running.get(&order.id) {
                *known.work.ordered_at.lock() = asked_at;
                continue;
            }
            let same_url = running.values().find(|other| other.work.has_url_of(order));
            let turn = same_url.map(|other| other.work.turn.clone()).unwrap_or_default();
            running.insert(order.id, self.start(order, asked_at, turn));
        }
    }

    pub(crate) fn statuses(&self) -> Vec<BucketStatus> {
        self.running.lock().values().map(|running| running.work.status()).collect()
    }

    fn start(
        &self,
        order: &BucketOrder,
        asked_at: Instant,
        turn: Arc<tokio::sync::Mutex<()>>,
    ) -> RunningTry {
        let work = Arc::new(BucketWork {
            store: self.store.clone(),
            caller: self.caller.clone(),
            known: self.known.clone(),
            order: order.clone(),
            memory: self.store.env.transfer_memory.share(),
            turn,
            ordered_at: Mutex::new(asked_at),
            progress: Mutex::default(),
            outcome: Mutex::default(),
        });
        let (cancel, cancelled) = oneshot::channel();
        let running = Box::pin(run(work.clone()));
        self.store.env.spawn(async move {
            tokio::select! {
                () = running => {}
                _ = cancelled => {}
            }
        });
        RunningTry { work, _cancel: cancel }
    }
}

async fn run(work: Arc<BucketWork>) {
    let outcome = match transfer(&work).await {
        Ok(files) => BucketOutcome::Done(files),
        Err(fault) => BucketOutcome::Failed(BucketFailure {
            message: short_note(&fault.message),
            is_permanent: is_refusal(&fault),
        }),
    };
    *work.outcome.lock() = Some(outcome);
    work.store.report_due.notify_one();
}

async fn transfer(work: &Arc<BucketWork>) -> Result<ImportedFiles, Fault> {
    let _turn = work.turn.lock().await;
    let order = work.order.clone();
    let client = run_blocking(move || BucketClient::new(&order)).await?;
    let Some(results) = &work.order.export else {
        return Box::pin(import::run(work, client)).await;
    };
    tokio::select! {
        biased;
        fault = work.expired() => Err(fault),
        done = Box::pin(export::run(work, client, results)) => done.map(|()| ImportedFiles::default()),
    }
}
