//! The files of an input cache, and the locks of the processes that share it. All functions block.
//!
//! ```text
//!   locks            an empty file; each entry has two of its byte ranges
//!   <key>/record     the entry's folders and size; written before any content
//!        /activity   the time of its last use, and the progress of its fill
//!        /listing    its files, for later entries that reuse them
//!        /files/     its content
//!        /complete   written after the content; has the boot id until the content is synced
//! ```
//!
//! The locks belong to open files, so they end with their process. Unlike `flock`, byte ranges need
//! no lock file that has to be deleted with its entry.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use gpu_agent_machine::data_dir::agent_lifetime::boot_id;
use gpu_agent_machine::data_dir::atomic_file;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use rustix::process::geteuid;
use specs::codec::{Blob, Message};
use specs::job::files::Folder;
use specs::unit::Timestamp;

use crate::system::directory_tree;

/// All users may read the content, so only this mode keeps jobs from other entries.
const PRIVATE_MODE: u32 = 0o700;
pub(super) const DIRECTORY_MODE: u32 = 0o755;
const RECORD: &str = "record";
const ACTIVITY: &str = "activity";
const COMPLETE: &str = "complete";
const SYNCED: &str = "synced";

specs::message! {
    #[derive(Default)]
    pub struct EntryRecord {
        1 => folders: Vec<Folder>,
        /// Its complete size on the disk; zero until the cache has admitted it.
        2 => bytes: u64,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EntryKey([u8; 32]);

#[derive(Debug, Clone)]
pub(super) struct CacheDirectory {
    pub(super) path: PathBuf,
}

/// The directory of an entry, which may not exist.
#[derive(Debug, Clone)]
pub(crate) struct EntryDirectory {
    path: PathBuf,
    pub(super) key: EntryKey,
}

/// A complete entry. No agent deletes it while this exists.
#[derive(Debug, Clone)]
pub(crate) struct HeldEntry {
    pub(crate) directory: EntryDirectory,
    /// It was complete when it was first requested.
    pub(crate) is_hit: bool,
    _lock: EntryLock,
}

/// The lock ends with its last clone.
#[derive(Debug, Clone)]
pub(super) struct EntryLock {
    _file: Arc<File>,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum LockPurpose {
    /// Excludes a removal.
    Use,
    /// Excludes other fills. Its holder also has a lock for use.
    Fill,
    Removal,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct EntryActivity {
    pub(super) at: Timestamp,
    pub(super) done_bytes: u64,
}

/// An entry at the time of a listing.
#[derive(Debug)]
pub(super) struct StoredEntry {
    pub(super) key: EntryKey,
    pub(super) record: Option<EntryRecord>,
    pub(super) is_complete: bool,
    pub(super) activity: EntryActivity,
}

impl EntryKey {
    pub(super) fn of(folders: &[Folder]) -> Self {
        let mut hasher = blake3::Hasher::new();
        for folder in folders {
            hasher.update(blake3::hash(&folder.id.encode()).as_bytes());
        }
        Self(hasher.finalize().into())
    }

    fn parse(name: &OsStr) -> Option<Self> {
        hex::decode(name.as_bytes()).ok()?.try_into().ok().map(Self)
    }

    /// The first of its two bytes in the lock file.
    fn offset(self) -> i64 {
        2 * self.0[..7].iter().fold(0, |sum, byte| (sum << 8) | i64::from(*byte))
    }
}

impl CacheDirectory {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path }
    }

    /// Does not create the parent, which may be the mount point of a missing file system.
    pub(super) fn create(&self) -> io::Result<()> {
        match DirBuilder::new().mode(PRIVATE_MODE).create(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => created?,
        }
        self.check_owner()?;
        fs::set_permissions(&self.path, Permissions::from_mode(PRIVATE_MODE))
    }

    pub(super) fn entry(&self, key: EntryKey) -> EntryDirectory {
        EntryDirectory { path: self.path.join(hex::encode(key.0)), key }
    }

    /// The least recently used entry comes first.
    pub(super) fn list(&self) -> Vec<StoredEntry> {
        let names = self.check_owner().and_then(|()| fs::read_dir(&self.path));
        let names = names.into_iter().flatten().flatten();
        let keys = names.filter_map(|it| EntryKey::parse(&it.file_name()));
        let mut entries = Vec::from_iter(keys.map(|key| self.entry(key).read()));
        entries.sort_by_key(|entry| entry.activity.at);
        entries
    }

    /// In a shared folder, any user can create a directory or a link with this name.
    fn check_owner(&self) -> io::Result<()> {
        let metadata = self.path.symlink_metadata()?;
        if !metadata.is_dir() || metadata.uid() != geteuid().as_raw() {
            return Err(io::Error::other("it is not a folder of the agent's user"));
        }
        Ok(())
    }
}

impl EntryDirectory {
    /// Reads the result of [`EntryDirectory::to_blob`].
    pub(crate) fn from_blob(blob: &Blob) -> io::Result<Self> {
        let path = Path::new(OsStr::from_bytes(&blob.0));
        let key = path.file_name().and_then(EntryKey::parse).ok_or(io::ErrorKind::InvalidInput)?;
        Ok(Self { path: path.to_owned(), key })
    }

    pub(crate) fn to_blob(&self) -> Blob {
        Blob(self.path.as_os_str().as_bytes().to_vec())
    }

    pub(crate) fn files(&self) -> PathBuf {
        self.path.join("files")
    }

    pub(super) fn listing(&self) -> PathBuf {
        self.path.join("listing")
    }

    /// None unless the entry is complete.
    pub(crate) fn hold(&self) -> io::Result<Option<HeldEntry>> {
        let lock = self.lock(LockPurpose::Use)?.filter(|_| self.is_complete());
        Ok(lock.map(|lock| HeldEntry { directory: self.clone(), is_hit: true, _lock: lock }))
    }

    /// None if another lock excludes it.
    pub(super) fn lock(&self, purpose: LockPurpose) -> io::Result<Option<EntryLock>> {
        let path = self.path.with_file_name("locks");
        let file = atomic_file::private()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        let is_shared = matches!(purpose, LockPurpose::Use);
        let kind = if is_shared { libc::F_RDLCK } else { libc::F_WRLCK };
        let range = libc::flock {
            l_type: kind.try_into().map_err(io::Error::other)?,
            l_whence: 0,
            l_start: self.key.offset() + i64::from(matches!(purpose, LockPurpose::Fill)),
            l_len: 1,
            l_pid: 0,
        };
        match fcntl(&file, FcntlArg::F_OFD_SETLK(&range)) {
            Ok(_) => Ok(Some(EntryLock { _file: Arc::new(file) })),
            Err(Errno::EAGAIN | Errno::EACCES) => Ok(None),
            Err(errno) => Err(errno.into()),
        }
    }

    pub(super) fn is_in_use(&self) -> bool {
        !matches!(self.lock(LockPurpose::Removal), Ok(Some(_)))
    }

    /// Creates what a fill writes to. Returns false if an earlier fill has left content.
    pub(super) fn create_partial(&self, folders: &[Folder]) -> io::Result<bool> {
        self.withdraw()?;
        DirBuilder::new().mode(PRIVATE_MODE).recursive(true).create(self.files())?;
        fs::set_permissions(self.files(), Permissions::from_mode(DIRECTORY_MODE))?;
        if self.record().is_none() {
            self.write_record(&EntryRecord { folders: folders.to_vec(), bytes: 0 })?;
        }
        Ok(fs::read_dir(self.files())?.next().is_none())
    }

    /// The sweep deletes an entry whose record a power loss has taken.
    pub(super) fn write_record(&self, record: &EntryRecord) -> io::Result<()> {
        atomic_file::fill(&self.path.join(RECORD), &record.encode())
    }

    pub(super) fn activity(&self) -> EntryActivity {
        let bytes = fs::read(self.path.join(ACTIVITY)).unwrap_or_default();
        let [at, done_bytes] = bytes.as_chunks().0 else { return EntryActivity::default() };
        EntryActivity {
            at: Timestamp(u64::from_le_bytes(*at)),
            done_bytes: u64::from_le_bytes(*done_bytes),
        }
    }

    /// Writes in place, which also works on a full disk.
    pub(super) fn record_activity(&self, activity: EntryActivity) {
        let bytes = [activity.at.0, activity.done_bytes].map(u64::to_le_bytes);
        let path = self.path.join(ACTIVITY);
        let file = atomic_file::private().write(true).create(true).truncate(false).open(path);
        // An entry without activity is only evicted sooner.
        let _ = file.and_then(|file| file.write_all_at(bytes.as_flattened(), 0));
    }

    /// Makes the entry complete until the machine reboots. The caller has a lock for use.
    pub(super) fn publish(&self, lock: EntryLock, is_shared: bool) -> io::Result<HeldEntry> {
        let held = HeldEntry { directory: self.clone(), is_hit: false, _lock: lock };
        let boot = boot_id();
        if is_shared || boot.is_empty() {
            held.sync()?;
        } else {
            atomic_file::fill(&self.path.join(COMPLETE), boot.as_bytes())?;
        }
        Ok(held)
    }

    /// Returns false if the entry is in use. An interrupted removal leaves a partial entry.
    pub(super) fn remove(&self) -> io::Result<bool> {
        let Some(_lock) = self.lock(LockPurpose::Removal)? else { return Ok(false) };
        self.withdraw()?;
        directory_tree::remove(&self.files())?;
        directory_tree::remove(&self.path)?;
        Ok(true)
    }

    /// Makes the entry partial, also after a power loss.
    pub(super) fn withdraw(&self) -> io::Result<()> {
        match fs::remove_file(self.path.join(COMPLETE)) {
            Ok(()) => atomic_file::sync(&self.path),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The number of its regular files and links.
    pub(super) fn count_files(&self) -> io::Result<u64> {
        let mut unlisted = vec![self.files()];
        let mut count = 0;
        while let Some(directory) = unlisted.pop() {
            for child in fs::read_dir(directory)? {
                let child = child?;
                if child.file_type()?.is_dir() {
                    unlisted.push(child.path());
                } else {
                    count += 1;
                }
            }
        }
        Ok(count)
    }

    /// Opening a directory makes an NFS client discard the names that it has cached for it.
    fn is_complete(&self) -> bool {
        let parent = self.path.with_file_name(".");
        [&parent, &self.path, &self.files()].iter().all(|path| File::open(path).is_ok())
            && self.is_published()
    }

    fn is_published(&self) -> bool {
        let marker = fs::read_to_string(self.path.join(COMPLETE)).unwrap_or_default();
        !marker.is_empty() && (marker == SYNCED || marker == boot_id())
    }

    fn record(&self) -> Option<EntryRecord> {
        let record = EntryRecord::decode(&fs::read(self.path.join(RECORD)).ok()?).ok();
        record.filter(|record| EntryKey::of(&record.folders) == self.key)
    }

    fn read(&self) -> StoredEntry {
        StoredEntry {
            key: self.key,
            record: self.record(),
            is_complete: self.is_published(),
            activity: self.activity(),
        }
    }
}

impl HeldEntry {
    /// Makes the entry complete for other machines, and after a reboot.
    pub(super) fn sync(&self) -> io::Result<()> {
        rustix::fs::syncfs(File::open(self.directory.files())?)?;
        atomic_file::fill(&self.directory.path.join(COMPLETE), SYNCED.as_bytes())
    }
}

impl StoredEntry {
    pub(super) fn bytes(&self) -> u64 {
        self.record.as_ref().map_or(0, |record| record.bytes)
    }
}
