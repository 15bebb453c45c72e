//! The state of stores and of the agents' outboxes, and the calls between them. The content of a
//! folder is only its id and its size.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gpu_agent_core::KnownAttempt;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::{CallId, Epoch, JobId, LeaseId, NodeId, SiteId, StoreId};
use specs::job::JobSpec;
use specs::job::files::FolderId;
use specs::random::Rng;
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::Launch;
use specs::wire::method::Method;
use specs::wire::parts::{Part, PartKind, PendingFiles, StoreAddress};
use specs::wire::store::{FolderAccess, StoreOrders, WriteRequest};

use super::data::DataCall;
use super::network::{self, Frames, MachineId, Packet};
use super::{Event, NodeRef, World};
use crate::invariant::file_history::FileOracle;
use crate::machine::clock::Time;

/// Interval at which stores, agents and tenants start their next calls.
const TICK: Millis = Millis(200);
/// A call to a controller fails after this long, and a call to a store after three times as long.
const TIMEOUT: Millis = Millis(2_000);
/// Most shards that wait behind the part that is being sent.
const SHARDS_WAITING_MAX: usize = 3;

#[derive(Debug, Clone)]
pub(crate) enum FileEvent {
    Tick,
    Timeout(CallId),
    /// All bytes of a write have arrived.
    Received {
        session: Box<Session>,
        generation: u64,
    },
    Fault,
    Restart(usize),
    /// A store of this site loses its disk.
    DiskLoss(usize),
}

#[derive(Debug, Clone)]
pub(crate) struct Files {
    pub(crate) rng: Rng,
    /// The stores of all sites.
    pub(crate) stores: Vec<Store>,
    pub(crate) nodes: BTreeMap<NodeRef, NodeFiles>,
    /// Submissions that wait for their upload.
    pub(crate) uploads: BTreeMap<FolderId, PendingUpload>,
    pub(crate) oracle: FileOracle,
    calls: BTreeMap<CallId, Call>,
}

#[derive(Debug, Clone)]
pub(crate) struct Store {
    pub(crate) site: usize,
    pub(crate) name: StoreId,
    pub(crate) machine: MachineId,
    pub(crate) is_up: bool,
    /// Increases with each crash.
    pub(crate) generation: u64,
    /// On disk: its folders, and until when each is not deleted.
    pub(crate) folders: BTreeMap<FolderId, Time>,
    /// On disk: the parts for other homes.
    pub(crate) outbox: BTreeMap<Sender, Backlog>,
    /// The controller that it calls.
    pub(crate) target: usize,
    pub(crate) orders: Option<StoreOrders>,
    pub(crate) report_due_at: Time,
    /// When each peer last confirmed that it has an ordered folder.
    pub(crate) confirmed: BTreeMap<(SiteId, FolderId), Time>,
    /// The ordered folders for which a peer had no space at the last try.
    pub(crate) refused: BTreeSet<(SiteId, FolderId)>,
}

/// One node of an attempt.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sender {
    pub(crate) home: SiteId,
    pub(crate) job: JobId,
    pub(crate) epoch: Epoch,
    pub(crate) node: NodeId,
}

/// The parts of one sender that wait, the oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct Backlog {
    pub(crate) parts: Vec<Part>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct NodeFiles {
    /// According to the last orders.
    pub(crate) stores: Vec<StoreAddress>,
    /// On disk.
    pub(crate) attempts: BTreeMap<LeaseId, AttemptFiles>,
}

#[derive(Debug, Clone)]
pub(crate) struct AttemptFiles {
    pub(crate) known: KnownAttempt,
    /// None if the node never tried to start it.
    pub(crate) launch: Option<Launch>,
    pub(crate) launched_at: Time,
    /// The folders that the node has yet to read.
    pub(crate) missing: BTreeSet<FolderId>,
    pub(crate) outbox: Backlog,
    /// The last checkpoint and the result that a store has taken.
    pub(crate) retained: Vec<Part>,
    /// How often it has queued one of them again.
    pub(crate) resends: u32,
    /// The last periodic checkpoint.
    pub(crate) step: u64,
    pub(crate) saved_at: Timestamp,
    /// At that time it has sent only its outputs, because another node writes the checkpoint.
    pub(crate) is_without_checkpoint: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct PendingUpload {
    pub(crate) site: usize,
    pub(crate) write: WriteRequest,
    pub(crate) spec: Arc<JobSpec>,
}

/// A read or a write that a store serves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Session {
    pub(crate) store: usize,
    pub(crate) caller: MachineId,
    pub(crate) call: CallId,
    pub(crate) access: FolderAccess,
}

/// What the caller does with the answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Purpose {
    Report { store: usize },
    Access(Session),
    Record(Session),
    Forward { store: usize, part: Part },
    Copy { store: usize, to: SiteId, folder: FolderId },
    Send { at: NodeRef, lease: LeaseId, part: Part },
    Read { at: NodeRef, lease: LeaseId, folder: FolderId },
    Upload(FolderId),
    Check(Box<CopyCheck>),
    Copies(Session),
    Data(DataCall),
}

/// A `folder.check`, which goes to one store after another until one of them knows the answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CopyCheck {
    pub(crate) caller: CheckCaller,
    pub(crate) write: WriteRequest,
    /// The stores that have not been called.
    pub(crate) stores: Vec<MachineId>,
    /// The stores are a host's, so each knows only its own outbox.
    pub(crate) is_at_host: bool,
    /// One of them has answered `missing`.
    pub(crate) is_missing: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CheckCaller {
    Node {
        at: NodeRef,
        lease: LeaseId,
    },
    Tenant(FolderId),
    /// A host's store, which passes a node's question on to the home.
    Store(Session),
}

#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(crate) from: MachineId,
    pub(crate) to: MachineId,
    pub(crate) sent_at: Time,
    pub(crate) purpose: Purpose,
}

impl Files {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            rng: Rng::of(seed, "stores and the files of jobs"),
            stores: Vec::new(),
            nodes: BTreeMap::new(),
            uploads: BTreeMap::new(),
            oracle: FileOracle::default(),
            calls: BTreeMap::new(),
        }
    }

    pub(crate) fn stores_of(&self, site: usize) -> impl Iterator<Item = &Store> {
        self.stores.iter().filter(move |store| store.site == site)
    }

    pub(crate) fn is_calling(&self, purpose: &Purpose) -> bool {
        self.calls.values().any(|call| call.purpose == *purpose)
    }

    pub(crate) fn is_checking(&self, caller: &CheckCaller) -> bool {
        self.calls
            .values()
            .any(|call| matches!(&call.purpose, Purpose::Check(it) if it.caller == *caller))
    }

    pub(crate) fn forget_calls(&mut self, from: MachineId) {
        self.calls.retain(|_, call| call.from != from);
    }

    /// True while the store waits for the leader to record a write of the folder.
    pub(crate) fn is_recording(&self, store: usize, id: &FolderId) -> bool {
        self.calls.values().any(|call| {
            let Purpose::Record(session) = &call.purpose else { return false };
            let FolderAccess::Write(write) = &session.access else { return false };
            session.store == store && write.folder.as_ref().is_some_and(|it| it.id == *id)
        })
    }

    /// A random one of the listed stores of the site.
    pub(crate) fn pick_store(&mut self, site: usize, listed: &[StoreAddress]) -> Option<MachineId> {
        let name = &listed.get(self.rng.index(listed.len()))?.name;
        self.stores_of(site).find(|store| store.name == *name).map(|store| store.machine)
    }
}

impl Store {
    /// True if the folder waits in its outbox.
    pub(crate) fn is_sending(&self, id: &FolderId) -> bool {
        let waiting = self.outbox.values().flat_map(|backlog| &backlog.parts);
        waiting.filter_map(|it| it.folder.as_ref()).any(|it| it.id == *id)
    }
}

impl Backlog {
    /// Appends the part. Returns a waiting checkpoint that it supersedes.
    pub(crate) fn push(&mut self, part: Part) -> Option<Part> {
        let waiting_max = if part.label.is_empty() { 1 } else { SHARDS_WAITING_MAX };
        let alike: Vec<usize> =
            (1..self.parts.len()).filter(|at| self.parts[*at].kind == part.kind).collect();
        self.parts.push(part);
        (alike.len() >= waiting_max).then(|| self.parts.remove(alike[0]))
    }

    /// A checkpoint that was sent again may be behind the end that waits for it.
    pub(crate) fn put_checkpoints_first(&mut self) {
        self.parts.sort_by_key(|part| matches!(part.kind, PartKind::End | PartKind::Result));
    }

    /// Removes the oldest part if it is that one.
    pub(crate) fn finish(&mut self, part: &Part) {
        if self.parts.first() == Some(part) {
            self.parts.remove(0);
        }
    }

    pub(crate) fn pending(&self) -> Option<PendingFiles> {
        let Part { home, job, epoch, .. } = self.parts.first()?.clone();
        let bytes = self.parts.iter().filter_map(|it| it.folder.as_ref()).map(|it| it.bytes).sum();
        let obstacle = String::new();
        let lacks_checkpoint = self.parts.iter().all(|part| part.kind != PartKind::Checkpoint);
        Some(PendingFiles {
            home,
            job,
            epoch,
            bytes,
            obstacle,
            waits_for_space: false,
            lacks_checkpoint,
        })
    }

    pub(crate) fn has_only_ends(&self) -> bool {
        self.parts.iter().all(|part| part.kind == PartKind::End)
    }
}

/// True if the sender deletes its part after this answer: a success or a refusal.
pub(crate) fn is_final(answer: &Result<&[u8], Fault>) -> bool {
    let refusals = [FaultCode::Conflict, FaultCode::Forbidden, FaultCode::InvalidArgument];
    answer.as_ref().err().is_none_or(|fault| refusals.contains(&fault.code))
}

impl World {
    pub(crate) fn handle_file_event(&mut self, event: FileEvent) {
        match event {
            FileEvent::Tick => self.tick_files(),
            FileEvent::Timeout(id) => {
                self.finish_call(id, Err(Fault::new(FaultCode::Timeout, "no answer")));
            }
            FileEvent::Received { session, generation } => self.seal(*session, generation),
            FileEvent::DiskLoss(site) => self.lose_disk(site),
            FileEvent::Fault => self.disturb_store(),
            FileEvent::Restart(store) => self.files.stores[store].is_up = true,
        }
    }

    fn tick_files(&mut self) {
        self.schedule_in(TICK.0, Event::Files(FileEvent::Tick));
        for store in 0..self.files.stores.len() {
            self.run_store(store);
        }
        for at in self.files.nodes.keys().copied().collect::<Vec<_>>() {
            self.save_periodically(at);
            self.check_retained(at);
            self.transfer_files(at);
        }
        self.send_uploads();
        self.tick_data();
    }

    /// Sends a request, unless one with the same purpose is unanswered.
    pub(crate) fn call(&mut self, call: Call, method: Method, body: &impl Message) {
        if self.files.is_calling(&call.purpose) {
            return;
        }
        let id = CallId(self.files.rng.wide());
        let bytes = network::request(method, id, body);
        let packet = Packet { from: call.from, to: call.to, call: id, bytes };
        if method == Method::StoreRecord {
            self.send_once(packet);
        } else {
            self.send(&packet);
        }
        let is_to_store = self.files.stores.iter().any(|store| store.machine == call.to);
        let timeout = if is_to_store { 3 * TIMEOUT.0 } else { TIMEOUT.0 };
        self.schedule_in(timeout, Event::Files(FileEvent::Timeout(id)));
        if let Purpose::Data(_) = call.purpose {
            self.data.calls.insert((call.from, id));
        }
        self.files.calls.insert(id, call);
    }

    /// Handles a packet to a store, or a store's answer.
    pub(crate) fn receive_file_packet(&mut self, packet: &Packet) {
        match network::open(&packet.bytes) {
            Ok(Frames::Request(method, body)) => self.serve(packet, method, body),
            Ok(Frames::Answer(body)) => self.finish_call(packet.call, Ok(body)),
            Ok(Frames::Fault(fault)) => self.finish_call(packet.call, Err(fault)),
            Err(error) => self.violate("bytes read back", error),
        }
    }

    fn finish_call(&mut self, id: CallId, answer: Result<&[u8], Fault>) {
        let Some(call) = self.files.calls.remove(&id) else { return };
        match call.purpose {
            Purpose::Report { store } => self.follow_store_orders(store, call.sent_at, answer),
            Purpose::Access(session) => self.continue_session(session, answer),
            Purpose::Record(session) => self.finish_record(&session, answer),
            Purpose::Forward { store, part } if is_final(&answer) => {
                self.finish_forward(store, &part, answer.is_ok());
            }
            Purpose::Copy { store, to, folder } if answer.is_ok() => {
                let key = (to, folder);
                self.files.stores[store].refused.remove(&key);
                self.files.stores[store].confirmed.insert(key, call.sent_at);
            }
            Purpose::Copy { store, to, folder }
                if answer.as_ref().is_err_and(|fault| fault.code == FaultCode::DiskFull) =>
            {
                self.files.stores[store].refused.insert((to, folder));
            }
            Purpose::Send { at, lease, part } if is_final(&answer) => {
                if answer.is_ok() {
                    self.retain_part(at, lease, &part);
                }
                self.finish_send(at, lease, &part);
            }
            Purpose::Read { at, lease, folder } if answer.is_ok() => {
                self.finish_read(at, lease, &folder);
            }
            Purpose::Upload(folder) if answer.is_ok() => self.check_upload(call.from, folder),
            Purpose::Data(purpose) => self.finish_data_call(purpose, call.sent_at, answer),
            Purpose::Check(check) => self.continue_check(call.from, *check, answer),
            Purpose::Copies(session) => self.answer_check(session, answer),
            Purpose::Forward { store, .. } => {
                self.files.stores[store]
                    .outbox
                    .values_mut()
                    .for_each(Backlog::put_checkpoints_first);
            }
            Purpose::Copy { .. }
            | Purpose::Send { .. }
            | Purpose::Read { .. }
            | Purpose::Upload(_) => {}
        }
    }
}
