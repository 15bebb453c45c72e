//! Reads the joined results of a job, from this store and from the others of its site.

use std::mem::take;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use fabric_files::block::BlockRef;
use fabric_files::directory::{run_blocking, run_pooled};
use fabric_files::fetch::{RemoteFolder, Stores};
use fabric_files::manifest::{Entry, Manifest, read_listing};
use fabric_files::pack::starts;
use fabric_files::select::{OnConflict, PartListing, SelectedEntry, Selection};
use object_store::PutPayload;
use specs::fault::Fault;
use specs::job::files::{Folder, FolderId};
use specs::unit::Millis;
use specs::wire::parts::InputFiles;
use tokio::sync::{Mutex, watch};

use crate::store::Store;

/// How long a read from another store is repeated.
const SIBLING_PATIENCE: Millis = Millis(5_000);

pub(super) struct JoinedResults {
    store: Arc<Store>,
    parts: Vec<ResultPart>,
    pub(super) selection: Arc<Selection>,
    /// Small files share a block, and are read in its order.
    last_block: Mutex<Option<DecodedBlock>>,
}

struct ResultPart {
    id: FolderId,
    manifest: Arc<Manifest>,
    block_starts: Vec<u64>,
    /// None if this store has the folder.
    remote: Option<RemoteFolder>,
}

struct DecodedBlock {
    block: BlockRef,
    content: Bytes,
}

impl JoinedResults {
    pub(super) async fn open(store: &Arc<Store>, results: &InputFiles) -> Result<Self, Fault> {
        let named = Vec::from_iter(results.all_parts().cloned());
        let mut parts = Vec::new();
        let mut entries = Vec::new();
        for part in &named {
            let mut opened = Box::pin(ResultPart::open(store, &part.folder)).await?;
            entries.push(opened.take_entries(store, &part.folder).await?);
            parts.push(opened);
        }
        let InputFiles { earlier, from, .. } = results.clone();
        let selected = run_blocking(move || {
            let listings = named.iter().zip(&entries);
            let listings: Vec<_> = listings
                .map(|(part, entries)| PartListing { node: part.node.as_ref(), entries })
                .collect();
            Selection::with_earlier(&listings, earlier.as_ref(), from.as_bytes(), OnConflict::Fail)
        });
        let selection = Arc::new(selected.await?);
        Ok(Self { store: store.clone(), parts, selection, last_block: Mutex::default() })
    }

    pub(super) async fn read(
        &self,
        file: &SelectedEntry,
        range: Range<u64>,
    ) -> Result<PutPayload, Fault> {
        let part = &self.parts[file.part];
        let end = file.start + range.end;
        let mut offset = file.start + range.start;
        let mut pieces = Vec::new();
        while offset < end {
            let index = part.block_starts.partition_point(|start| *start <= offset) - 1;
            let content = Box::pin(self.block(part, index)).await?;
            let start = part.block_starts[index];
            let piece =
                content.slice(index_in(&content, offset - start)..index_in(&content, end - start));
            offset += piece.len() as u64;
            pieces.push(piece);
        }
        Ok(PutPayload::from_iter(pieces))
    }

    async fn block(&self, part: &ResultPart, index: usize) -> Result<Bytes, Fault> {
        let block = part.manifest.content[index];
        let mut last = self.last_block.lock().await;
        if let Some(last) = last.as_ref().filter(|last| last.block == block) {
            return Ok(last.content.clone());
        }
        let content = if let Some(remote) = &part.remote {
            let position = u32::try_from(part.manifest.listing.len() + index).unwrap_or(u32::MAX);
            remote.block(position, block).await?
        } else {
            let store = self.store.clone();
            let id = part.id.clone();
            run_pooled(move || read_local(&store, &id, block)).await?.into()
        };
        *last = Some(DecodedBlock { block, content: content.clone() });
        Ok(content)
    }
}

impl ResultPart {
    async fn open(store: &Arc<Store>, folder: &Folder) -> Result<Self, Fault> {
        if let Ok(source) = store.source(&folder.id) {
            return Ok(Self::new(folder, source.held.manifest, None));
        }
        let addresses = watch::Sender::new(store.link.stores_of(&store.site).unwrap_or_default());
        let siblings = Stores {
            pool: store.link.pool().clone(),
            site: store.site.clone(),
            addresses: addresses.subscribe(),
            patience: SIBLING_PATIENCE,
            reads_in_place: false,
            read_order: Arc::default(),
            activity: Arc::default(),
        };
        let remote = siblings.open(folder).await?;
        Ok(Self::new(folder, Arc::new(remote.manifest.clone()), Some(remote)))
    }

    fn new(folder: &Folder, manifest: Arc<Manifest>, remote: Option<RemoteFolder>) -> Self {
        let block_starts = starts(manifest.content.iter().map(|block| block.bytes.into()));
        Self { id: folder.id.clone(), manifest, block_starts, remote }
    }

    async fn take_entries(
        &mut self,
        store: &Arc<Store>,
        folder: &Folder,
    ) -> Result<Vec<Entry>, Fault> {
        if let Some(remote) = &mut self.remote {
            return Ok(take(&mut remote.entries));
        }
        let store = store.clone();
        let folder = folder.clone();
        let listing = self.manifest.listing.clone();
        run_blocking(move || {
            read_listing(&folder, listing.iter().map(|it| read_local(&store, &folder.id, *it)))
        })
        .await
    }
}

/// Blocks on the disk.
fn read_local(store: &Store, id: &FolderId, block: BlockRef) -> Result<Vec<u8>, Fault> {
    Ok(block.decode_block(&store.read_block(id, block)?)?.into_owned())
}

fn index_in(content: &[u8], offset: u64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX).min(content.len())
}
