//! Answers users, agents and other stores. See `fabric_files::protocol`.

mod logs;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use fabric_files::directory::{run_blocking, run_syncing};
use fabric_files::manifest::Manifest;
use fabric_files::protocol::{
    BlockGet, BlockPut, BlockRequest, BlockStored, FolderCommit, FolderCompared, FolderComparison,
    FolderOffer, FolderOpened, HeldFolders, MissingBlocks, WriteBegun,
};
use fabric_files::send::FolderSource;
use fabric_quic::connection::Connection;
use fabric_quic::env::BoxFuture;
use fabric_quic::identity::Identity;
use fabric_quic::lane::Lane;
use fabric_quic::service::{Request, Service};
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::job::files::{FolderId, size_text};
use specs::unit::Millis;
use specs::wire::method::{Method, rpc};
use specs::wire::store::{CopyQuery, FolderAccess, FolderCopies, WriteRequest};

use crate::forwarder::Forwarder;
use crate::link::caller_of;
use crate::relay::Relay;
use crate::sessions::writes::{for_caller, seal};
use crate::sessions::{ReadSession, Sessions, WriteSession};
use crate::store::Store;
use logs::LogIntake;

/// How long a folder of another home is kept after that home has last named it.
const HOLD_SPAN: Millis = Millis(30_000);

/// The service of a store's endpoint. It answers once the store is up.
#[derive(Default)]
pub(crate) struct StoreService {
    handler: OnceLock<Handler>,
}

struct Handler {
    store: Arc<Store>,
    forwarder: Arc<Forwarder>,
    sessions: Arc<Sessions>,
    relay: Arc<Relay>,
    logs: LogIntake,
}

impl StoreService {
    pub(crate) fn open(
        &self,
        store: Arc<Store>,
        forwarder: Arc<Forwarder>,
        sessions: Arc<Sessions>,
        relay: Arc<Relay>,
    ) {
        let _ = self.handler.set(Handler {
            store,
            forwarder,
            sessions,
            relay,
            logs: LogIntake::default(),
        });
    }
}

impl Service for StoreService {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Bytes, Fault>> {
        Box::pin(async move {
            let starting = Fault::new(FaultCode::Busy, "the store is starting");
            let handler = self.handler.get().ok_or(starting)?;
            handler.store.link.check_name(&request.connection)?;
            if request.method == Method::BlockGet {
                return handler.get(&request).await;
            }
            handler.answer(&request).await.map(Bytes::from)
        })
    }

    fn accepts_lane(&self, method: Method) -> bool {
        method == Method::SessionOpen
    }

    fn lane(&self, request: Request, lane: Lane) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(handler) = self.handler.get()
                && handler.store.link.check_name(&request.connection).is_ok()
            {
                handler.relay.serve(&request.connection, lane).await;
            }
        })
    }

    fn connected(&self, connection: &Connection) {
        if let Some(handler) = self.handler.get() {
            handler.store.link.handle_connected(connection);
        }
    }

    fn disconnected(&self, connection: &Connection) {
        if let Some(handler) = self.handler.get() {
            handler.store.link.handle_disconnected(connection);
            handler.sessions.close_all(connection);
        }
    }
}

impl Handler {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the access table admits only these methods"
    )]
    async fn answer(&self, request: &Request) -> Result<Vec<u8>, Fault> {
        let connection = &request.connection;
        match request.method {
            Method::FolderOpen => Ok(self.open(connection, request.decode()?).await?.encode()),
            Method::FolderBegin => Ok(self.begin(connection, request.decode()?).await?.encode()),
            Method::FolderOffer => {
                let FolderOffer { session, manifest } = request.decode()?;
                let offered = self.offer(connection, session, manifest).await;
                Ok(offered.inspect_err(|_| self.sessions.close(connection, session))?.encode())
            }
            Method::BlockPut => {
                let target: BlockRequest = request.decode()?;
                let session = target.session;
                self.put(request, target)
                    .await
                    .inspect_err(|_| self.sessions.close(connection, session))?;
                let window_bytes = self.sessions.grant_window(connection, session);
                Ok(BlockStored { window_bytes }.encode())
            }
            Method::FolderCommit => {
                let FolderCommit { session: id } = request.decode()?;
                let session = self.sessions.write(connection, id, self.store.now())?;
                self.sessions.close(connection, id);
                self.commit(session).await?;
                self.store.report_due.notify_one();
                Ok(Vec::new())
            }
            Method::FolderCheck => Ok(self.check(connection, request.decode()?).await?.encode()),
            Method::FolderCompare => {
                Ok(self.compare(&request.caller, request.decode()?).await?.encode())
            }
            Method::FolderHold => Ok(self.hold(&request.caller, request.decode()?).encode()),
            method => Err(Fault::new(
                FaultCode::Unimplemented,
                format!("a store does not serve {method}"),
            )),
        }
    }

    async fn open(&self, connection: &Connection, id: FolderId) -> Result<FolderOpened, Fault> {
        let granted = self
            .store
            .request_access(caller_of(connection)?, FolderAccess::Read(id.clone()), 0)
            .await?;
        let source = self.store.source(&id)?;
        let manifest = Blob(source.manifest().encode());
        let memory = self.store.env.transfer_memory.share();
        let session = ReadSession { source, memory, content_refusal: granted.content_refusal };
        Ok(FolderOpened {
            session: self.sessions.add_read(connection, session, self.store.now()),
            manifest,
        })
    }

    async fn get(&self, request: &Request) -> Result<Bytes, Fault> {
        let get: BlockGet = request.decode()?;
        self.sessions.read(&request.connection, get.session)?.serve_block(get).await
    }

    async fn begin(
        &self,
        connection: &Connection,
        write: WriteRequest,
    ) -> Result<WriteBegun, Fault> {
        let caller = caller_of(connection)?;
        self.store.ask(caller.clone(), FolderAccess::Write(Box::new(write.clone())), 0).await?;
        let max_bytes = self.store.limits.max_bytes;
        if let Some(folder) = write.folder.as_ref().filter(|folder| folder.bytes > max_bytes) {
            let message = format!(
                "{} do not fit into a store of {}",
                size_text(folder.bytes),
                size_text(max_bytes)
            );
            let hint = "send less, or ask an admin to start the store with a larger --max";
            return Err(self
                .store
                .explain(Fault::new(FaultCode::DiskFull, message).with_hint(hint)));
        }
        let mut session = WriteSession::new(&self.store, caller, write);
        session.log_permit = self.logs.admit(&session.write)?;
        if session.manifest().is_ok() {
            session.check_guest_limit()?;
        }
        let needs_content = session.folder().is_ok() && session.manifest().is_err();
        Ok(WriteBegun {
            session: self.sessions.add_write(connection, session, self.store.now()),
            needs_content,
        })
    }

    /// Reserves the space, so that a full store refuses a folder before its first block.
    async fn offer(
        &self,
        connection: &Connection,
        id: u64,
        manifest: Blob,
    ) -> Result<MissingBlocks, Fault> {
        let session = self.sessions.write(connection, id, self.store.now())?;
        let folder = session.folder()?.clone();
        let manifest = Arc::new(Manifest::read(&manifest.0, &folder)?);
        // One at a time, so that two offers that each would fit do not refuse each other.
        let _turn = self.store.offer_turn.lock().await;
        session.set_manifest(manifest.clone());
        let reserved = self.store.make_room(&session).await;
        if reserved.is_err() {
            self.sessions.close(connection, id);
            drop(session);
        }
        reserved?;
        let positions = self.store.catalog().missing(&folder.id, &manifest);
        Ok(MissingBlocks { positions, window_bytes: self.sessions.grant_window(connection, id) })
    }

    async fn put(&self, request: &Request, put: BlockRequest) -> Result<(), Fault> {
        let encoded = BlockPut::block_in(&request.body)
            .map_err(|error| Fault::new(FaultCode::InvalidArgument, error.to_string()))?;
        let session = self.sessions.write(&request.connection, put.session, self.store.now())?;
        let store = self.store.clone();
        run_syncing(move || {
            let block = session.manifest()?.block(put.position);
            let block = block
                .ok_or_else(|| Fault::new(FaultCode::InvalidArgument, "there is no such block"))?;
            block.decode_block(&encoded)?;
            store.limits.check_reserve(store.directory.path(), encoded.len() as u64)?;
            let temporary = store.directory.write_temporary(&encoded)?;
            let id = &session.folder()?.id;
            store.catalog().install_block(id, block, &temporary)
        })
        .await
    }

    async fn commit(&self, session: Arc<WriteSession>) -> Result<(), Fault> {
        let store = self.store.clone();
        let write = &session.write;
        if write.folder.is_some() {
            let store = store.clone();
            let session = session.clone();
            run_blocking(move || seal(&store, &session)).await?;
        }
        let id = write.folder.as_ref().map(|folder| &folder.id);
        let home = write.part.as_ref().map(|part| &part.home).or(id.map(|id| &id.home));
        if home == Some(&store.site) {
            return self.store.record(session).await;
        }
        if write.log_part().is_some() {
            return Box::pin(logs::pass_on(&store, session)).await;
        }
        if let Some(part) = &write.part {
            return self.forwarder.add(part.clone()).await;
        }
        if let Some(id) = id {
            store.catalog().touch(id, store.now(), store.now().after(HOLD_SPAN));
        }
        Ok(())
    }

    /// Tells a sender how many copies its folder has. The leader checks the sender's rights.
    async fn check(
        &self,
        connection: &Connection,
        write: WriteRequest,
    ) -> Result<FolderCopies, Fault> {
        let query = CopyQuery { caller: caller_of(connection)?, write };
        let copies =
            self.store.link.call_leader(rpc::StoreCopies, &query).await.map_err(for_caller)?;
        match query.write.part.filter(|part| part.home != self.store.site) {
            Some(part) => Ok(FolderCopies { state: self.forwarder.check(&part).await? }),
            None => Ok(copies),
        }
    }

    /// Keeps the folders of the calling store's site, and answers with those that are here.
    fn hold(&self, caller: &Identity, request: HeldFolders) -> HeldFolders {
        let home = self.calling_home(caller);
        let now = self.store.now();
        let max_bytes = self.store.limits.guest_bytes_max(self.store.capacity());
        let mut catalog = self.store.catalog();
        let mut folders = request.folders;
        folders.retain(|id| {
            let held = catalog.get(id).filter(|_| home == Some(&id.home));
            let Some(manifest) = held.map(|held| held.manifest.clone()) else { return false };
            catalog.admit_guest_input(id, &manifest, max_bytes, now)
                && catalog.touch(id, now, now.after(HOLD_SPAN)).is_some()
        });
        HeldFolders { folders }
    }

    async fn compare(
        &self,
        caller: &Identity,
        FolderComparison { folder, manifest }: FolderComparison,
    ) -> Result<FolderCompared, Fault> {
        if self.calling_home(caller) != Some(&folder.id.home) {
            return Err(Fault::new(
                FaultCode::Forbidden,
                "only a store of its home compares a folder",
            ));
        }
        let store = self.store.clone();
        run_blocking(move || {
            let manifest = Manifest::read(&manifest.0, &folder)?;
            let positions = store.catalog().missing(&folder.id, &manifest);
            let blocks = positions.into_iter().filter_map(|position| manifest.block(position));
            Ok(FolderCompared { missing_bytes: blocks.map(|block| u64::from(block.bytes)).sum() })
        })
        .await
    }

    /// The caller's site, if it is the store of a peer.
    fn calling_home<'a>(&self, caller: &'a Identity) -> Option<&'a SiteId> {
        caller
            .site()
            .filter(|site| matches!(caller, Identity::Store { .. }) && **site != self.store.site)
    }
}
