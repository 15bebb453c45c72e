//! An emulated disk: a FUSE mount that can be full, fail, be slow, or lose all unsynced changes.
//!
//! ```text
//!   process ─▶ kernel ─▶ mount (this) ─▶ folder beside it
//!                          └─ journal: the changes that a power loss would undo
//! ```

mod files;
mod journal;
mod mount;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use chaos_scenario::fault::DiskTrouble;
use fuser::{BackgroundSession, Config, MountOption};
use parking_lot::Mutex;

use files::DiskFiles;
use mount::DiskMount;

/// An emulated disk. Dropping it unmounts it.
pub(crate) struct Disk {
    files: Arc<Mutex<DiskFiles>>,
    // Dropped before its backing folder is removed.
    _session: BackgroundSession,
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    PathBuf::from(path)
}

impl Disk {
    /// Creates the folder and mounts a disk on it. The data is stored in a sibling folder.
    pub(crate) fn new(at: &Path) -> anyhow::Result<Self> {
        let below = with_suffix(at, ".disk");
        let removed = with_suffix(at, ".removed");
        for folder in [at, &below, &removed] {
            fs::create_dir_all(folder)?;
        }
        let files = Arc::new(Mutex::new(DiskFiles::new(below, removed)?));
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("chaos".into()), MountOption::NoAtime];
        let session = fuser::spawn_mount(DiskMount(Arc::clone(&files)), at, &config).context(
            "there is no /dev/fuse, which disk faults need: a container needs it as a device",
        )?;
        Ok(Self { files, _session: session })
    }

    pub(crate) fn set_trouble(&self, trouble: Option<DiskTrouble>) {
        self.files.lock().set_trouble(trouble);
    }

    pub(crate) fn is_in_trouble(&self) -> bool {
        self.files.lock().is_in_trouble()
    }

    /// Undoes all unsynced changes. No process may have a file open.
    pub(crate) fn lose_power(&self) {
        self.files.lock().lose_power();
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write;

    use super::*;

    /// None where a test may not mount anything.
    fn disk(dir: &tempfile::TempDir) -> Option<(Disk, PathBuf)> {
        let at = dir.path().join("disk");
        let disk =
            Disk::new(&at).inspect_err(|_| federation_harness::skip("needs root and /dev/fuse"));
        Some((disk.ok()?, at))
    }

    #[test]
    fn only_synced_data_survives_a_power_loss() {
        let dir = tempfile::tempdir().unwrap();
        let Some((disk, at)) = disk(&dir) else { return };
        let mut log = File::create(at.join("log")).unwrap();
        log.write_all(b"synced").unwrap();
        log.sync_data().unwrap();
        File::open(&at).unwrap().sync_all().unwrap();
        log.write_all(b" and not").unwrap();
        fs::write(at.join("new"), "x").unwrap();
        fs::create_dir(at.join("folder")).unwrap();
        fs::write(at.join("folder/in it"), "x").unwrap();
        fs::rename(at.join("log"), at.join("moved")).unwrap();
        drop(log);
        disk.lose_power();
        let names = fs::read_dir(&at).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(names.collect::<Vec<_>>(), ["log"]);
        assert_eq!(fs::read(at.join("log")).unwrap(), b"synced");
    }

    fn write_synced(path: &Path, text: &str) {
        let mut file = File::create(path).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file.sync_all().unwrap();
    }

    #[test]
    fn renames_and_removals_are_undone_unless_their_folder_was_synced() {
        let dir = tempfile::tempdir().unwrap();
        let Some((disk, at)) = disk(&dir) else { return };
        write_synced(&at.join("state"), "old");
        write_synced(&at.join("other"), "old");
        File::open(&at).unwrap().sync_all().unwrap();
        write_synced(&at.join("state.new"), "new");
        fs::rename(at.join("state.new"), at.join("state")).unwrap();
        disk.lose_power();
        assert_eq!(fs::read(at.join("state")).unwrap(), b"old");
        write_synced(&at.join("state.new"), "new");
        fs::rename(at.join("state.new"), at.join("state")).unwrap();
        File::open(&at).unwrap().sync_all().unwrap();
        fs::remove_file(at.join("other")).unwrap();
        disk.lose_power();
        assert_eq!(fs::read(at.join("state")).unwrap(), b"new");
        assert_eq!(fs::read(at.join("other")).unwrap(), b"old");
    }

    #[test]
    fn a_disk_is_full_or_fails_or_lies() {
        let dir = tempfile::tempdir().unwrap();
        let Some((disk, at)) = disk(&dir) else { return };
        let mut log = File::create(at.join("log")).unwrap();
        log.write_all(b"one").unwrap();
        log.sync_all().unwrap();
        File::open(&at).unwrap().sync_all().unwrap();
        disk.set_trouble(Some(DiskTrouble::Full));
        assert_eq!(log.write(b"x").unwrap_err().raw_os_error(), Some(28));
        assert!(File::create(at.join("new")).is_err());
        disk.set_trouble(Some(DiskTrouble::Failing));
        assert_eq!(log.sync_all().unwrap_err().raw_os_error(), Some(5));
        disk.set_trouble(Some(DiskTrouble::Lying));
        log.write_all(b"two").unwrap();
        log.sync_all().unwrap();
        disk.set_trouble(None);
        assert_eq!(fs::read(at.join("log")).unwrap(), b"onetwo");
        drop(log);
        disk.lose_power();
        assert_eq!(fs::read(at.join("log")).unwrap(), b"one");
    }
}
