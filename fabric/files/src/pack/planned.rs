//! Packs files that are not on a local disk. Paths and sizes decide where blocks end, so the blocks
//! can be read in any order. The folder is the one that an upload of the same files has.

use std::mem::take;
use std::ops::Range;

use specs::codec::Message;
use specs::fault::Fault;
use specs::job::files::{Digest, Folder, FolderId};

use super::{SHARED_BLOCK_BYTES, check_blocks, ends_block, large_file, listing_blocks};
use crate::block::{self, BLOCK_BYTES_MAX, BlockRef};
use crate::manifest::{Entry, EntryKind, Manifest, count_files};

/// The content blocks of a folder, before their content is known.
pub struct BlockPlan {
    pub entries: Vec<Entry>,
    pub blocks: Vec<Vec<FilePiece>>,
}

/// A whole file, or one block of a large file.
pub struct FilePiece {
    /// The position of the file among the entries.
    pub entry: usize,
    pub range: Range<u64>,
}

/// All that the manifest needs of a content block.
#[derive(Clone)]
pub struct BlockDigests {
    pub block: BlockRef,
    /// The digest of each whole file, or the chaining value of a large file's subtree.
    pub pieces: Vec<Digest>,
}

/// A folder with the content of its listing blocks.
pub struct AssembledFolder {
    pub folder: Folder,
    pub manifest: Manifest,
    pub listing: Vec<Vec<u8>>,
}

impl BlockPlan {
    /// `entries` are ordered by path, and have no digests.
    ///
    /// # Errors
    /// The folder is too large.
    pub fn of(entries: Vec<Entry>) -> Result<Self, Fault> {
        let block_max = BLOCK_BYTES_MAX as u64;
        check_blocks(entries.iter().map(|it| it.bytes / block_max).sum())?;
        let mut blocks = Vec::new();
        let mut open = Vec::new();
        let mut open_bytes = 0;
        for (position, entry) in entries.iter().enumerate() {
            let is_large = entry.bytes >= SHARED_BLOCK_BYTES;
            if !open.is_empty() && (is_large || open_bytes + entry.bytes > block_max) {
                blocks.push(take(&mut open));
                open_bytes = 0;
            }
            for start in (0..entry.bytes).step_by(BLOCK_BYTES_MAX) {
                let end = entry.bytes.min(start + block_max);
                open.push(FilePiece { entry: position, range: start..end });
                open_bytes += end - start;
                if ends_block(entry) {
                    blocks.push(take(&mut open));
                    open_bytes = 0;
                }
            }
        }
        blocks.extend(Some(open).filter(|open| !open.is_empty()));
        check_blocks(blocks.len() as u64)?;
        Ok(Self { entries, blocks })
    }

    #[must_use]
    pub fn block_bytes(&self, position: usize) -> u64 {
        self.blocks[position].iter().map(|piece| piece.range.end - piece.range.start).sum()
    }

    /// `content` has the planned size of the block at that position.
    #[must_use]
    pub fn hash(&self, position: usize, content: &[u8]) -> BlockDigests {
        let mut pieces = Vec::with_capacity(self.blocks[position].len());
        let mut rest = content;
        for piece in &self.blocks[position] {
            let file_bytes = usize::try_from(self.entries[piece.entry].bytes).unwrap_or(usize::MAX);
            if file_bytes > BLOCK_BYTES_MAX {
                pieces.push(large_file::subtree_at(piece.range.start, content));
                continue;
            }
            let (file, after) = rest.split_at(file_bytes);
            pieces.push(block::digest(file));
            rest = after;
        }
        BlockDigests { block: BlockRef::of(content), pieces }
    }

    /// The folder, with the fields of `owner` other than its digest. `hashed` has all blocks in order.
    ///
    /// # Errors
    /// The folder is too large.
    pub fn assemble(
        &self,
        hashed: &[BlockDigests],
        owner: FolderId,
    ) -> Result<AssembledFolder, Fault> {
        let mut entries = self.entries.clone();
        let mut pieces = hashed.iter().flat_map(|block| &block.pieces);
        for entry in entries.iter_mut().filter(|entry| entry.kind == EntryKind::File) {
            let count = (0..entry.bytes).step_by(BLOCK_BYTES_MAX).count();
            let own = Vec::from_iter(pieces.by_ref().take(count).map(|digest| digest.0));
            entry.digest = Some(match own.as_slice() {
                [] => block::digest(&[]),
                [whole] => Digest(*whole),
                subtrees => large_file::root(subtrees),
            });
        }
        let listing = listing_blocks(&entries);
        check_blocks((listing.len() + hashed.len()) as u64)?;
        let manifest = Manifest {
            listing: listing.iter().map(|it| BlockRef::of(it)).collect(),
            content: hashed.iter().map(|it| it.block).collect(),
        };
        let folder = Folder {
            id: FolderId { digest: block::digest(&manifest.encode()), ..owner },
            bytes: entries.iter().map(|entry| entry.bytes).sum(),
            files: count_files(&entries),
        };
        Ok(AssembledFolder { folder, manifest, listing })
    }
}
