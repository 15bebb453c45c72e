//! As a host: sends the parts of guests to the stores of their homes. The parts of one node and
//! attempt are sent in order.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fabric_files::backlog::superseded;
use fabric_files::copies::{RESENDS_MAX, await_second_copy, check_copies};
use fabric_files::directory::run_blocking;
use fabric_files::protocol::is_refusal;
use fabric_files::send::Progress;
use fabric_quic::backoff::Backoff;
use parking_lot::Mutex;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::{Epoch, JobId, NodeId, SiteId};
use specs::unit::Millis;
use specs::wire::parts::{PENDING_MAX, Part, PartKind, PendingFiles, short_note};
use specs::wire::store::{CopyState, WriteRequest};
use tokio::sync::Semaphore;

use crate::disk::OUTBOX;
use crate::store::Store;
use crate::transfers::send_to_site;

const RETRY: Backoff = Backoff { base: Millis(100), cap: Millis(3_000) };
/// Most results in flight to one home, and most other parts.
const CONCURRENT_MAX: usize = 32;

pub(crate) struct Forwarder {
    store: Arc<Store>,
    state: Mutex<Outbox>,
}

specs::collections!(Forwarder: state.lock());

#[derive(Default)]
struct Outbox {
    last_number: u64,
    queues: BTreeMap<Sender, Queue>,
    permits: BTreeMap<SiteId, Arc<Permits>>,
}

specs::collections!(Outbox: queues, permits);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Sender {
    home: SiteId,
    job: JobId,
    epoch: Epoch,
    node: NodeId,
}

impl Sender {
    fn of(part: &Part) -> Self {
        Self { home: part.home.clone(), job: part.job, epoch: part.epoch, node: part.node.clone() }
    }
}

/// A restart waits for checkpoints and ends, so these never wait for results.
struct Permits {
    results: Semaphore,
    others: Semaphore,
}

impl Default for Permits {
    fn default() -> Self {
        Self { results: Semaphore::new(CONCURRENT_MAX), others: Semaphore::new(CONCURRENT_MAX) }
    }
}

/// A task sends the first part for as long as the queue exists.
#[derive(Default)]
struct Queue {
    parts: Vec<QueuedPart>,
    obstacle: Option<Fault>,
}

#[derive(Clone)]
struct QueuedPart {
    number: u64,
    part: Part,
}

impl Forwarder {
    /// Continues with the parts that an earlier process has left. Blocks on the disk.
    pub(crate) fn load(store: Arc<Store>) -> Result<Arc<Self>, Fault> {
        let names = store.directory.list(Path::new(OUTBOX))?;
        let mut numbers: Vec<u64> = names.iter().filter_map(|name| name.parse().ok()).collect();
        numbers.sort_unstable();
        let state = Outbox {
            last_number: numbers.last().copied().unwrap_or_default(),
            ..Outbox::default()
        };
        let forwarder = Arc::new(Self { store, state: Mutex::new(state) });
        for number in numbers {
            match forwarder.store.directory.read_message(&path_of(number)) {
                Ok(part) => forwarder.enqueue(QueuedPart { number, part }),
                Err(fault) => tracing::error!(
                    %fault,
                    "cannot read a queued result or checkpoint of a guest; it will not be sent to \
                     the job's home"
                ),
            }
        }
        Ok(forwarder)
    }

    /// Returns when the part is durable. The caller has stored and pinned its folder.
    pub(crate) async fn add(self: &Arc<Self>, part: Part) -> Result<(), Fault> {
        let number = {
            let mut state = self.state.lock();
            state.last_number += 1;
            state.last_number
        };
        let store = self.store.clone();
        let bytes = part.encode();
        run_blocking(move || store.directory.write_durably(&path_of(number), &bytes)).await?;
        self.enqueue(QueuedPart { number, part });
        self.store.report_due.notify_one();
        Ok(())
    }

    fn enqueue(self: &Arc<Self>, queued: QueuedPart) {
        if let Some(folder) = &queued.part.folder {
            self.store.catalog().pin(&folder.id);
        }
        let sender = Sender::of(&queued.part);
        let mut state = self.state.lock();
        let queue = state.queues.entry(sender.clone()).or_default();
        queue.parts.push(queued);
        if queue.parts.len() == 1 {
            self.store.env.spawn(self.clone().run_queue(sender));
        }
        let waiting: Vec<&Part> = queue.parts[1..].iter().map(|queued| &queued.part).collect();
        if let Some(position) = superseded(&waiting) {
            self.discard(&queue.parts.remove(position + 1), false);
        }
    }

    async fn run_queue(self: Arc<Self>, sender: Sender) {
        let permits = self.state.lock().permits.entry(sender.home.clone()).or_default().clone();
        let mut failures = 0;
        let mut losses = 0;
        while let Some(queued) = self.first(&sender) {
            let is_result = queued.part.kind == PartKind::Result;
            let of_kind = if is_result { &permits.results } else { &permits.others };
            let permit = of_kind.acquire().await;
            let mut sent = self.send(&queued.part).await;
            let mut is_stored = sent.is_ok();
            let lack = sent.as_ref().err().filter(|fault| fault.code == FaultCode::DiskFull);
            if let Some(notice) = lack.and_then(|fault| queued.part.without_space(&fault.message)) {
                sent = self.send(&notice).await;
                is_stored = false;
            }
            drop(permit);
            if is_stored && losses < RESENDS_MAX && self.awaits_copy(&queued.part) {
                sent =
                    await_second_copy(&self.store.env, || self.check_awaited(&queued.part)).await;
                losses += u32::from(sent.is_err());
            }
            match sent {
                Err(fault) if !is_refusal(&fault) => {
                    self.note_obstacle(&sender, fault);
                    self.store.env.sleep(RETRY.delay(failures, self.store.env.random_u64())).await;
                    failures = failures.saturating_add(1);
                }
                sent => {
                    failures = 0;
                    losses = 0;
                    if let Err(fault) = &sent {
                        tracing::info!(job = %sender.job, kind = %queued.part.kind, %fault, "its home refuses a part");
                    }
                    self.discard(&queued, sent.is_ok() && is_restored(&queued.part));
                    if self.finish_first(&sender) {
                        break;
                    }
                }
            }
        }
        drop(permits);
        self.state.lock().permits.retain(|_, permits| Arc::strong_count(permits) > 1);
    }

    async fn send(&self, part: &Part) -> Result<(), Fault> {
        let link = &self.store.link;
        let has_orders = link.stores_of(&self.store.site).is_some();
        if has_orders && link.stores_of(&part.home).is_none() {
            return Err(Fault::new(FaultCode::Forbidden, "the peering has ended"));
        }
        if part.folder.as_ref().is_some_and(|folder| self.store.catalog().get(&folder.id).is_none())
        {
            return Err(Fault::new(FaultCode::Conflict, "this store has lost its folder"));
        }
        send_to_site(
            &self.store,
            &part.home,
            &WriteRequest::of_part(part.clone()),
            &Progress::default(),
        )
        .await
    }

    /// True if the part stays first in its queue until its home has two copies. A restart waits for
    /// the end, so the end waits for no copy.
    fn awaits_copy(&self, part: &Part) -> bool {
        let is_awaited = part.kind == PartKind::Result
            || (part.kind == PartKind::Checkpoint
                && !self.has_queued(part, |it| it.kind == PartKind::End));
        is_awaited && self.store.link.stores_of(&part.home).is_some_and(|stores| stores.len() > 1)
    }

    async fn check_awaited(&self, part: &Part) -> Result<CopyState, Fault> {
        let state = self.check_at_home(part).await;
        if self.awaits_copy(part) || state == Ok(CopyState::Missing) {
            state
        } else {
            Ok(CopyState::Single)
        }
    }

    /// Answers the node that has sent the part.
    pub(crate) async fn check(&self, part: &Part) -> Result<CopyState, Fault> {
        if self.has_queued(part, |it| it.kind == part.kind && it.folder == part.folder) {
            return Ok(CopyState::Single);
        }
        self.check_at_home(part).await
    }

    async fn check_at_home(&self, part: &Part) -> Result<CopyState, Fault> {
        let Store { env, link, .. } = &*self.store;
        let home = &part.home;
        let write = WriteRequest::of_part(part.clone());
        let stores = link.stores_of(home).unwrap_or_default();
        check_copies(env, &write, home, stores, |it| async move { link.connect(home, &it).await })
            .await
    }

    /// True if the queue of the part's sender has a part that matches.
    fn has_queued(&self, part: &Part, matches: impl Fn(&Part) -> bool) -> bool {
        let state = self.state.lock();
        let queue = state.queues.get(&Sender::of(part));
        queue.is_some_and(|queue| queue.parts.iter().any(|queued| matches(&queued.part)))
    }

    fn first(&self, sender: &Sender) -> Option<QueuedPart> {
        self.state.lock().queues.get(sender)?.parts.first().cloned()
    }

    /// Returns true if the queue is empty, and so is removed.
    fn finish_first(&self, sender: &Sender) -> bool {
        let mut state = self.state.lock();
        let Some(queue) = state.queues.get_mut(sender) else { return true };
        queue.parts.remove(0);
        queue.obstacle = None;
        queue.parts.is_empty() && state.queues.remove(sender).is_some()
    }

    /// A part that cannot be sent gives way to a newer one that replaces it.
    fn note_obstacle(&self, sender: &Sender, fault: Fault) {
        let mut state = self.state.lock();
        let Some(queue) = state.queues.get_mut(sender) else { return };
        let is_stuck = fault.code == FaultCode::DiskFull;
        queue.obstacle = Some(fault);
        // A checkpoint that was sent again may be behind the end that waits for it.
        queue
            .parts
            .sort_by_key(|queued| matches!(queued.part.kind, PartKind::End | PartKind::Result));
        let all: Vec<&Part> = queue.parts.iter().map(|queued| &queued.part).collect();
        if let Some(position) = superseded(&all).filter(|_| is_stuck) {
            self.discard(&queue.parts.remove(position), false);
        }
    }

    fn discard(&self, queued: &QueuedPart, keeps_folder: bool) {
        // If this is lost, the part is sent once more.
        let _ = std::fs::remove_file(self.store.directory.path().join(path_of(queued.number)));
        let Some(folder) = &queued.part.folder else { return };
        let mut catalog = self.store.catalog();
        catalog.unpin(&folder.id);
        if !keeps_folder {
            catalog.delete(&folder.id, self.store.now().after(Millis(1)));
        }
    }

    /// The attempts with files here. An end alone does not count: its home would wait for it for
    /// ever if the checkpoint that it names is lost.
    pub(crate) fn pending(&self) -> Vec<PendingFiles> {
        let state = self.state.lock();
        let mut all = Vec::new();
        for (sender, queue) in state.queues.iter().take(PENDING_MAX) {
            let parts = queue.parts.iter().map(|queued| &queued.part);
            if parts.clone().all(|part| part.kind == PartKind::End) {
                continue;
            }
            all.push(PendingFiles {
                home: sender.home.clone(),
                job: sender.job,
                epoch: sender.epoch,
                lacks_checkpoint: parts.clone().all(|part| part.kind != PartKind::Checkpoint),
                bytes: parts.filter_map(|part| part.folder.as_ref()).map(|it| it.bytes).sum(),
                obstacle: queue
                    .obstacle
                    .as_ref()
                    .map(|it| short_note(&it.message))
                    .unwrap_or_default(),
                waits_for_space: queue
                    .obstacle
                    .as_ref()
                    .is_some_and(|it| it.code == FaultCode::DiskFull),
            });
        }
        all
    }
}

/// True if the job's next attempt may start from the part here. Its next part also shares blocks.
fn is_restored(part: &Part) -> bool {
    let is_result = part.kind == PartKind::Result && part.has_restored && !part.has_exited;
    is_result || matches!(part.kind, PartKind::Checkpoint | PartKind::Outputs)
}

fn path_of(number: u64) -> PathBuf {
    Path::new(OUTBOX).join(number.to_string())
}
