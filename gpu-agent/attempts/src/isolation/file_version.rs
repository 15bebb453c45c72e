//! Detects that a file or a directory has changed, without reading it.

use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FileVersion {
    path: PathBuf,
    len: u64,
    modified: SystemTime,
}

impl FileVersion {
    /// None if the path does not exist.
    pub(super) fn of(path: PathBuf) -> Option<Self> {
        let file = fs::metadata(&path).ok()?;
        Some(Self { path, len: file.len(), modified: file.modified().ok()? })
    }
}
