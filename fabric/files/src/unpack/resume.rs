//! The partial copy of a file that an interrupted download has left.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;

use rustix::fs::{Mode, OFlags};

use crate::block::{self, BLOCK_BYTES_MAX, BlockRef};
use crate::directory::Directory;
use crate::manifest::Manifest;
use crate::pack::starts;
use crate::path;
use crate::select::SelectedEntry;

/// A later run has to write to a partial copy, whatever the mode of the file is.
const PARTIAL_MODE: u32 = 0o600;

/// The content blocks of a folder.
pub(crate) struct ContentBlocks {
    blocks: Vec<BlockRef>,
    /// The offset of each.
    pub(crate) starts: Vec<u64>,
}

impl ContentBlocks {
    pub(crate) fn of(manifest: &Manifest) -> Self {
        let starts = starts(manifest.content.iter().map(|block| block.bytes.into()));
        Self { blocks: manifest.content.clone(), starts }
    }

    /// The number of bytes at the start of the partial copy that are correct. Reads the disk.
    pub(crate) fn written_bytes(&self, directory: &Directory, file: &SelectedEntry) -> u64 {
        if file.entry.bytes <= BLOCK_BYTES_MAX as u64 {
            return 0;
        }
        let Ok(first) = self.starts.binary_search(&file.start) else { return 0 };
        let path = partial_path(&file.entry.path.0);
        let Ok(mut partial) = open_unshared(directory, &path, OFlags::RDONLY) else { return 0 };
        let mut written = 0;
        let mut content = Vec::new();
        for block in &self.blocks[first..] {
            content.resize(block.bytes as usize, 0);
            let end = written + u64::from(block.bytes);
            let is_read = end <= file.entry.bytes && partial.read_exact(&mut content).is_ok();
            if !is_read || BlockRef::of(&content) != *block {
                break;
            }
            written = end;
        }
        written
    }
}

/// The name is the same in each run, so that a run finds the file of an interrupted one.
pub(crate) fn partial_path(path: &[u8]) -> Vec<u8> {
    let suffix = block::digest(path).to_string();
    path::join(path::parent(path), format!(".spillway-{}", &suffix[..16]).as_bytes())
}

/// Opens and locks a partial copy, of which the first `kept_bytes` stay. Waits while another process
/// writes to it.
pub(crate) fn open_partial(
    directory: &Directory,
    path: &[u8],
    kept_bytes: u64,
) -> io::Result<File> {
    let file = loop {
        let file = open_or_create(directory, path)?;
        // Some network file systems have no locks.
        let _ = file.lock();
        // The holder of the lock may have renamed the file.
        let named = directory.open_file(path).and_then(|named| named.metadata());
        let inode = file.metadata()?.ino();
        match named {
            Ok(named) if named.ino() == inode => break file,
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(_) | Err(_) => {}
        }
    };
    if file.metadata()?.len() < kept_bytes {
        return Err(io::Error::other("another command has copied it meanwhile"));
    }
    file.set_len(kept_bytes)?;
    Ok(file)
}

fn open_or_create(directory: &Directory, path: &[u8]) -> io::Result<File> {
    let flags = OFlags::RDWR | OFlags::CREATE;
    open_unshared(directory, path, flags).or_else(|_| directory.create_file(path, PARTIAL_MODE))
}

fn open_unshared(directory: &Directory, path: &[u8], flags: OFlags) -> io::Result<File> {
    let mode = if flags.contains(OFlags::CREATE) { PARTIAL_MODE } else { 0 };
    // Without this flag, a named pipe would block.
    let flags = flags | OFlags::NONBLOCK;
    let file = File::from(directory.open_beneath(path, flags, Mode::from_raw_mode(mode))?);
    let metadata = file.metadata()?;
    // Another name of the file may lie outside the directory.
    if !metadata.is_file() || metadata.nlink() != 1 {
        return Err(io::Error::other("not a partial copy"));
    }
    Ok(file)
}
