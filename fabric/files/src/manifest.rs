//! The description of a folder, and the rules that every received description has to meet.
//!
//! ```text
//!   manifest ─┬─ listing blocks: the entries, ordered by path
//!             └─ content blocks: the bytes of all regular files in that order, without gaps
//! ```
//!
//! A folder is identified by the digest of its encoded manifest.

use std::collections::BTreeSet;

use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::job::files::{Digest, Folder};

use crate::block::{BLOCK_BYTES_MAX, BlockRef, digest};
use crate::path;

/// Most entries of a folder.
pub const ENTRIES_MAX: usize = 2_000_000;
/// Most blocks of a folder: 1.4 TiB in large files. Its manifest has to fit into one message.
pub const BLOCKS_MAX: usize = 380_000;
pub(crate) const LISTING_BYTES_MAX: u64 = 512 << 20;
/// Most bytes of a path in a refusal. A received path may be as long as a block.
const SHOWN_BYTES_MAX: usize = 200;
/// The permission bits. Set-uid, set-gid and sticky bits do not travel.
pub const MODE_BITS: u32 = 0o777;

specs::enumeration! {
    pub enum EntryKind {
        1 => File = "file",
        2 => Directory = "directory",
        3 => Link = "link",
    }
}

specs::message! {
    #[derive(Default)]
    pub struct Manifest {
        1 => listing: Vec<BlockRef>,
        2 => content: Vec<BlockRef>,
    }

    pub struct Entry {
        1 => path: Blob,
        2 => kind: EntryKind,
        3 => mode: u32,
        /// Zero unless it is a file.
        4 => bytes: u64,
        /// The digest of a file's content.
        5 => digest: Option<Digest>,
        /// Empty unless it is a link.
        6 => target: Blob,
        /// When it was modified, in nanoseconds since 1970. Zero in an upload, which depends on
        /// content alone, and for the directories and links of earlier releases.
        7 => modified: u64,
    }

    /// The content of one listing block.
    pub struct ListingBlock {
        1 => entries: Vec<Entry>,
    }
}

impl Manifest {
    /// Decodes and checks the manifest of a folder.
    ///
    /// # Errors
    /// It is not that folder's, or exceeds a limit.
    pub fn read(bytes: &[u8], folder: &Folder) -> Result<Self, Fault> {
        if digest(bytes) != folder.id.digest {
            return Err(invalid("it does not match the folder's digest"));
        }
        let manifest: Self = decode_exactly(bytes)?;
        if manifest.blocks().count() > BLOCKS_MAX || total(&manifest.listing) > LISTING_BYTES_MAX {
            return Err(invalid("the folder is too large"));
        }
        if manifest.blocks().any(|block| !(1..=BLOCK_BYTES_MAX).contains(&(block.bytes as usize))) {
            return Err(invalid("a block is empty or too large"));
        }
        if total(&manifest.content) != folder.bytes {
            return Err(invalid("its blocks do not have the folder's size"));
        }
        Ok(manifest)
    }

    /// The listing blocks, then the content blocks. Messages name a block by its position here.
    pub fn blocks(&self) -> impl Iterator<Item = &BlockRef> {
        self.listing.iter().chain(&self.content)
    }

    #[must_use]
    pub fn block(&self, position: u32) -> Option<BlockRef> {
        let position = position as usize;
        match position.checked_sub(self.listing.len()) {
            None => self.listing.get(position).copied(),
            Some(position) => self.content.get(position).copied(),
        }
    }
}

/// An unknown field could change what a folder means, so it is refused and not skipped.
fn decode_exactly<M: Message>(bytes: &[u8]) -> Result<M, Fault> {
    let message = M::decode(bytes).map_err(|error| invalid(&error.to_string()))?;
    if message.encode() != bytes {
        return Err(invalid("it has fields that this release does not know"));
    }
    Ok(message)
}

fn total(blocks: &[BlockRef]) -> u64 {
    blocks.iter().map(|block| u64::from(block.bytes)).sum()
}

/// Decodes and checks the entries of a folder from the content of its listing blocks.
///
/// # Errors
/// The first error of `blocks`, or the first rule that an entry breaks.
pub fn read_listing(
    folder: &Folder,
    blocks: impl IntoIterator<Item = Result<Vec<u8>, Fault>>,
) -> Result<Vec<Entry>, Fault> {
    let mut entries = Vec::new();
    for block in blocks {
        let block: ListingBlock = decode_exactly(&block?)?;
        entries.extend(block.entries);
        if entries.len() > ENTRIES_MAX {
            return Err(invalid(&format!("it has more than {ENTRIES_MAX} entries")));
        }
    }
    let mut directories: BTreeSet<&[u8]> = BTreeSet::from([&b""[..]]);
    let mut previous: &[u8] = b"";
    for entry in &entries {
        check_entry(entry, previous, &directories).map_err(|why| invalid_entry(entry, why))?;
        previous = &entry.path.0;
        if entry.kind == EntryKind::Directory {
            directories.insert(previous);
        }
    }
    let bytes = entries.iter().try_fold(0_u64, |sum, entry| sum.checked_add(entry.bytes));
    if bytes != Some(folder.bytes) || count_files(&entries) != folder.files {
        return Err(invalid("its entries do not have the folder's size"));
    }
    Ok(entries)
}

/// The number of regular files and links.
#[must_use]
pub fn count_files(entries: &[Entry]) -> u64 {
    entries.iter().filter(|entry| entry.kind != EntryKind::Directory).count() as u64
}

fn check_entry(
    entry: &Entry,
    previous: &[u8],
    directories: &BTreeSet<&[u8]>,
) -> Result<(), &'static str> {
    let path = entry.path.0.as_slice();
    path::check(path)?;
    if path <= previous {
        return Err("is listed twice, or out of order");
    }
    if !directories.contains(path::parent(path)) {
        return Err("is not below a directory of the folder");
    }
    if entry.mode & !MODE_BITS != 0 {
        return Err("has a mode with more than permission bits");
    }
    let is_file = entry.kind == EntryKind::File;
    if is_file != entry.digest.is_some() || (!is_file && entry.bytes > 0) {
        return Err("has a size or a digest that does not fit its kind");
    }
    if entry.kind != EntryKind::Link && !entry.target.0.is_empty() {
        return Err("has a target that does not fit its kind");
    }
    if entry.kind == EntryKind::Link && !path::is_safe_link(path, &entry.target.0) {
        return Err("is a link that leads outside the folder");
    }
    Ok(())
}

fn invalid_entry(entry: &Entry, why: &str) -> Fault {
    let path = &entry.path.0;
    let shown = path::display(&path[..path.len().min(SHOWN_BYTES_MAX)]);
    let ellipsis = if path.len() > SHOWN_BYTES_MAX { "…" } else { "" };
    invalid(&format!("`{shown}{ellipsis}` {why}"))
}

fn invalid(why: &str) -> Fault {
    Fault::new(FaultCode::InvalidArgument, format!("the manifest is not valid: {why}"))
}
