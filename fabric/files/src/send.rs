//! Sends a folder to a store.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fabric_quic::connection::Connection;
use futures::{StreamExt, TryStreamExt, stream};
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::wire::client::Empty;
use specs::wire::method::Method;
use specs::wire::store::WriteRequest;
use tokio::sync::Semaphore;

use crate::block::BlockRef;
use crate::directory::run_blocking;
use crate::manifest::Manifest;
use crate::protocol::{BlockPut, FolderCommit, FolderOffer, MissingBlocks, WriteBegun, call};

/// Most blocks in flight for one folder. Each has a stream of its own.
pub(crate) const BLOCKS_IN_FLIGHT: usize = 48;
/// Most bytes in flight for one folder. At most this much is sent again after an interruption.
pub(crate) const BYTES_IN_FLIGHT: usize = 24 << 20;

/// A folder whose blocks can be read.
pub trait FolderSource: Send + Sync + 'static {
    fn manifest(&self) -> &Manifest;

    /// The encoded block at a valid position. Blocks on the disk.
    ///
    /// # Errors
    /// It cannot be read, or has changed.
    fn read_block(&self, position: u32) -> Result<Vec<u8>, Fault>;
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

/// Sends the blocks that the store lacks. Returns when it has synced the folder and, at the folder's
/// home, when the site's log has it. `source` is present if the request has a folder.
///
/// # Errors
/// The store's fault, or no answer. Another call continues where this one stopped.
pub async fn send(
    connection: &Connection,
    write: &WriteRequest,
    source: Option<Arc<dyn FolderSource>>,
    progress: &Progress,
) -> Result<(), Fault> {
    let WriteBegun { session, needs_content } =
        call(connection, Method::FolderBegin, write).await?;
    if let Some(source) = source.filter(|_| needs_content) {
        let offer = FolderOffer { session, manifest: Blob(source.manifest().encode()) };
        let MissingBlocks { positions } = call(connection, Method::FolderOffer, &offer).await?;
        let blocks: Option<Vec<_>> =
            positions.iter().map(|it| source.manifest().block(*it)).collect();
        let blocks = blocks.ok_or_else(|| {
            Fault::new(FaultCode::Internal, "the store asks for an unknown block")
        })?;
        progress
            .missing
            .store(blocks.iter().map(|it| u64::from(it.bytes)).sum(), Ordering::Relaxed);
        let window = Semaphore::new(BYTES_IN_FLIGHT);
        let sender = BlockSender { connection, session, source, window, progress };
        let puts = stream::iter(positions.into_iter().zip(blocks));
        let puts = puts.map(|(position, block)| sender.put(position, block));
        puts.buffer_unordered(BLOCKS_IN_FLIGHT).try_collect::<()>().await?;
    }
    progress.missing.store(0, Ordering::Relaxed);
    let Empty {} = call(connection, Method::FolderCommit, &FolderCommit { session }).await?;
    Ok(())
}

struct BlockSender<'a> {
    connection: &'a Connection,
    session: u64,
    source: Arc<dyn FolderSource>,
    window: Semaphore,
    progress: &'a Progress,
}

impl BlockSender<'_> {
    async fn put(&self, position: u32, block: BlockRef) -> Result<(), Fault> {
        let _permit = self.window.acquire_many(block.bytes).await;
        let source = self.source.clone();
        let encoded = Blob(run_blocking(move || source.read_block(position)).await?);
        let put = BlockPut { session: self.session, position, encoded };
        let Empty {} = call(self.connection, Method::BlockPut, &put).await?;
        self.progress.missing.fetch_sub(block.bytes.into(), Ordering::Relaxed);
        self.progress.sent.fetch_add(block.bytes.into(), Ordering::Relaxed);
        Ok(())
    }
}
