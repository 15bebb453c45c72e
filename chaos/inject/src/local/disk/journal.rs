//! An undo log of the changes that a power loss would discard.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

/// A change that is not synced yet, and how to undo it.
pub(super) enum Change {
    /// Bytes of a file, as they were before.
    Data {
        inode: u64,
        file: Arc<File>,
        offset: u64,
        old: Vec<u8>,
        old_length: u64,
    },
    Added {
        folder: u64,
        path: PathBuf,
    },
    /// The file was moved to `kept`, in the folder of removed files.
    Removed {
        folder: u64,
        path: PathBuf,
        kept: PathBuf,
    },
    Moved {
        folders: [u64; 2],
        from: PathBuf,
        to: PathBuf,
    },
}

/// Changes in the order in which they were made.
#[derive(Default)]
pub(super) struct Journal(Vec<Change>);

impl Journal {
    pub(super) fn add(&mut self, change: Change) {
        self.0.push(change);
    }

    /// A file's data has become durable.
    pub(super) fn file_synced(&mut self, synced: u64) {
        self.0.retain(|it| !matches!(it, Change::Data { inode, .. } if *inode == synced));
    }

    /// A folder's entries have become durable.
    pub(super) fn folder_synced(&mut self, synced: u64) {
        self.0.retain(|it| match it {
            Change::Data { .. } => true,
            Change::Added { folder, .. } => *folder != synced,
            Change::Removed { folder, kept, .. } => {
                if *folder == synced {
                    // A process that has the file open can still read it.
                    let _ = fs::remove_file(kept).or_else(|_| fs::remove_dir_all(kept));
                }
                *folder != synced
            }
            Change::Moved { folders, .. } => !folders.contains(&synced),
        });
    }

    /// Undoes all changes in reverse order. A change whose path no longer exists is skipped.
    pub(super) fn undo(&mut self) {
        for change in self.0.drain(..).rev() {
            let _ = match change {
                Change::Data { file, offset, old, old_length, .. } => {
                    file.write_all_at(&old, offset).and_then(|()| file.set_len(old_length))
                }
                Change::Added { path, .. } => {
                    fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path))
                }
                Change::Removed { path, kept, .. } => fs::rename(kept, path),
                Change::Moved { from, to, .. } => fs::rename(to, from),
            };
        }
    }
}
