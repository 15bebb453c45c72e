//! Writes selected entries of remote folders into a directory.

use std::collections::BTreeSet;
use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::time::{Duration, SystemTime};

use futures::{StreamExt, stream};
use specs::fault::{Fault, FaultCode};
use specs::job::files::Digest;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};

use crate::directory::{Directory, io_fault};
use crate::fetch::RemoteFolder;
use crate::manifest::{Entry, EntryKind, MODE_BITS};
use crate::pack::starts;
use crate::path;
use crate::select::{SelectedEntry, Selection};
use crate::send::{BLOCKS_IN_FLIGHT, BYTES_IN_FLIGHT};

/// The mode of the directories above the destination.
const PARENT_MODE: u32 = 0o755;
/// Blocks that wait for the disk.
const QUEUE_BLOCKS: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnpackMode {
    /// The directory is discarded after a failure, so files are written in place.
    Fresh,
    /// Each file appears complete or not at all. A file that has the right content is not fetched.
    Update,
}

/// Consecutive content of a part.
struct FetchedBlock {
    start: u64,
    content: Vec<u8>,
}

/// Writes the selection at the path `to`. Existing files of the same names are replaced.
///
/// # Errors
/// A block cannot be fetched, a file does not match its digest, or the disk refuses.
pub async fn unpack(
    parts: &[RemoteFolder],
    selection: Selection,
    directory: &Directory,
    to: &[u8],
    mode: UnpackMode,
) -> Result<(), Fault> {
    let to = to.to_vec();
    let files = directory.run(move |it| create_structure(it, selection.entries, &to, mode)).await?;
    let mut by_part = vec![Vec::new(); parts.len()];
    for file in files {
        by_part[file.part].push(file);
    }
    for (part, files) in parts.iter().zip(by_part).filter(|(_, files)| !files.is_empty()) {
        unpack_files(part, files, directory, mode).await?;
    }
    Ok(())
}

/// Creates directories and links. Returns the files that have to be written.
fn create_structure(
    directory: &Directory,
    entries: Vec<SelectedEntry>,
    to: &[u8],
    mode: UnpackMode,
) -> Result<Vec<SelectedEntry>, Fault> {
    let has_root = entries.first().is_some_and(|first| first.entry.path.0.is_empty());
    for parent in path::ancestors(to).chain(Some(to).filter(|to| !has_root && !to.is_empty())) {
        directory
            .create_directory(parent, PARENT_MODE)
            .map_err(|it| io_fault("create", parent, &it))?;
    }
    let mut files = Vec::new();
    for mut selected in entries {
        selected.entry.path.0 = path::join(to, &selected.entry.path.0);
        let entry = &selected.entry;
        let path = &entry.path.0;
        let created = match entry.kind {
            EntryKind::Directory if path.is_empty() => Ok(()),
            EntryKind::Directory => directory.create_directory(path, entry.mode),
            EntryKind::Link => directory.create_link(entry),
            EntryKind::File => {
                if mode == UnpackMode::Fresh || !keep_existing(directory, entry) {
                    files.push(selected);
                }
                continue;
            }
        };
        created.map_err(|error| io_fault("create", path, &error))?;
    }
    Ok(files)
}

/// Gives an existing file with the entry's content the entry's mode. False if it has to be written.
fn keep_existing(directory: &Directory, entry: &Entry) -> bool {
    let Ok(file) = directory.open_file(&entry.path.0) else { return false };
    let Ok(metadata) = file.metadata() else { return false };
    if metadata.len() != entry.bytes || !has_digest(&file, entry) {
        return false;
    }
    if metadata.mode() & MODE_BITS == entry.mode {
        return true;
    }
    // Another name of the file may lie outside the directory.
    metadata.nlink() == 1 && file.set_permissions(Permissions::from_mode(entry.mode)).is_ok()
}

fn has_digest(file: &File, entry: &Entry) -> bool {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(file).is_ok()
        && entry.digest == Some(Digest(*hasher.finalize().as_bytes()))
}

/// `files` are ordered by their offsets.
async fn unpack_files(
    part: &RemoteFolder,
    files: Vec<SelectedEntry>,
    directory: &Directory,
    mode: UnpackMode,
) -> Result<(), Fault> {
    let starts = starts(part.manifest.content.iter().map(|block| block.bytes.into()));
    let mut needed = BTreeSet::new();
    for file in files.iter().filter(|file| file.entry.bytes > 0) {
        let first = starts.partition_point(|start| *start <= file.start) - 1;
        needed
            .extend(first..starts.partition_point(|start| *start < file.start + file.entry.bytes));
    }
    let (sender, receiver) = mpsc::channel(QUEUE_BLOCKS);
    let writing = directory.run(move |directory| {
        let mut content =
            ContentReader { receiver, block: FetchedBlock { start: 0, content: Vec::new() } };
        files.iter().try_for_each(|file| write_file(directory, file, &mut content, mode))
    });
    let fetching = async move {
        let window = Semaphore::new(BYTES_IN_FLIGHT);
        let blocks =
            stream::iter(needed).map(|index| fetch_block(part, index, starts[index], &window));
        let mut blocks = blocks.buffered(BLOCKS_IN_FLIGHT);
        while let Some(fetched) = blocks.next().await {
            let (block, _permit) = fetched?;
            if sender.send(block).await.is_err() {
                break;
            }
        }
        Ok::<(), Fault>(())
    };
    let (fetched, written) = futures::join!(fetching, writing);
    fetched.and(written)
}

/// Permits are granted in the order of the blocks, so the next block never waits for later ones.
async fn fetch_block<'a>(
    part: &RemoteFolder,
    index: usize,
    start: u64,
    window: &'a Semaphore,
) -> Result<(FetchedBlock, Option<SemaphorePermit<'a>>), Fault> {
    let block = part.manifest.content[index];
    let permit = tokio::task::unconstrained(window.acquire_many(block.bytes)).await.ok();
    let position = u32::try_from(part.manifest.listing.len() + index).unwrap_or(u32::MAX);
    Ok((FetchedBlock { start, content: part.block(position, block).await? }, permit))
}

struct ContentReader {
    receiver: mpsc::Receiver<FetchedBlock>,
    block: FetchedBlock,
}

impl ContentReader {
    /// At least one and at most `len` bytes from `offset` on. Offsets only grow.
    fn read(&mut self, offset: u64, len: u64) -> io::Result<&[u8]> {
        while self.block.start + self.block.content.len() as u64 <= offset {
            self.block = self.receiver.blocking_recv().ok_or(io::ErrorKind::UnexpectedEof)?;
        }
        let begin = usize::try_from(offset - self.block.start).unwrap_or(usize::MAX);
        let rest = &self.block.content[begin..];
        Ok(&rest[..rest.len().min(usize::try_from(len).unwrap_or(usize::MAX))])
    }
}

fn write_file(
    directory: &Directory,
    file: &SelectedEntry,
    content: &mut ContentReader,
    mode: UnpackMode,
) -> Result<(), Fault> {
    let entry = &file.entry;
    let path = &entry.path.0;
    // The name is the same in each run, so that a run replaces the file of an interrupted one.
    let temporary = (mode == UnpackMode::Update).then(|| {
        let suffix = crate::block::digest(path).to_string();
        path::join(path::parent(path), format!(".spillway-{}", &suffix[..16]).as_bytes())
    });
    let written_at = temporary.as_ref().unwrap_or(path);
    let target = directory
        .create_file(written_at, entry.mode)
        .map_err(|it| io_fault("create", path, &it))?;
    let outcome = match fill(target, file, content) {
        Ok(digest) if entry.digest != Some(digest) => {
            let message = format!("`{}` does not match its digest", path::display(path));
            Err(Fault::new(FaultCode::InvalidArgument, message))
        }
        Ok(_) if temporary.is_none() => Ok(()),
        Ok(_) => directory.rename(written_at, path).map_err(|it| io_fault("replace", path, &it)),
        Err(error) => Err(io_fault("write", path, &error)),
    };
    if outcome.is_err() {
        let _ = directory.remove_file(written_at);
    }
    outcome
}

fn fill(mut target: File, file: &SelectedEntry, content: &mut ContentReader) -> io::Result<Digest> {
    let mut hasher = blake3::Hasher::new();
    let mut written = 0;
    while written < file.entry.bytes {
        let bytes = content.read(file.start + written, file.entry.bytes - written)?;
        hasher.update(bytes);
        target.write_all(bytes)?;
        written += bytes.len() as u64;
    }
    set_modified(&target, &file.entry)?;
    Ok(Digest(*hasher.finalize().as_bytes()))
}

/// Gives a file the entry's modification time, if it has one.
///
/// # Errors
/// Any error of the system.
pub fn set_modified(file: &File, entry: &Entry) -> io::Result<()> {
    if entry.modified == 0 {
        return Ok(());
    }
    file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_nanos(entry.modified))
}
