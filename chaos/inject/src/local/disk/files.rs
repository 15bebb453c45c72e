//! The files of an emulated disk: their backing paths, and their behaviour during a fault.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chaos_scenario::fault::DiskTrouble;
use chaos_scenario::history::RunTime;
use rustix::io::Errno;

use super::journal::{Change, Journal};
use crate::workload::heartbeat_job::now;

/// An exit that a disk fault caused may be noticed this long after the fault.
const AFTERMATH_MILLIS: RunTime = 2_000;
/// The inode number of the root folder.
pub(super) const ROOT: u64 = 1;

pub(super) struct DiskFiles {
    /// The backing path of each inode.
    paths: BTreeMap<u64, PathBuf>,
    open: BTreeMap<u64, (u64, Arc<File>)>,
    opened: u64,
    removed: PathBuf,
    removals: u64,
    journal: Journal,
    trouble: Option<DiskTrouble>,
    /// When a fault last began or ended.
    trouble_at: Option<RunTime>,
}

fn error(code: Errno) -> io::Error {
    io::Error::from_raw_os_error(code.raw_os_error())
}

impl DiskFiles {
    pub(super) fn new(below: PathBuf, removed: PathBuf) -> io::Result<Self> {
        Ok(Self {
            paths: BTreeMap::from([(ROOT, below)]),
            open: BTreeMap::new(),
            opened: 0,
            removed,
            removals: 0,
            journal: Journal::default(),
            trouble: None,
            trouble_at: None,
        })
    }

    pub(super) fn trouble(&self) -> Option<DiskTrouble> {
        self.trouble
    }

    pub(super) fn set_trouble(&mut self, trouble: Option<DiskTrouble>) {
        if self.trouble.is_some() || trouble.is_some() {
            self.trouble_at = Some(now());
        }
        self.trouble = trouble;
    }

    /// True if a disk fault may explain a program's exit.
    pub(super) fn is_in_trouble(&self) -> bool {
        self.trouble.is_some() || self.trouble_at.is_some_and(|at| now() <= at + AFTERMATH_MILLIS)
    }

    pub(super) fn path(&self, inode: u64) -> io::Result<&PathBuf> {
        self.paths.get(&inode).ok_or_else(|| error(Errno::NOENT))
    }

    pub(super) fn place(&self, folder: u64, name: &OsStr) -> io::Result<PathBuf> {
        Ok(self.path(folder)?.join(name))
    }

    /// Looks up a name and records the path of its inode.
    pub(super) fn find(&mut self, folder: u64, name: &OsStr) -> io::Result<Metadata> {
        let path = self.place(folder, name)?;
        let found = fs::symlink_metadata(&path)?;
        self.paths.insert(found.ino(), path);
        Ok(found)
    }

    /// The metadata of a file, which may have been unlinked.
    pub(super) fn metadata(&self, inode: u64) -> io::Result<Metadata> {
        match self.open.values().find(|(it, _)| *it == inode) {
            Some((_, file)) => file.metadata(),
            None => fs::symlink_metadata(self.path(inode)?),
        }
    }

    /// Opens a file read-write if possible: the journal reads data before it is overwritten.
    pub(super) fn open(&mut self, inode: u64) -> io::Result<u64> {
        let path = self.path(inode)?;
        let both = File::options().read(true).write(true).open(path);
        let file = both.or_else(|_| File::open(path))?;
        self.opened += 1;
        self.open.insert(self.opened, (inode, Arc::new(file)));
        Ok(self.opened)
    }

    pub(super) fn close(&mut self, handle: u64) {
        self.open.remove(&handle);
    }

    pub(super) fn file(&self, handle: u64) -> io::Result<Arc<File>> {
        let (_, file) = self.open.get(&handle).ok_or_else(|| error(Errno::BADF))?;
        Ok(Arc::clone(file))
    }

    /// Fails if the disk accepts no new files or bytes.
    pub(super) fn check_space(&self) -> io::Result<()> {
        match self.trouble {
            Some(DiskTrouble::Full) => Err(error(Errno::NOSPC)),
            Some(DiskTrouble::Failing) => Err(error(Errno::IO)),
            Some(DiskTrouble::Slow | DiskTrouble::Lying) | None => Ok(()),
        }
    }

    pub(super) fn write(
        &mut self,
        inode: u64,
        handle: u64,
        offset: u64,
        data: &[u8],
    ) -> io::Result<()> {
        let file = self.file(handle)?;
        let old_length = file.metadata()?.len();
        let end = offset + data.len() as u64;
        if end > old_length || self.trouble == Some(DiskTrouble::Failing) {
            self.check_space()?;
        }
        let kept = usize::try_from(old_length.min(end).saturating_sub(offset)).unwrap_or_default();
        let mut old = vec![0; kept];
        file.read_exact_at(&mut old, offset)?;
        file.write_all_at(data, offset)?;
        self.journal.add(Change::Data { inode, file, offset, old, old_length });
        Ok(())
    }

    pub(super) fn resize(&mut self, inode: u64, length: u64) -> io::Result<()> {
        let known =
            self.open.values().find(|(it, _)| *it == inode).map(|(_, file)| Arc::clone(file));
        let file = match known {
            Some(file) => file,
            None => Arc::new(File::options().read(true).write(true).open(self.path(inode)?)?),
        };
        let old_length = file.metadata()?.len();
        let mut old =
            vec![0; usize::try_from(old_length.saturating_sub(length)).unwrap_or_default()];
        if !old.is_empty() {
            file.read_exact_at(&mut old, length)?;
        }
        file.set_len(length)?;
        self.journal.add(Change::Data {
            inode,
            file,
            offset: length.min(old_length),
            old,
            old_length,
        });
        Ok(())
    }

    /// Records a name that was just created, and its file.
    pub(super) fn added(&mut self, folder: u64, name: &OsStr) -> io::Result<Metadata> {
        let found = self.find(folder, name)?;
        let path = self.place(folder, name)?;
        self.journal.add(Change::Added { folder, path });
        Ok(found)
    }

    pub(super) fn remove(&mut self, folder: u64, name: &OsStr) -> io::Result<()> {
        let path = self.place(folder, name)?;
        self.removals += 1;
        let kept = self.removed.join(self.removals.to_string());
        fs::rename(&path, &kept)?;
        self.follow(&path, &kept);
        self.journal.add(Change::Removed { folder, path, kept });
        Ok(())
    }

    pub(super) fn rename(
        &mut self,
        folder: u64,
        name: &OsStr,
        new_folder: u64,
        new_name: &OsStr,
    ) -> io::Result<()> {
        let old = self.place(folder, name)?;
        let new = self.place(new_folder, new_name)?;
        let source = fs::symlink_metadata(&old)?;
        if let Ok(target) = fs::symlink_metadata(&new) {
            if target.is_dir() && fs::read_dir(&new)?.next().is_some() {
                return Err(error(Errno::NOTEMPTY));
            }
            if target.ino() == source.ino() {
                return Ok(());
            }
            self.remove(new_folder, new_name)?;
        }
        fs::rename(&old, &new)?;
        self.follow(&old, &new);
        self.journal.add(Change::Moved { folders: [folder, new_folder], from: old, to: new });
        Ok(())
    }

    /// Updates the recorded paths at or below `old` after a rename.
    fn follow(&mut self, old: &Path, new: &Path) {
        for path in self.paths.values_mut() {
            if let Ok(rest) = path.strip_prefix(old) {
                *path = if rest.as_os_str().is_empty() { new.to_owned() } else { new.join(rest) };
            }
        }
    }

    pub(super) fn file_synced(&mut self, inode: u64) {
        self.journal.file_synced(inode);
    }

    pub(super) fn folder_synced(&mut self, inode: u64) {
        self.journal.folder_synced(inode);
    }

    pub(super) fn lose_power(&mut self) {
        self.journal.undo();
        self.open.clear();
        // The kernel looks all names up again.
        self.paths.retain(|inode, _| *inode == ROOT);
    }
}
