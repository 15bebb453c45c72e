//! The agent's private files, and the space that is reserved to replace them on a full disk.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use fabric_quic::atomic_file::{self, Flush, PRIVATE_MODE};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

/// The extension of a file that is being written.
const DRAFT_ENDING: &str = "tmp";
/// The space that is reserved for a small file.
pub(crate) const RESERVED_BYTES: u16 = 4_096;

/// Replaces a file atomically and durably: a crash leaves the old content or the new.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    atomic_file::replace(path, &path.with_extension(DRAFT_ENDING), PRIVATE_MODE, Flush::All, bytes)
}

/// Like [`replace`], but writes into reserved space, so that it also works on a full disk.
pub fn replace_reserved(path: &Path, bytes: &[u8]) -> io::Result<()> {
    overwrite_draft(path, Flush::All, bytes)?;
    // For the next call; fails if the disk is full.
    let _ = reserve(path, RESERVED_BYTES);
    Ok(())
}

/// Creates the empty file that [`fill`] writes and renames to `path`.
pub fn create_draft(path: &Path) -> io::Result<File> {
    private().write(true).create_new(true).open(path.with_extension(DRAFT_ENDING))
}

/// Reserves space for a file that will be written when the disk may be full.
pub fn reserve(path: &Path, len: u16) -> io::Result<()> {
    let mut file = create_draft(path)?;
    let made = match fallocate(&file, FallocateFlags::empty(), 0, u64::from(len)) {
        // Some file systems allocate space only for data that was written to them.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
            file.write_all(&vec![0; usize::from(len)]).and_then(|()| file.sync_all())
        }
        other => other.map_err(io::Error::from),
    };
    if made.is_err() {
        // Otherwise the next call would mistake the file for reserved space.
        let _ = fs::remove_file(path.with_extension(DRAFT_ENDING));
    }
    made
}

/// Writes a file atomically, into the space from [`reserve`] if there is any. Does not sync, so a
/// power loss may lose it.
pub fn fill(path: &Path, bytes: &[u8]) -> io::Result<()> {
    overwrite_draft(path, Flush::Nothing, bytes)
}

/// Writes into the existing draft, whose blocks are already allocated, and renames it.
fn overwrite_draft(path: &Path, flush: Flush, bytes: &[u8]) -> io::Result<()> {
    let draft = path.with_extension(DRAFT_ENDING);
    let mut file = private().write(true).create(true).truncate(false).open(&draft)?;
    file.write_all(bytes)?;
    file.set_len(u64::try_from(bytes.len()).unwrap_or(u64::MAX))?;
    atomic_file::commit(path, &draft, &file, flush)
}

/// Makes a file's content durable, or a directory's entries.
pub fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Opens files for the owner alone: an agent's files hold the output of tenants.
pub fn private() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(PRIVATE_MODE);
    options
}
