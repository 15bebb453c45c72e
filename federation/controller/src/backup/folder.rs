//! A folder of dated backups, which share their records.
//!
//! # Invariants
//! * A shared segment is durable before a backup names it.
//! * Writers hold a shared lock. Segments are deleted only under the exclusive one, and only if no
//!   backup in the folder names them.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use fabric_daemon::private;
use fabric_quic::atomic_file::{self, Flush};
use specs::codec::Blob;
use specs::wire::client::NumberedRecord;

use super::file::{DRAFT_SUFFIX, is_backup, record_counts, shared_segments};
use super::segments::{Segment, shared_dir};
use crate::error::ControllerError;

const SUFFIX: &str = ".spillway-backup";
/// The length of the timestamp in the name of a backup.
const TIME_LENGTH: usize = "2026-12-20T143000.000Z".len();
/// A smaller segment stays in the backup's file, so that frequent backups leave few files.
const SHARED_BYTES_MIN: usize = 16 << 10;
const LOCK_FILE: &str = "lock";

/// The backups of one site. Several sites may share the directory.
pub struct BackupFolder {
    dir: PathBuf,
    site: String,
    shared_dir: PathBuf,
    lock: Option<File>,
}

impl BackupFolder {
    /// # Errors
    /// The directory cannot be created.
    pub fn open(dir: &Path, site: &str) -> Result<Self, ControllerError> {
        private::create_dir(dir).map_err(|error| ControllerError::file("make", dir, error))?;
        Ok(Self {
            dir: dir.to_owned(),
            site: site.to_owned(),
            shared_dir: shared_dir(dir, site),
            lock: None,
        })
    }

    /// The path of a backup from a time such as `2026-12-20T14:30:00.000Z`.
    #[must_use]
    pub fn dated_file(&self, time: &str) -> PathBuf {
        self.dir.join(format!("{}-{}{SUFFIX}", self.site, time.replace(':', "")))
    }

    /// The shared segments of the newest readable backup before `file`.
    #[must_use]
    pub fn segments_before(&self, file: &Path) -> Vec<Segment> {
        self.backups_up_to(file)
            .iter()
            .rev()
            .find_map(|path| shared_segments(path).ok())
            .unwrap_or_default()
    }

    /// The records of a shared segment; none if its file is missing or damaged.
    pub fn read(&mut self, segment: &Segment) -> Option<Vec<NumberedRecord>> {
        self.lock_shared().ok()?;
        segment.read(&self.shared_dir).ok()
    }

    /// Moves the content of a large segment to a shared file.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn share(&mut self, segment: Segment) -> Result<Segment, ControllerError> {
        if segment.content.0.len() < SHARED_BYTES_MIN {
            return Ok(segment);
        }
        let path = self.shared_dir.join(segment.file_name());
        self.write(&path, &segment.content.0)
            .map_err(|error| ControllerError::file("write", &path, error))?;
        Ok(Segment { content: Blob::default(), ..segment })
    }

    /// The newest backup up to `file` that lacks no record. Pruning keeps it.
    #[must_use]
    pub fn newest_complete(&self, file: &Path) -> Option<PathBuf> {
        self.backups_up_to(file)
            .into_iter()
            .rfind(|path| record_counts(path).is_ok_and(|counts| counts.are_complete()))
    }

    /// Removes all but the newest backups, and what only they or interrupted ones needed. Returns a
    /// line for each removed backup and each failure.
    #[must_use]
    pub fn prune(mut self, written: &Path, keep: usize) -> Vec<String> {
        let mut notes = Vec::new();
        let complete = self.newest_complete(written);
        for path in self.backups_up_to(written).iter().rev().skip(keep) {
            if complete.as_ref() == Some(path) {
                continue;
            }
            notes.push(match fs::remove_file(path) {
                Ok(()) => format!("deleted the old backup {}", path.display()),
                Err(error) => format!("cannot remove {}: {error}", path.display()),
            });
        }
        self.remove_drafts();
        self.lock = None;
        if let Err(error) = self.remove_unused_segments() {
            notes.push(format!("old records stay in {}: {error}", self.shared_dir.display()));
        }
        notes
    }

    fn write(&mut self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.lock_shared()?;
        let draft = tempfile::NamedTempFile::new_in(&self.shared_dir)?;
        fs::write(&draft, content)?;
        atomic_file::commit(path, draft.path(), draft.as_file(), Flush::All)
    }

    fn lock_shared(&mut self) -> io::Result<()> {
        if self.lock.is_none() {
            private::create_dir(&self.shared_dir)?;
            let lock = self.open_lock()?;
            // Nothing deletes segments on a file system without locks.
            let _ = lock.lock_shared();
            self.lock = Some(lock);
        }
        Ok(())
    }

    fn open_lock(&self) -> io::Result<File> {
        OpenOptions::new()
            .read(true)
            .append(true)
            .create(true)
            .open(self.shared_dir.join(LOCK_FILE))
    }

    /// Oldest first. Files that are dated after `file` come from a wrong clock, and do not count.
    fn backups_up_to(&self, file: &Path) -> Vec<PathBuf> {
        let names =
            names_in(&self.dir).unwrap_or_default().into_iter().filter(|name| self.is_dated(name));
        names.map(|name| self.dir.join(name)).filter(|path| path.as_path() <= file).collect()
    }

    fn is_dated(&self, name: &str) -> bool {
        let time = name
            .strip_suffix(SUFFIX)
            .and_then(|name| name.strip_prefix(&self.site)?.strip_prefix('-'));
        time.is_some_and(|time| time.len() == TIME_LENGTH && time.ends_with('Z'))
    }

    /// The writer of a draft holds a lock on it.
    fn remove_drafts(&self) {
        for name in names_in(&self.dir).unwrap_or_default() {
            let target = name.strip_prefix('.').and_then(|name| name.strip_suffix(DRAFT_SUFFIX));
            let path = self.dir.join(&name);
            if target.is_some_and(|name| self.is_dated(name))
                && File::open(&path).is_ok_and(|draft| draft.try_lock_shared().is_ok())
            {
                // The next backup tries again.
                let _ = fs::remove_file(&path);
            }
        }
    }

    /// A backup that an operator has renamed keeps its segments.
    fn remove_unused_segments(&self) -> io::Result<()> {
        let Some(_lock) = self.open_lock().ok().filter(|lock| lock.try_lock().is_ok()) else {
            return Ok(());
        };
        let mut unused = names_in(&self.shared_dir)?;
        unused.remove(LOCK_FILE);
        for name in names_in(&self.dir)?.iter().rev().filter(|name| !name.ends_with(DRAFT_SUFFIX)) {
            let path = self.dir.join(name);
            if unused.is_empty() || !is_backup(&path)? {
                continue;
            }
            for segment in shared_segments(&path).map_err(io::Error::other)? {
                unused.remove(&segment.file_name());
            }
        }
        unused.iter().try_for_each(|name| fs::remove_file(self.shared_dir.join(name)))
    }
}

fn names_in(dir: &Path) -> io::Result<BTreeSet<String>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

#[cfg(test)]
mod tests {
    use federation_client::display::moment;
    use specs::unit::Timestamp;
    use specs::wire::client::RecordLog;

    use super::*;

    #[test]
    fn a_file_dated_in_the_future_does_not_replace_the_new_backup() {
        let dir = tempfile::tempdir().unwrap();
        let folder = BackupFolder::open(dir.path(), "berlin").unwrap();
        let files = ["2025", "2026", "2099"]
            .map(|year| folder.dated_file(&format!("{year}-12-20T14:30:00.000Z")));
        for file in &files {
            fs::write(file, "").unwrap();
        }
        assert_eq!(folder.prune(&files[1], 1).len(), 1);
        assert_eq!(files.map(|file| file.exists()), [false, true, true]);
    }

    #[test]
    fn only_backups_of_the_same_site_are_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let folder = BackupFolder::open(dir.path(), "berlin").unwrap();
        let time = moment(Timestamp(1_797_777_000_000)).replace(':', "");
        let names = ["berlin", "berlin-2", "giga"].map(|site| format!("{site}-{time}{SUFFIX}"));
        assert_eq!(names.map(|name| folder.is_dated(&name)), [true, false, false]);
        assert!(!folder.is_dated("berlin-notes.spillway-backup"));
    }

    #[test]
    fn the_segments_of_an_unfinished_backup_stay_until_its_writer_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let [mut writer, early, late] =
            [(); 3].map(|()| BackupFolder::open(dir.path(), "berlin").unwrap());
        let record = NumberedRecord { number: 1, bytes: Blob(vec![7; SHARED_BYTES_MIN]) };
        let segment = writer.share(Segment::new(RecordLog::Audit, &[record]).unwrap()).unwrap();
        let path = writer.shared_dir.join(segment.file_name());
        assert!(early.prune(dir.path(), 1).is_empty() && path.exists());
        drop(writer);
        assert!(late.prune(dir.path(), 1).is_empty() && !path.exists());
    }
}
