//! Sends a folder to a store of a site.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fabric_quic::connection::{CallError, CallOptions, Connection};
use fabric_quic::env::BoxFuture;
use fabric_quic::env::memory::ReservedMemory;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, stream};
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::wire::client::Empty;
use specs::wire::method::Method;
use specs::wire::parts::StoreAddress;
use specs::wire::store::WriteRequest;

use crate::block::{BlockRef, digest};
use crate::directory::run_pooled;
use crate::manifest::Manifest;
use crate::protocol::window::{BLOCKS_IN_FLIGHT_MAX, Window};
use crate::protocol::{
    BlockPut, BlockRequest, BlockStored, FolderCommit, FolderOffer, MissingBlocks, WriteBegun,
    call, is_refusal,
};

/// Uploads from this size on are spread over the stores of a site.
const SPREAD_BYTES_MIN: u64 = 64 << 20;

/// A folder whose blocks can be read.
pub trait FolderSource: Send + Sync + 'static {
    fn manifest(&self) -> &Manifest;

    /// The rank of the node that wrote it, for a write that has no part.
    fn rank(&self) -> u32 {
        0
    }

    /// The encoded block at a valid position. Blocks on the disk.
    ///
    /// # Errors
    /// It cannot be read, or has changed.
    fn read_block(&self, position: u32) -> Result<Vec<u8>, Fault>;

    /// As [`FolderSource::read_block`], but it may leave the check of the digest to the receiver.
    ///
    /// # Errors
    /// It cannot be read.
    fn read_unverified(&self, position: u32) -> Result<Vec<u8>, Fault> {
        self.read_block(position)
    }
}

/// The progress of a transfer, in bytes of content.
#[derive(Debug, Default)]
pub struct Progress {
    missing: AtomicU64,
    sent: AtomicU64,
}

impl Progress {
    #[must_use]
    pub fn new(missing: u64) -> Self {
        Self { missing: missing.into(), sent: 0.into() }
    }

    #[must_use]
    pub fn missing(&self) -> u64 {
        self.missing.load(Ordering::Relaxed)
    }

    /// Over all tries.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }
}

/// A write with its content.
pub struct Delivery<'a> {
    pub write: &'a WriteRequest,
    /// Present if the write has a folder.
    pub source: Option<Arc<dyn FolderSource>>,
    pub progress: &'a Progress,
}

impl Delivery<'_> {
    /// Tries the stores of a site in turn, until one takes the write or refuses it for good.
    ///
    /// # Errors
    /// The refusal, or the fault of the last store. Another call continues where this one stopped.
    pub async fn send_to_any<F: Future<Output = Result<Connection, Fault>>>(
        &self,
        site: &SiteId,
        mut stores: Vec<StoreAddress>,
        connect: impl Fn(StoreAddress) -> F,
    ) -> Result<(), Fault> {
        stores.retain(|store| !store.is_read_only);
        let preference = self.preference_by_content().unwrap_or_else(|| self.preference());
        let first = preference.checked_rem(stores.len()).unwrap_or_default();
        stores.rotate_left(first);
        let mut last = Fault::new(FaultCode::Unreachable, format!("no store of {site} is up"));
        for store in stores {
            let sent = match connect(store).await {
                Ok(connection) => self.send(&connection).await,
                Err(fault) => Err(fault),
            };
            match sent {
                Err(fault) if !is_refusal(&fault) => last = fault,
                answered => return answered,
            }
        }
        Err(last)
    }

    /// The ranks of a job prefer the stores in turn. The parts of one rank prefer the same store, and
    /// so do the uploads of one account. They can then share blocks, and a shard that returns to its
    /// host goes to the store that still has it.
    fn preference(&self) -> usize {
        let id = self.write.folder.as_ref().map(|folder| &folder.id);
        let job = self.write.part.as_ref().map(|part| part.job).or(id.and_then(|id| id.job));
        let owner = job.map(|job| job.to_string()).or(id.map(|id| id.account.to_string()));
        let rank = self.write.part.as_ref().map(|part| part.rank);
        let rank = rank.or(self.source.as_ref().map(|source| source.rank())).unwrap_or_default();
        usize::from(digest(owner.unwrap_or_default().as_bytes()).0[0]) + rank as usize
    }

    /// A large upload prefers a store by its lowest block digest (MinHash). A changed folder
    /// then goes to the store of its last version, with a probability of at least their overlap.
    fn preference_by_content(&self) -> Option<usize> {
        let folder = self.write.folder.as_ref()?;
        if folder.id.job.is_some() || folder.bytes < SPREAD_BYTES_MIN {
            return None;
        }
        let blocks = &self.source.as_ref()?.manifest().content;
        let lowest = blocks.iter().map(|block| block.digest).min()?;
        lowest.0.last().copied().map(usize::from)
    }

    /// Sends the blocks that the store lacks. Returns when it has synced the folder and, at the
    /// folder's home, when the site's log has it.
    ///
    /// # Errors
    /// The store's fault, or no answer. Another call continues where this one stopped.
    pub async fn send(&self, connection: &Connection) -> Result<(), Fault> {
        let progress = self.progress;
        let WriteBegun { session, needs_content } =
            call(connection, Method::FolderBegin, self.write).await?;
        if let Some(source) = self.source.clone().filter(|_| needs_content) {
            let window = Window::new(connection.env(), connection.path());
            BlockSender { connection, session, source, window, progress }.put_missing().await?;
        }
        progress.missing.store(0, Ordering::Relaxed);
        let Empty {} = call(connection, Method::FolderCommit, &FolderCommit { session }).await?;
        Ok(())
    }
}

struct BlockSender<'a> {
    connection: &'a Connection,
    session: u64,
    source: Arc<dyn FolderSource>,
    window: Window,
    progress: &'a Progress,
}

struct FailedPut {
    position: u32,
    fault: Fault,
}

impl BlockSender<'_> {
    async fn put_missing(&self) -> Result<(), Fault> {
        let manifest = self.source.manifest();
        let offer = FolderOffer { session: self.session, manifest: Blob(manifest.encode()) };
        let MissingBlocks { positions, window_bytes } =
            call(self.connection, Method::FolderOffer, &offer).await?;
        self.window.limit_to(window_bytes);
        let blocks: Option<Vec<_>> = positions.iter().map(|it| manifest.block(*it)).collect();
        let blocks = blocks.ok_or_else(|| {
            Fault::new(FaultCode::Internal, "the store asks for an unknown block")
        })?;
        let missing = blocks.iter().map(|block| u64::from(block.bytes)).sum();
        self.progress.missing.store(missing, Ordering::Relaxed);
        let sent = self.put_all(positions, blocks).await;
        let Err(FailedPut { position, fault }) = sent else { return Ok(()) };
        // Only the source can name a file that has changed, or repair a damaged block.
        let source = self.source.clone();
        run_pooled(move || source.read_block(position)).await?;
        Err(fault)
    }

    fn put_all(
        &self,
        positions: Vec<u32>,
        blocks: Vec<BlockRef>,
    ) -> BoxFuture<'_, Result<(), FailedPut>> {
        let puts =
            stream::iter(positions.into_iter().zip(blocks)).then(move |(position, block)| {
                self.window.reserve(block).map(move |memory| {
                    let put = self.put(position, block, memory);
                    put.map_err(move |fault| FailedPut { position, fault })
                })
            });
        puts.buffer_unordered(BLOCKS_IN_FLIGHT_MAX).try_collect::<()>().boxed()
    }

    async fn put(
        &self,
        position: u32,
        block: BlockRef,
        _memory: ReservedMemory,
    ) -> Result<(), Fault> {
        let source = self.source.clone();
        let encoded = run_pooled(move || source.read_unverified(position)).await?;
        let prefix = BlockPut::prefix(&BlockRequest { session: self.session, position }, &encoded);
        let options = CallOptions::default();
        let sent = self.connection.call_joined(Method::BlockPut, &prefix, encoded.into(), options);
        let answer = sent.await.map_err(CallError::into_fault)?;
        self.window.limit_to(BlockStored::decode(&answer).ok().and_then(|it| it.window_bytes));
        self.window.record_delivery(block);
        self.progress.missing.fetch_sub(block.bytes.into(), Ordering::Relaxed);
        self.progress.sent.fetch_add(block.bytes.into(), Ordering::Relaxed);
        Ok(())
    }
}
