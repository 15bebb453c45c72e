//! Imports objects as an upload of the account. They go straight into blocks, so they need their
//! space once.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use fabric_files::block::digest;
use fabric_files::directory::{run_blocking, run_pooled};
use fabric_files::manifest::{EntryKind, count_files};
use fabric_files::pack::planned::{AssembledFolder, BlockDigests, BlockPlan, FilePiece};
use futures::{StreamExt, TryFutureExt, TryStreamExt, stream};
use object_store::{GetOptions, GetResult, ObjectStore};
use parking_lot::Mutex;
use reqwest::StatusCode;
use specs::fault::{Fault, FaultCode};
use specs::job::files::{Digest, Folder, FolderId, size_text};
use specs::wire::bucket::{BucketOrder, BucketProgress, ImportedFiles};
use specs::wire::store::{FolderAccess, WriteRequest};
use tokio::sync::Semaphore;

use super::client::{BucketClient, has_status, location, refusal, request_fault, shown_key};
use super::listing::ObjectListing;
use super::reservation::ImportReservation;
use super::work::BucketWork;
use crate::sessions::WriteSession;
use crate::sessions::writes::seal;

const BLOCKS_IN_FLIGHT: usize = 16;
const REQUESTS_IN_FLIGHT: usize = 32;
/// The answers to a read of an object that has changed since the listing.
const CHANGED: [StatusCode; 3] =
    [StatusCode::PRECONDITION_FAILED, StatusCode::NOT_FOUND, StatusCode::RANGE_NOT_SATISFIABLE];

struct Import {
    work: Arc<BucketWork>,
    client: BucketClient,
    listing: ObjectListing,
    plan: BlockPlan,
    reservation: ImportReservation,
    requests: Semaphore,
    /// The blocks that the store has, by their positions in the plan.
    stored: Mutex<BTreeMap<usize, BlockDigests>>,
}

pub(super) async fn run(
    work: &Arc<BucketWork>,
    client: BucketClient,
) -> Result<ImportedFiles, Fault> {
    let max_bytes = work.store.limits.max_bytes;
    let listing = ObjectListing::read(&client, max_bytes).await?;
    if listing.content_bytes > max_bytes {
        let size = size_text(listing.content_bytes);
        let message = format!("{size} or more do not fit into a store of {}", size_text(max_bytes));
        // Another store may be larger.
        let code = if work.store.has_siblings() {
            FaultCode::DiskFull
        } else {
            FaultCode::InvalidArgument
        };
        return Err(Fault::new(code, message));
    }
    let work = work.clone();
    let import = Arc::new(run_blocking(move || Import::new(work, client, listing)).await?);
    let missing = import.missing_blocks();
    import.reserve(&missing).await?;
    let fetches = stream::iter(missing).map(|position| import.clone().fetch_block(position));
    fetches.buffer_unordered(BLOCKS_IN_FLIGHT).try_collect::<()>().await?;
    let folder = Box::pin(import.commit()).await?;
    Ok(ImportedFiles { folders: vec![folder], file_name: import.listing.file_name.clone() })
}

impl Import {
    /// Plans the blocks, and keeps those that an earlier import has stored.
    fn new(
        work: Arc<BucketWork>,
        client: BucketClient,
        listing: ObjectListing,
    ) -> Result<Self, Fault> {
        let plan = BlockPlan::of(listing.entries())?;
        let empty = plan.entries.iter().filter(|it| it.kind == EntryKind::File && it.bytes == 0);
        *work.progress.lock() = BucketProgress {
            done_bytes: 0,
            total_bytes: listing.content_bytes,
            done_files: empty.count() as u64,
            total_files: count_files(&plan.entries),
        };
        let home = work.store.site.clone();
        let account = work.order.account.clone();
        let owner = FolderId { home, account, job: None, digest: Digest::default() };
        let import = Self {
            reservation: ImportReservation::new(work.store.clone(), owner),
            requests: Semaphore::new(REQUESTS_IN_FLIGHT),
            stored: Mutex::default(),
            work,
            client,
            listing,
            plan,
        };
        for position in 0..import.plan.blocks.len() {
            let known = import.source_of(position).and_then(|it| import.work.known.lock().get(&it));
            if let Some(digests) = known.filter(|known| import.reservation.keep(known.block)) {
                import.handle_stored(position, digests);
            }
        }
        Ok(import)
    }

    /// Identifies the content of a block before it is read. None if the server has no entity tags.
    fn source_of(&self, position: usize) -> Option<Digest> {
        let BucketOrder { account, server, bucket, .. } = &self.work.order;
        let mut source = format!("{account}\n{}\n{bucket}\n", server.url).into_bytes();
        for piece in &self.plan.blocks[position] {
            let object = self.listing.object(&self.plan.entries[piece.entry]);
            source.extend(object.filter(|object| object.e_tag.is_some())?.version.0);
            source.extend(piece.range.start.to_le_bytes());
        }
        Some(digest(&source))
    }

    fn handle_stored(&self, position: usize, digests: BlockDigests) {
        let pieces = self.plan.blocks[position].iter();
        let files = pieces.filter(|it| it.range.end == self.plan.entries[it.entry].bytes).count();
        self.work.advance(digests.block.bytes.into(), files as u64);
        if let Some(source) = self.source_of(position) {
            self.work.known.lock().insert(source, digests.clone());
        }
        self.stored.lock().insert(position, digests);
    }

    fn missing_blocks(&self) -> Vec<usize> {
        let stored = self.stored.lock();
        (0..self.plan.blocks.len()).filter(|position| !stored.contains_key(position)).collect()
    }

    /// Checks the account's quota and the store's space before the first object is read.
    async fn reserve(&self, missing: &[usize]) -> Result<(), Fault> {
        if missing.is_empty() {
            return Ok(());
        }
        let id = self.reservation.owner.clone();
        let files = count_files(&self.plan.entries);
        let session = self.begin(Folder { id, bytes: self.listing.content_bytes, files }).await?;
        let bytes = missing.iter().map(|position| self.plan.block_bytes(*position)).sum();
        self.make_room(&session, bytes).await
    }

    async fn begin(&self, folder: Folder) -> Result<WriteSession, Fault> {
        let BucketWork { store, caller, order, .. } = &*self.work;
        let import = Some(order.id);
        let write = WriteRequest { folder: Some(folder), part: None, placement: None, import };
        match store.ask(caller.clone(), FolderAccess::Write(Box::new(write.clone())), 0).await {
            Ok(_) => Ok(WriteSession::new(store, caller.clone(), write)),
            // The store has asked for no space, so the account's quota is exceeded.
            Err(fault) if fault.code == FaultCode::DiskFull => Err(refusal(fault.message)),
            Err(fault) => Err(fault),
        }
    }

    async fn make_room(&self, session: &WriteSession, bytes: u64) -> Result<(), Fault> {
        let store = &self.work.store;
        let _turn = store.offer_turn.lock().await;
        self.reservation.resize(bytes);
        store.make_room(session).await.inspect_err(|_| self.reservation.resize(0))
    }

    async fn fetch_block(self: Arc<Self>, position: usize) -> Result<(), Fault> {
        let _memory = self.work.reserve_memory(self.plan.block_bytes(position)).await;
        let pieces = &self.plan.blocks[position];
        let reads = stream::iter(0..pieces.len()).map(|index| self.read(&pieces[index]));
        let content = reads.buffered(REQUESTS_IN_FLIGHT).try_collect::<Vec<_>>().await?.concat();
        run_pooled(move || {
            let digests = self.plan.hash(position, &content);
            self.reservation.write(digests.block, &content)?;
            self.handle_stored(position, digests);
            Ok(())
        })
        .await
    }

    /// Reads from the version of the object that was listed.
    async fn read(&self, piece: &FilePiece) -> Result<Bytes, Fault> {
        let _permit = self.requests.acquire().await;
        let entry = &self.plan.entries[piece.entry];
        let key = format!("{}{}", self.listing.prefix, String::from_utf8_lossy(&entry.path.0));
        let bytes = piece.range.end - piece.range.start;
        let options = GetOptions {
            if_match: self.listing.object(entry).and_then(|object| object.e_tag.clone()),
            range: (bytes < entry.bytes).then(|| piece.range.clone().into()),
            ..GetOptions::default()
        };
        match self.client.s3.get_opts(&location(&key)?, options).and_then(GetResult::bytes).await {
            Ok(content) if content.len() as u64 == bytes => Ok(content),
            Err(error) if !has_status(&error, &CHANGED) => Err(request_fault("read", &key, &error)),
            Ok(_) | Err(_) => {
                let message = format!("`{}` has changed during the import", shown_key(&key));
                Err(Fault::new(FaultCode::Busy, message))
            }
        }
    }

    async fn commit(self: &Arc<Self>) -> Result<Folder, Fault> {
        let import = self.clone();
        let assembled = run_blocking(move || {
            let hashed = Vec::from_iter(std::mem::take(&mut *import.stored.lock()).into_values());
            import.plan.assemble(&hashed, import.reservation.owner.clone())
        });
        let AssembledFolder { folder, manifest, listing } = assembled.await?;
        let session = Arc::new(self.begin(folder.clone()).await?);
        session.set_manifest(Arc::new(manifest));
        self.make_room(&session, 0).await?;
        let import = self.clone();
        let sealed = run_blocking(move || {
            for (block, content) in session.manifest()?.listing.iter().zip(listing) {
                import.reservation.write(*block, &content)?;
            }
            seal(&import.work.store, &session)?;
            Ok(session)
        });
        self.work.store.record(sealed.await?).await?;
        Ok(folder)
    }
}
