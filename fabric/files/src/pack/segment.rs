//! The folder of a log's segment: one file, which is sent from memory and read in ranges.

use std::ops::Range;

use futures::future::try_join_all;
use specs::codec::{Blob, Message};
use specs::fault::Fault;
use specs::job::files::{Folder, FolderId};

use crate::block::{self, BlockRef};
use crate::fetch::RemoteFolder;
use crate::manifest::{Entry, EntryKind, ListingBlock, Manifest};
use crate::pack::starts;
use crate::send::FolderSource;

/// Small, because a reader often needs few bytes of a block.
const BLOCK_BYTES: usize = 512 << 10;

pub struct PackedSegment {
    manifest: Manifest,
    listing: Vec<u8>,
    content: Vec<u8>,
}

impl PackedSegment {
    /// Segments with equal content differ by their names.
    #[must_use]
    pub fn new(name: &str, content: Vec<u8>) -> Self {
        let entry = Entry {
            path: Blob(name.into()),
            kind: EntryKind::File,
            mode: 0o600,
            bytes: content.len() as u64,
            digest: Some(block::digest(&content)),
            target: Blob::default(),
            modified: 0,
        };
        let listing = ListingBlock { entries: vec![entry] }.encode();
        let manifest = Manifest {
            listing: vec![BlockRef::of(&listing)],
            content: content.chunks(BLOCK_BYTES).map(BlockRef::of).collect(),
        };
        Self { manifest, listing, content }
    }

    /// The folder, with the fields of `owner` other than its digest.
    #[must_use]
    pub fn folder(&self, owner: FolderId) -> Folder {
        let id = FolderId { digest: block::digest(&self.manifest.encode()), ..owner };
        Folder { id, bytes: self.content.len() as u64, files: 1 }
    }
}

impl FolderSource for PackedSegment {
    fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    fn read_block(&self, position: u32) -> Result<Vec<u8>, Fault> {
        let mut blocks = std::iter::once(&self.listing[..]).chain(self.content.chunks(BLOCK_BYTES));
        Ok(block::encode(blocks.nth(position as usize).unwrap_or_default()))
    }
}

/// Reads a range of a folder's content into memory.
///
/// # Errors
/// No store provides one of its blocks.
pub async fn read_range(folder: &RemoteFolder, range: Range<u64>) -> Result<Vec<u8>, Fault> {
    let manifest = &folder.manifest;
    let starts = starts(manifest.content.iter().map(|block| block.bytes.into()));
    let blocks = (0..).skip(manifest.listing.len()).zip(&manifest.content);
    let mut reads = Vec::new();
    for ((position, block), start) in blocks.zip(starts) {
        let wanted = index_in(block, start, range.start)..index_in(block, start, range.end);
        if !wanted.is_empty() {
            reads.push(async move {
                folder.block(position, *block).await.map(|it| it[wanted].to_vec())
            });
        }
    }
    Ok(try_join_all(reads).await?.concat())
}

/// The index of the byte nearest to `offset`, in a block that begins at `start`.
fn index_in(block: &BlockRef, start: u64, offset: u64) -> usize {
    usize::try_from(offset.saturating_sub(start).min(block.bytes.into())).unwrap_or(0)
}
