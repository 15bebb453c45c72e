//! Reads folders from the stores of a site, and writes to them. A request that fails is repeated.

pub mod activity;
pub mod read_order;

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use fabric_quic::connection::{CallError, Connection, PathFacts};
use fabric_quic::pool::Pool;
use futures::{StreamExt, TryStreamExt, stream};
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::{SiteId, StoreId};
use specs::job::files::Folder;
use specs::unit::{Instant, Millis};
use specs::wire::method::Method;
use specs::wire::parts::StoreAddress;
use tokio::sync::{Mutex, oneshot, watch};

use self::activity::Activity;
use self::read_order::ReadOrder;
use crate::block::{BLOCK_BYTES_MAX, BlockRef};
use crate::directory::{run_blocking, run_pooled};
use crate::manifest::{Entry, Manifest, read_listing};
use crate::protocol::window::Window;
use crate::protocol::{
    BlockGet, FolderOpened, READ_SESSION_SPAN, block_path, call, connect, scope_of,
};
use crate::send::Delivery;

const RETRY_PAUSE: Millis = Millis(500);
const LISTING_BLOCKS_IN_FLIGHT: usize = 48;

/// The stores of a site, for a caller of that site. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Stores {
    pub pool: Pool,
    pub site: SiteId,
    pub addresses: watch::Receiver<Vec<StoreAddress>>,
    /// How long a request is repeated while it fails.
    pub patience: Millis,
    /// Read the directory of a store directly if it is shared and mounted here.
    pub reads_in_place: bool,
    pub read_order: Arc<ReadOrder>,
    pub activity: Arc<Activity>,
}

/// An open folder with its checked entries.
pub struct RemoteFolder {
    stores: Stores,
    folder: Folder,
    fetched_bytes: AtomicU64,
    session: Mutex<Option<ReadSession>>,
    pub manifest: Manifest,
    path: PathFacts,
    pub entries: Vec<Entry>,
}

#[derive(Clone)]
struct ReadSession {
    store: StoreId,
    connection: Connection,
    id: u64,
    renew_at: Instant,
    shared_dir: Option<PathBuf>,
}

impl Stores {
    /// Reads the folder's manifest and listing.
    ///
    /// # Errors
    /// No store provides it within the patience, or it is not valid.
    pub async fn open(&self, folder: &Folder) -> Result<RemoteFolder, Fault> {
        let (session, manifest) = self.with_retries(|| self.open_at_any(folder)).await?;
        let path = session.connection.path();
        let session = Mutex::new(Some(session));
        let mut remote = RemoteFolder {
            stores: self.clone(),
            folder: folder.clone(),
            fetched_bytes: AtomicU64::new(0),
            session,
            manifest,
            path,
            entries: Vec::new(),
        };
        let blocks = stream::iter((0..).zip(remote.manifest.listing.clone()));
        let blocks = blocks.map(|(position, block)| remote.block(position, block));
        let blocks: Vec<Bytes> = blocks.buffered(LISTING_BLOCKS_IN_FLIGHT).try_collect().await?;
        let folder = folder.clone();
        remote.entries =
            run_blocking(move || read_listing(&folder, blocks.into_iter().map(|it| Ok(it.into()))))
                .await?;
        Ok(remote)
    }

    /// Sends a write to the first store that takes it.
    ///
    /// # Errors
    /// As [`Delivery::send_to_any`].
    pub async fn send_once(&self, delivery: &Delivery<'_>) -> Result<(), Fault> {
        let addresses = self.addresses.borrow().clone();
        delivery
            .send_to_any(&self.site, addresses, |it| async move { self.connect(&it).await })
            .await
    }

    /// Repeats [`Stores::send_once`] while it fails for another reason than a lack of space.
    ///
    /// # Errors
    /// It is refused, or no store takes it within the patience.
    pub async fn send(&self, delivery: &Delivery<'_>) -> Result<(), Fault> {
        self.with_retries(|| self.send_once(delivery)).await
    }

    async fn connect(&self, store: &StoreAddress) -> Result<Connection, Fault> {
        self.activity.record_dial(store);
        let connection = connect(&self.pool, &self.site, store).await?;
        self.activity.record_connection(&connection);
        Ok(connection)
    }

    async fn open_at_any(&self, folder: &Folder) -> Result<(ReadSession, Manifest), Fault> {
        let mut addresses = self.addresses.borrow().clone();
        self.read_order.sort(self.pool.endpoint().env(), &mut addresses);
        let mut last = Fault::new(FaultCode::Unreachable, "no store that has the files is up");
        for store in &addresses {
            match self.open_at(store, folder).await {
                Ok(opened) => return Ok(opened),
                Err(fault) if fault.code == FaultCode::NotFound => {}
                Err(fault) => {
                    self.read_order.handle_failure(self.now(), &store.name);
                    last = fault;
                }
            }
        }
        Err(last)
    }

    async fn open_at(
        &self,
        store: &StoreAddress,
        folder: &Folder,
    ) -> Result<(ReadSession, Manifest), Fault> {
        let connection = self.connect(store).await?;
        let renew_at = self.now().after(Millis(READ_SESSION_SPAN.0 / 2));
        let opened: FolderOpened = call(&connection, Method::FolderOpen, &folder.id).await?;
        let manifest = Manifest::read(&opened.manifest.0, folder)?;
        let is_shared = self.reads_in_place && !store.shared_dir.is_empty();
        let shared_dir = is_shared.then(|| PathBuf::from(&store.shared_dir));
        Ok((
            ReadSession {
                store: store.name.clone(),
                connection,
                id: opened.session,
                renew_at,
                shared_dir,
            },
            manifest,
        ))
    }

    async fn with_retries<T, F: Future<Output = Result<T, Fault>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, Fault> {
        let mut failing_since = None;
        let request = self.activity.begin();
        loop {
            let outcome = attempt().await;
            request.record(&outcome);
            let fault = match outcome {
                Ok(done) => return Ok(done),
                Err(fault) => fault,
            };
            let since = *failing_since.get_or_insert(self.now());
            let may_pass = fault.code.is_retryable() && fault.code != FaultCode::DiskFull;
            if !may_pass || self.now().since(since) >= self.patience {
                return Err(fault);
            }
            self.pool.endpoint().env().sleep(RETRY_PAUSE).await;
        }
    }

    fn now(&self) -> Instant {
        self.pool.endpoint().env().clock.now()
    }
}

impl RemoteFolder {
    /// The size of the blocks that have arrived, including those of the listing.
    pub fn fetched_bytes(&self) -> u64 {
        self.fetched_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn window(&self) -> Window {
        Window::new(self.stores.pool.endpoint().env(), self.path)
    }

    /// The verified content of a block.
    ///
    /// # Errors
    /// No store provides it within the patience.
    pub async fn block(&self, position: u32, block: BlockRef) -> Result<Bytes, Fault> {
        let content = self.stores.with_retries(|| self.try_block(position, block)).await?;
        self.fetched_bytes.fetch_add(block.bytes.into(), Ordering::Relaxed);
        Ok(content)
    }

    async fn try_block(&self, position: u32, block: BlockRef) -> Result<Bytes, Fault> {
        let session = self.session().await?;
        if let Some(directory) = &session.shared_dir {
            let path = directory.join(block_path(scope_of(&self.folder.id), block.digest));
            if let Some(content) = run_blocking(move || Ok(read_in_place(&path, block))).await? {
                return Ok(content);
            }
        }
        let request = BlockGet { session: session.id, position, may_skip_check: true };
        let encoded = self.request_block(&session, &request).await?;
        if let Ok(content) = run_pooled(move || block.decode_shared(&encoded)).await {
            return Ok(content);
        }
        let request = BlockGet { may_skip_check: false, ..request };
        let encoded = self.request_block(&session, &request).await?;
        run_pooled(move || block.decode_shared(&encoded)).await
    }

    /// A failure ends the session, so that the next try asks another store first.
    async fn request_block(
        &self,
        session: &ReadSession,
        request: &BlockGet,
    ) -> Result<Bytes, Fault> {
        let answer = get_block(&session.connection, request.encode()).await;
        if answer.is_err() {
            self.session.lock().await.take_if(|current| current.id == session.id);
            self.stores.read_order.handle_failure(self.stores.now(), &session.store);
        }
        answer.map_err(CallError::into_fault)
    }

    async fn session(&self) -> Result<ReadSession, Fault> {
        let mut current = self.session.lock().await;
        current.take_if(|session| session.connection.is_closed());
        if let Some(session) = current.as_ref().filter(|it| self.stores.now() < it.renew_at) {
            return Ok(session.clone());
        }
        let (session, _) =
            self.stores.open_at_any(&self.folder).await.map_err(explain_reopening)?;
        Ok(current.insert(session).clone())
    }
}

/// A leader refuses a folder that is gone like one of another account.
fn explain_reopening(fault: Fault) -> Fault {
    if fault.code != FaultCode::Forbidden {
        return fault;
    }
    let message =
        "the files were lost or deleted while they were read, or access to them has ended";
    Fault::new(fault.code, message).with_hint("repeat the command to see their state")
}

/// Receives in a task, which runs on the connection's thread. The main thread of a command would be
/// woken for every few packets.
async fn get_block(connection: &Connection, request: Vec<u8>) -> Result<Bytes, CallError> {
    let (mut sender, receiver) = oneshot::channel();
    let caller = connection.clone();
    connection.env().spawn(async move {
        tokio::select! {
            answer = caller.call(Method::BlockGet, request, None) => drop(sender.send(answer)),
            () = sender.closed() => {}
        }
    });
    receiver.await.unwrap_or_else(|_| Err(CallError::Unreachable("the process ends".into())))
}

fn read_in_place(path: &Path, block: BlockRef) -> Option<Bytes> {
    let mut encoded = Vec::with_capacity(block.bytes as usize + 1);
    File::open(path).ok()?.take(BLOCK_BYTES_MAX as u64 + 1).read_to_end(&mut encoded).ok()?;
    block.decode_shared(&encoded.into()).ok()
}
