//! Writing files that must still be there after a crash, and some that must only outlast this process.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

/// Ending of a file that is being written.
const DRAFT_ENDING: &str = "tmp";
/// Room for a small file.
pub(crate) const ROOM_BYTES: u16 = 4_096;

/// Replaces a file at once and durably: a crash leaves the old one or the new one.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let draft = path.with_extension(DRAFT_ENDING);
    let mut file = private().write(true).create(true).truncate(true).open(&draft)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&draft, path)?;
    path.parent().map_or(Ok(()), sync)
}

/// Replaces a file as [`replace`] does, also when the disk is full: in room that was made before.
pub(crate) fn replace_in_room(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let (draft, file) = draft_in_room(path, bytes)?;
    file.sync_all()?;
    fs::rename(draft, path)?;
    path.parent().map_or(Ok(()), sync)?;
    // For the next time; the disk may have none.
    let _ = reserve(path, ROOM_BYTES);
    Ok(())
}

/// Makes room for a file that will be written when the disk may be full.
pub(crate) fn reserve(path: &Path, len: u16) -> io::Result<()> {
    let draft = path.with_extension(DRAFT_ENDING);
    let mut file = private().write(true).create_new(true).open(&draft)?;
    let made = match fallocate(&file, FallocateFlags::empty(), 0, u64::from(len)) {
        // Some disks make room only for what has come to them.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
            file.write_all(&vec![0; usize::from(len)]).and_then(|()| file.sync_all())
        }
        other => other.map_err(io::Error::from),
    };
    if made.is_err() {
        // Or the next try would take it for room.
        let _ = fs::remove_file(draft);
    }
    made
}

/// Writes a file at once, in the room that [`reserve`] made, if there is any. A loss of power may take it.
pub(crate) fn fill(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let (draft, _file) = draft_in_room(path, bytes)?;
    fs::rename(draft, path)
}

fn draft_in_room(path: &Path, bytes: &[u8]) -> io::Result<(PathBuf, File)> {
    let draft = path.with_extension(DRAFT_ENDING);
    let mut file = private().write(true).create(true).truncate(false).open(&draft)?;
    file.write_all(bytes)?;
    file.set_len(u64::try_from(bytes.len()).unwrap_or(u64::MAX))?;
    Ok((draft, file))
}

/// Makes a file's content durable, or a directory's entries.
pub(crate) fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Files of an agent hold what tenants wrote; nobody else reads them.
pub(crate) fn private() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}
