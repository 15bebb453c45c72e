//! The reads and writes that the leader has permitted, by connection.

pub(crate) mod writes;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use fabric_files::directory::run_pooled;
use fabric_files::manifest::Manifest;
use fabric_files::protocol::{BlockGet, READ_SESSION_SPAN};
use fabric_files::send::FolderSource;
use fabric_quic::connection::Connection;
use fabric_quic::env::memory::{ActiveTransfer, MemoryShare, ReservedMemory};
use parking_lot::Mutex;
use specs::fault::{Fault, FaultCode};
use specs::job::files::Folder;
use specs::unit::{Instant, Millis};
use specs::wire::store::{StoreCaller, WriteRequest};
use tokio::sync::OwnedSemaphorePermit;

use crate::store::{Store, StoredSource};

/// A write is given up after this long without a request. Its blocks stay.
const WRITE_IDLE_MAX: Millis = Millis(300_000);
/// A write gives up its share of the memory after this long without a request.
const SHARE_IDLE_MAX: Millis = Millis(10_000);
/// Most sessions of one connection. The oldest is closed first.
const SESSIONS_MAX: usize = 1_024;

/// A folder that a caller has opened.
pub(crate) struct ReadSession {
    pub(crate) source: StoredSource,
    /// Present if the caller may read only the list of files.
    pub(crate) content_refusal: Option<Fault>,
    pub(crate) memory: Arc<MemoryShare>,
}

/// A block on its way to a reader. The connection drops it when the reader has acknowledged it.
struct ServedBlock {
    encoded: Vec<u8>,
    _memory: ReservedMemory,
}

impl AsRef<[u8]> for ServedBlock {
    fn as_ref(&self) -> &[u8] {
        &self.encoded
    }
}

/// A write in progress. It keeps its folder and its blocks from being deleted.
pub(crate) struct WriteSession {
    store: Arc<Store>,
    pub(crate) caller: StoreCaller,
    pub(crate) write: WriteRequest,
    manifest: OnceLock<Arc<Manifest>>,
    /// Held by a segment of a log.
    pub(crate) log_permit: Option<OwnedSemaphorePermit>,
}

#[derive(Clone)]
enum Session {
    Read(Arc<ReadSession>),
    Write(Arc<WriteSession>),
}

struct OpenSession {
    session: Session,
    expires_at: Instant,
    /// Present for a write that is receiving blocks.
    receiving: Option<ActiveTransfer>,
}

#[derive(Default)]
pub(crate) struct Sessions {
    state: Mutex<SessionTable>,
}

specs::collections!(Sessions: state.lock());

#[derive(Default)]
struct SessionTable {
    last: u64,
    by_connection: BTreeMap<u64, BTreeMap<u64, OpenSession>>,
}

specs::collections!(SessionTable: by_connection);

impl ReadSession {
    /// Reads a block once it fits into the session's share of the memory.
    pub(crate) async fn serve_block(self: Arc<Self>, get: BlockGet) -> Result<Bytes, Fault> {
        let bytes = self.source.manifest().block(get.position).map_or(0, |block| block.bytes);
        let memory = self.memory.reserve(bytes.into(), || u64::MAX).await;
        let encoded = run_pooled(move || self.read_block(&get)).await?;
        Ok(Bytes::from_owner(ServedBlock { encoded, _memory: memory }))
    }

    /// Blocks on the disk.
    fn read_block(&self, get: &BlockGet) -> Result<Vec<u8>, Fault> {
        let is_content = get.position as usize >= self.source.manifest().listing.len();
        if let Some(refusal) = self.content_refusal.as_ref().filter(|_| is_content) {
            return Err(refusal.clone());
        }
        if get.may_skip_check {
            return self.source.read_unverified(get.position);
        }
        self.source.read_block(get.position)
    }
}

impl WriteSession {
    pub(crate) fn new(store: &Arc<Store>, caller: StoreCaller, write: WriteRequest) -> Self {
        let session = Self {
            store: store.clone(),
            caller,
            write,
            manifest: OnceLock::new(),
            log_permit: None,
        };
        if let Some(folder) = &session.write.folder {
            store.catalog().pin(&folder.id);
            let held =
                store.catalog().get(&folder.id).filter(|held| held.folder == *folder).cloned();
            if let Some(held) = held {
                session.set_manifest(held.manifest);
            }
        }
        session
    }

    pub(crate) fn folder(&self) -> Result<&Folder, Fault> {
        self.write.folder.as_ref().ok_or_else(|| out_of_order("the write has no folder"))
    }

    pub(crate) fn manifest(&self) -> Result<&Arc<Manifest>, Fault> {
        self.manifest.get().ok_or_else(|| out_of_order("no manifest was offered"))
    }

    /// Counts the folder against the limit for guests, if it is the input of one. A part on its way
    /// home never counts.
    pub(crate) fn check_guest_limit(&self) -> Result<(), Fault> {
        let folder = self.folder()?;
        if self.write.part.is_some() || folder.id.home == self.store.site {
            return Ok(());
        }
        self.store.admit_guest_input(&folder.id, self.manifest()?)
    }

    /// Reserves the space for the folder. Only the first call counts.
    pub(crate) fn set_manifest(&self, manifest: Arc<Manifest>) {
        if let Some(folder) = &self.write.folder
            && self.manifest.set(manifest.clone()).is_ok()
        {
            self.store.catalog().acquire(&folder.id, &manifest);
        }
    }
}

impl Drop for WriteSession {
    fn drop(&mut self) {
        let Some(folder) = &self.write.folder else { return };
        let now = self.store.now();
        let mut catalog = self.store.catalog();
        // Orders that were requested before the log had the folder must not delete it.
        catalog.touch(&folder.id, now, now);
        catalog.unpin(&folder.id);
        if let Some(manifest) = self.manifest.get() {
            catalog.release(&folder.id, manifest, now);
        }
    }
}

impl Sessions {
    pub(crate) fn add_read(
        &self,
        connection: &Connection,
        session: ReadSession,
        now: Instant,
    ) -> u64 {
        self.add(connection, Session::Read(Arc::new(session)), now.after(READ_SESSION_SPAN))
    }

    pub(crate) fn add_write(
        &self,
        connection: &Connection,
        session: WriteSession,
        now: Instant,
    ) -> u64 {
        self.add(connection, Session::Write(Arc::new(session)), now.after(WRITE_IDLE_MAX))
    }

    fn add(&self, connection: &Connection, session: Session, expires_at: Instant) -> u64 {
        let mut table = self.state.lock();
        table.last += 1;
        let id = table.last;
        let open = table.by_connection.entry(connection.id()).or_default();
        open.insert(id, OpenSession { session, expires_at, receiving: None });
        if open.len() > SESSIONS_MAX {
            open.pop_first();
        }
        id
    }

    pub(crate) fn read(&self, connection: &Connection, id: u64) -> Result<Arc<ReadSession>, Fault> {
        let table = self.state.lock();
        match table.by_connection.get(&connection.id()).and_then(|open| open.get(&id)) {
            Some(OpenSession { session: Session::Read(session), .. }) => Ok(session.clone()),
            Some(_) | None => Err(unknown()),
        }
    }

    pub(crate) fn write(
        &self,
        connection: &Connection,
        id: u64,
        now: Instant,
    ) -> Result<Arc<WriteSession>, Fault> {
        let mut table = self.state.lock();
        let open = table.by_connection.get_mut(&connection.id()).and_then(|open| open.get_mut(&id));
        let Some(OpenSession { session: Session::Write(session), expires_at, .. }) = open else {
            return Err(unknown());
        };
        *expires_at = now.after(WRITE_IDLE_MAX);
        Ok(session.clone())
    }

    /// The bytes that the sender of a write may have in flight.
    pub(crate) fn grant_window(&self, connection: &Connection, id: u64) -> Option<u64> {
        let mut table = self.state.lock();
        let open = table.by_connection.get_mut(&connection.id())?.get_mut(&id)?;
        let memory = &connection.env().transfer_memory;
        Some(open.receiving.get_or_insert_with(|| memory.begin_transfer()).share_bytes())
    }

    pub(crate) fn close(&self, connection: &Connection, id: u64) {
        self.state.lock().by_connection.get_mut(&connection.id()).and_then(|open| open.remove(&id));
    }

    pub(crate) fn close_all(&self, connection: &Connection) {
        self.state.lock().by_connection.remove(&connection.id());
    }

    pub(crate) fn expire(&self, now: Instant) {
        self.state.lock().by_connection.retain(|_, open| {
            open.retain(|_, session| now < session.expires_at);
            for session in open.values_mut() {
                let idle = now.after(WRITE_IDLE_MAX).since(session.expires_at);
                session.receiving.take_if(|_| idle >= SHARE_IDLE_MAX);
            }
            !open.is_empty()
        });
    }
}

/// Retryable: the caller opens another session.
fn unknown() -> Fault {
    Fault::new(FaultCode::Busy, "the connection has no such session")
}

fn out_of_order(why: &str) -> Fault {
    Fault::new(FaultCode::InvalidArgument, why)
}
