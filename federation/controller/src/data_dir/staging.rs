//! Creates a data directory atomically, for `init`, `controller add` and `restore`.
//!
//! The directory may be a mount point, so it cannot be renamed into place. Instead a marker file is
//! created first, and renamed to `controller.toml` last.
//!
//! # Invariants
//! * The marker and `controller.toml` never exist together. Files are only deleted while the marker
//!   exists, so never from a directory in which a controller has run.
//! * The marker is deleted after the files that it covers.

use std::ffi::OsStr;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use fabric_daemon::private;
use federation_raft::is_restored_archive_file;
use federation_wal::LOCK_FILE;
use specs::fault::FaultCode;

use crate::data_dir::layout::{CONFIG_FILE, JOINING_DIR};
use crate::data_dir::store_config::STORE_DIR;
use crate::error::ControllerError;

/// Exists while the directory is incomplete.
pub(crate) const MARKER: &str = "unfinished-setup";
/// All entries that a setup writes besides the marker.
const PARTS: [&str; 12] = [
    "authority",
    "authority-sources",
    "authority-sources.tmp",
    "identity",
    "admin",
    "wal",
    "snapshots",
    ARCHIVE,
    "audit",
    "usage",
    "founding.pb",
    "founding.tmp",
];
const ARCHIVE: &str = "archive";
/// Entries that do not make a directory occupied: that of a new file system, that of a pending
/// `controller add`, and a store that the new controller may adopt.
const IGNORED: [&str; 3] = ["lost+found", JOINING_DIR, STORE_DIR];

/// Exclusive access to a future data directory. Dropping it deletes the written files.
pub(crate) struct Setup {
    dir: PathBuf,
    /// Holds the lock against other setups.
    handle: File,
    created_dir: bool,
    is_writing: bool,
}

/// A directory that lacks only its `controller.toml`. Dropping it deletes the written files.
#[must_use = "the directory is removed unless it is committed"]
pub struct Staged<T> {
    setup: Setup,
    config: String,
    outcome: T,
}

impl<T> Staged<T> {
    pub fn outcome(&self) -> &T {
        &self.outcome
    }

    /// Turns the directory into a data directory, in one atomic step.
    ///
    /// # Errors
    /// An IO error; the directory is then as it was before the setup.
    pub fn commit(mut self) -> Result<T, ControllerError> {
        let path = self.setup.dir.join(CONFIG_FILE);
        let committed = self.setup.commit(&self.config);
        committed.map_err(|error| ControllerError::file("write", &path, error))?;
        Ok(self.outcome)
    }
}

impl Setup {
    /// Creates the directory if it is missing, locks it, and removes what an interrupted setup
    /// left.
    pub(crate) fn claim(dir: &Path) -> Result<Self, ControllerError> {
        let created_dir = !dir.exists();
        private::create_dir(dir).map_err(|error| ControllerError::file("make", dir, error))?;
        let handle = File::open(dir).map_err(|error| ControllerError::file("read", dir, error))?;
        // Some network file systems cannot lock a directory. That alone is no reason to refuse.
        if matches!(handle.try_lock(), Err(TryLockError::WouldBlock)) {
            let message = format!("another command is setting up {}", dir.display());
            return Err(ControllerError::new(FaultCode::Conflict, message)
                .hint("wait until it has finished; nothing was changed"));
        }
        check_unoccupied(dir)?;
        if dir.join(MARKER).exists() {
            remove_parts(dir).map_err(|error| ControllerError::file("clean up", dir, error))?;
        }
        Ok(Self { dir: dir.to_owned(), handle, created_dir, is_writing: false })
    }

    /// Must precede the first write of any of the [`PARTS`].
    pub(crate) fn begin(&mut self) -> Result<(), ControllerError> {
        let marker = self.dir.join(MARKER);
        self.is_writing = true;
        let created = File::create(&marker).and_then(|_| self.handle.sync_all());
        created.map_err(|error| ControllerError::file("write", &marker, error))
    }

    /// Ends the writing. `config` is the text of `controller.toml`.
    pub(crate) fn stage<T>(self, config: String, outcome: T) -> Staged<T> {
        Staged { setup: self, config, outcome }
    }

    fn commit(&mut self, config: &str) -> io::Result<()> {
        let marker = self.dir.join(MARKER);
        let mut file = File::create(&marker)?;
        file.write_all(config.as_bytes())?;
        file.sync_all()?;
        self.handle.sync_all()?;
        let path = self.dir.join(CONFIG_FILE);
        fs::rename(&marker, &path)?;
        if let Err(error) = self.handle.sync_all() {
            fs::rename(&path, &marker)?;
            return Err(error);
        }
        self.is_writing = false;
        Ok(())
    }
}

impl Drop for Setup {
    fn drop(&mut self) {
        if self.is_writing && self.dir.join(MARKER).exists() {
            // On failure the marker stays, and the next setup removes the rest.
            let _ = remove_parts(&self.dir);
        }
        if self.created_dir {
            // Fails, as intended, unless the directory is empty.
            let _ = fs::remove_dir(&self.dir);
        }
    }
}

/// Checks, without changing anything, that a setup may use the directory.
pub(crate) fn check_unoccupied(dir: &Path) -> Result<(), ControllerError> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(ControllerError::file("read", dir, error)),
    };
    let path_text = dir.display();
    if dir.join(CONFIG_FILE).exists() {
        let message = format!("{path_text} belongs to a controller");
        return Err(ControllerError::new(FaultCode::Conflict, message).hint(format!(
            "`federation serve --dir {path_text}` runs it; for another one choose an empty directory"
        )));
    }
    let has_marker = dir.join(MARKER).exists();
    let is_free = entries.flatten().all(|entry| is_disposable(&entry.file_name(), has_marker));
    if is_free && !has_archived_jobs(dir) {
        return Ok(());
    }
    Err(ControllerError::new(FaultCode::Conflict, format!("{path_text} is not empty"))
        .hint("choose an empty directory; nothing was changed"))
}

fn is_disposable(name: &OsStr, has_marker: bool) -> bool {
    let name = name.to_str().unwrap_or_default();
    IGNORED.contains(&name) || (has_marker && (name == MARKER || PARTS.contains(&name)))
}

/// True if an operator has copied files into the archive. They may be the only copy.
fn has_archived_jobs(dir: &Path) -> bool {
    let entries = fs::read_dir(dir.join(ARCHIVE)).into_iter().flatten().flatten();
    let mut names = entries.map(|entry| entry.file_name());
    names.any(|name| name != LOCK_FILE && !is_restored_archive_file(&name.to_string_lossy()))
}

fn remove_parts(dir: &Path) -> io::Result<()> {
    for part in PARTS {
        let path = dir.join(part);
        match fs::symlink_metadata(&path) {
            Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(&path)?,
            Ok(_) => fs::remove_file(&path)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    File::open(dir)?.sync_all()?;
    fs::remove_file(dir.join(MARKER))
}
