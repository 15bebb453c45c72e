//! Computes the manifest of a directory, and reads its blocks from the files on demand.
//!
//! Small files share a block. Where a block ends depends on the file there and not on the files
//! before it, so a change of one file changes one or two blocks.

mod large_file;
pub mod planned;
pub mod segment;
pub mod split;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::panic::resume_unwind;
use std::thread;

use specs::codec::{Message, put_present};
use specs::fault::{Fault, FaultCode};
use specs::job::files::{Digest, Folder, FolderId};

use crate::block::{self, BLOCK_BYTES_MAX, BlockRef};
use crate::directory::{Directory, io_fault, threads_for};
use crate::manifest::{BLOCKS_MAX, Entry, EntryKind, Manifest, count_files};
use crate::path;
use crate::scan::{Skipped, reason_of};
use crate::send::FolderSource;

/// The mean size of a block of small files. A file of this size has blocks of its own.
pub const SHARED_BLOCK_BYTES: u64 = 512 << 10;
/// The mean number of entries in a listing block.
const LISTED_PER_BLOCK: u64 = 2_048;

/// A directory with its manifest.
pub struct PackedFolder {
    source: FileSource,
    manifest: Manifest,
    listing: Vec<Vec<u8>>,
    /// The files that have content, with the offset of each in the content of all.
    files: Vec<PackedFile>,
    /// The offset of each content block.
    block_starts: Vec<u64>,
    file_count: u64,
    /// Files that could not be opened, and are not part of the folder.
    pub skipped: Vec<Skipped>,
}

struct PackedFile {
    path: Vec<u8>,
    start: u64,
    bytes: u64,
    modified: u64,
    digest: Option<Digest>,
}

struct FileSource {
    directory: Directory,
    /// Has files that are read instead of those with the same paths.
    copies: Option<Directory>,
}

impl FileSource {
    fn open_file(&self, path: &[u8]) -> io::Result<File> {
        self.open_copy(path).map_or_else(|| self.directory.open_file(path), Ok)
    }

    fn open_copy(&self, path: &[u8]) -> Option<File> {
        self.copies.as_ref()?.open_file(path).ok()
    }
}

/// Consecutive entries with their digests and their content blocks.
#[derive(Default)]
struct HashedEntries {
    listed: Vec<Entry>,
    blocks: Vec<BlockRef>,
    skipped: Vec<Skipped>,
}

/// Cuts a stream of bytes into blocks.
#[derive(Default)]
struct BlockCutter {
    open: Vec<u8>,
    blocks: Vec<BlockRef>,
}

impl PackedFolder {
    /// Reads every file once. `entries` are those of a finished scan.
    ///
    /// # Errors
    /// A file has changed or cannot be read to its end, or the folder is too large.
    pub fn of(directory: &Directory, entries: &[Entry]) -> Result<Self, Fault> {
        Self::of_source(FileSource { directory: directory.clone(), copies: None }, entries, None)
    }

    /// For a directory that is being written. A file is read from `copies` if it is there. Any other
    /// large file is not read if it has the same size and time in `earlier`.
    ///
    /// # Errors
    /// As [`PackedFolder::of`].
    pub fn with_copies(
        directory: &Directory,
        copies: Directory,
        entries: &[Entry],
        earlier: Option<&Self>,
    ) -> Result<Self, Fault> {
        let source = FileSource { directory: directory.clone(), copies: Some(copies) };
        Self::of_source(source, entries, earlier)
    }

    fn of_source(
        source: FileSource,
        entries: &[Entry],
        earlier: Option<&Self>,
    ) -> Result<Self, Fault> {
        check_blocks(entries.iter().map(|it| it.bytes / BLOCK_BYTES_MAX as u64).sum())?;
        let HashedEntries { listed, blocks, skipped } =
            hash_in_parallel(&source, entries, earlier)?;
        let listing = listing_blocks(&listed);
        check_blocks((listing.len() + blocks.len()) as u64)?;
        Ok(Self {
            source,
            block_starts: starts(blocks.iter().map(|block| block.bytes.into())),
            manifest: Manifest {
                listing: listing.iter().map(|it| BlockRef::of(it)).collect(),
                content: blocks,
            },
            listing,
            file_count: count_files(&listed),
            files: packed_files(listed),
            skipped,
        })
    }

    /// The folder, with the fields of `owner` other than its digest.
    #[must_use]
    pub fn folder(&self, owner: FolderId) -> Folder {
        Folder {
            id: FolderId { digest: block::digest(&self.manifest.encode()), ..owner },
            bytes: self.files.last().map_or(0, |last| last.start + last.bytes),
            files: self.file_count,
        }
    }

    /// The digest and the blocks of a file that has blocks of its own, if it is unchanged.
    fn blocks_of(&self, entry: &Entry) -> Option<(Digest, &[BlockRef])> {
        let position = self.files.binary_search_by(|it| it.path.cmp(&entry.path.0)).ok()?;
        let PackedFile { start, bytes, modified, digest, .. } = self.files[position];
        if bytes < SHARED_BLOCK_BYTES || bytes != entry.bytes || modified != entry.modified {
            return None;
        }
        let first = self.block_starts.partition_point(|it| *it < start);
        let end = self.block_starts.partition_point(|it| *it < start + bytes);
        Some((digest?, &self.manifest.content[first..end]))
    }

    /// The files from the one that has the byte at `start`.
    fn files_from(&self, start: u64) -> &[PackedFile] {
        &self.files[self.files.partition_point(|file| file.start + file.bytes <= start)..]
    }

    fn read_content(&self, start: u64, mut rest: &mut [u8]) -> Result<(), Fault> {
        let end = start + rest.len() as u64;
        for file in self.files_from(start).iter().take_while(|file| file.start < end) {
            let offset = start.saturating_sub(file.start);
            let len = usize::try_from(file.bytes - offset).unwrap_or(usize::MAX).min(rest.len());
            let (piece, after) = rest.split_at_mut(len);
            let read =
                self.source.open_file(&file.path).and_then(|it| it.read_exact_at(piece, offset));
            read.map_err(|error| read_fault(&file.path, &error))?;
            rest = after;
        }
        Ok(())
    }
}

impl FolderSource for PackedFolder {
    fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    fn read_block(&self, position: u32) -> Result<Vec<u8>, Fault> {
        let encoded = self.read_unverified(position)?;
        if let Some(index) = (position as usize).checked_sub(self.listing.len())
            && self.manifest.content[index].decode_block(&encoded).is_err()
        {
            let first = self.files_from(self.block_starts[index]).first();
            let path = first.map_or(&[][..], |file| &file.path);
            return Err(changed(&format!("`{}` or a file after it", path::display(path))));
        }
        Ok(encoded)
    }

    fn read_unverified(&self, position: u32) -> Result<Vec<u8>, Fault> {
        let Some(index) = (position as usize).checked_sub(self.listing.len()) else {
            return Ok(block::encode(&self.listing[position as usize]));
        };
        let start = self.block_starts[index];
        block::encode_with(self.manifest.content[index], |content| {
            self.source.directory.with_own_rights(|_| self.read_content(start, content))
        })
    }
}

/// The shares of the threads end where a block ends, so the result does not depend on their number.
/// A new thread has the rights of the calling one.
fn hash_in_parallel(
    source: &FileSource,
    entries: &[Entry],
    earlier: Option<&PackedFolder>,
) -> Result<HashedEntries, Fault> {
    let share_min = entries.len().div_ceil(threads_for(entries.len()));
    thread::scope(|scope| {
        let mut threads = Vec::new();
        let mut rest = entries;
        while let Some(more) = rest.iter().skip(share_min).position(ends_block) {
            let (share, after) = rest.split_at(share_min + more + 1);
            let thread =
                thread::Builder::new().spawn_scoped(scope, move || hash(source, share, earlier));
            let Ok(thread) = thread else { break };
            threads.push(thread);
            rest = after;
        }
        let last = hash(source, rest, earlier);
        let shares = threads.into_iter().map(|it| it.join().unwrap_or_else(|it| resume_unwind(it)));
        let mut all = HashedEntries::default();
        for share in shares.chain([last]) {
            let HashedEntries { listed, blocks, skipped } = share?;
            all.listed.extend(listed);
            all.blocks.extend(blocks);
            all.skipped.extend(skipped);
        }
        Ok(all)
    })
}

fn hash(
    source: &FileSource,
    entries: &[Entry],
    earlier: Option<&PackedFolder>,
) -> Result<HashedEntries, Fault> {
    let mut cutter = BlockCutter::default();
    let mut listed = Vec::with_capacity(entries.len());
    let mut skipped = Vec::new();
    for mut entry in entries.iter().cloned() {
        let known = earlier.and_then(|it| it.blocks_of(&entry));
        if let Some((digest, blocks)) = known.filter(|_| source.open_copy(&entry.path.0).is_none())
        {
            cutter.cut();
            cutter.blocks.extend(blocks);
            entry.digest = Some(digest);
        } else if entry.kind == EntryKind::File {
            match source.open_file(&entry.path.0) {
                Ok(file) => entry.digest = Some(cutter.add_file(&file, &entry)?),
                Err(error) => {
                    skipped.push(Skipped { path: entry.path.0, reason: reason_of(&error) });
                    continue;
                }
            }
        }
        listed.push(entry);
    }
    cutter.cut();
    Ok(HashedEntries { listed, blocks: cutter.blocks, skipped })
}

fn ends_block(entry: &Entry) -> bool {
    path_hash(&entry.path.0) % SHARED_BLOCK_BYTES < entry.bytes
}

impl BlockCutter {
    fn add_file(&mut self, file: &File, entry: &Entry) -> Result<Digest, Fault> {
        let path = &entry.path.0;
        let is_large = entry.bytes >= SHARED_BLOCK_BYTES;
        if is_large || self.open.len() as u64 + entry.bytes > BLOCK_BYTES_MAX as u64 {
            self.cut();
        }
        let digest = self.add_content(file, entry.bytes).map_err(|it| read_fault(path, &it))?;
        if file.read_at(&mut [0], entry.bytes).map_err(|error| read_fault(path, &error))? > 0 {
            return Err(changed(&format!("`{}`", path::display(path))));
        }
        if ends_block(entry) {
            self.cut();
        }
        Ok(digest)
    }

    fn add_content(&mut self, file: &File, bytes: u64) -> io::Result<Digest> {
        let Some(len) = usize::try_from(bytes).ok().filter(|len| *len <= BLOCK_BYTES_MAX) else {
            return large_file::hash(file, bytes, &mut self.blocks);
        };
        let begin = self.open.len();
        self.open.resize(begin + len, 0);
        file.read_exact_at(&mut self.open[begin..], 0)?;
        let content = BlockRef::of(&self.open[begin..]);
        if bytes >= SHARED_BLOCK_BYTES {
            // The file is the whole block.
            self.blocks.push(content);
            self.open.clear();
        }
        Ok(content.digest)
    }

    fn cut(&mut self) {
        if !self.open.is_empty() {
            self.blocks.push(BlockRef::of(&self.open));
            self.open.clear();
        }
    }
}

fn listing_blocks(entries: &[Entry]) -> Vec<Vec<u8>> {
    let mut blocks = Vec::new();
    let mut open = Vec::new();
    for entry in entries {
        put_present(entry, 1, &mut open);
        if path_hash(&entry.path.0).is_multiple_of(LISTED_PER_BLOCK)
            || open.len() > BLOCK_BYTES_MAX / 2
        {
            blocks.push(std::mem::take(&mut open));
        }
    }
    blocks.extend(Some(open).filter(|open| !open.is_empty()));
    blocks
}

fn packed_files(mut entries: Vec<Entry>) -> Vec<PackedFile> {
    entries.retain(|entry| entry.bytes > 0);
    let starts = starts(entries.iter().map(|entry| entry.bytes));
    let files = entries.into_iter().zip(starts);
    let files = files.map(|(Entry { path, bytes, modified, digest, .. }, start)| PackedFile {
        path: path.0,
        start,
        bytes,
        modified,
        digest,
    });
    files.collect()
}

/// The offsets of consecutive pieces with these sizes.
pub fn starts(sizes: impl Iterator<Item = u64>) -> Vec<u64> {
    sizes.scan(0, |next, size| Some(std::mem::replace(next, *next + size))).collect()
}

fn path_hash(path: &[u8]) -> u64 {
    block::digest(path).0.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

fn check_blocks(count: u64) -> Result<(), Fault> {
    if count <= BLOCKS_MAX as u64 {
        return Ok(());
    }
    let message = format!(
        "the files need more than {BLOCKS_MAX} blocks of at most 4 MiB, which is the limit"
    );
    Err(Fault::new(FaultCode::InvalidArgument, message))
}

fn read_fault(path: &[u8], error: &io::Error) -> Fault {
    if [io::ErrorKind::UnexpectedEof, io::ErrorKind::NotFound].contains(&error.kind()) {
        return changed(&format!("`{}`", path::display(path)));
    }
    io_fault("read", path, error)
}

fn changed(what: &str) -> Fault {
    Fault::new(FaultCode::Internal, format!("{what} has changed while it was read"))
}
