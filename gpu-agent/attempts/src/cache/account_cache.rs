//! The cache folders that the jobs of an account share on this node (`specs/decisions/inputs.md`).
//!
//! ```text
//!   account-caches/<owner>             a link to the folder that new attempts get
//!                 /<owner>@<id>        locked by its attempts; its modification time is its last use
//!                              /files  what they see
//! ```
//!
//! An owner is an account, by its id from the pool, together with a Unix user.
//!
//! # Invariants
//! * Only whole folders are deleted, and only while no attempt has them.
//! * The link is removed first, so no attempt gets a partly deleted folder.
//! * No attempt gets a folder from an earlier boot. Jobs do not sync what they download.

pub mod sweeper;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::thread;
use std::time::Duration;

use fabric_quic::env::Env;
use rustix::fs::{AtFlags, Mode, OFlags, openat, unlinkat};
use rustix::process::{Gid, Uid};
use specs::unit::Timestamp;

use crate::files::{Attempts, is_nearly_full, touch};
use crate::lifecycle::checkpoints::modified_at;
use crate::protocol::Assignment;
use crate::system::directory_tree;

/// Names the folder in the environment of each task.
pub(crate) const CACHE_VARIABLE: &str = "SPILLWAY_CACHE_DIR";
const FILES: &str = "files";
/// Another process may be creating, examining or deleting the same folder.
const OPEN_TRIES: u32 = 100;
const OPEN_PAUSE: Duration = Duration::from_millis(5);

static BOOT_ID: LazyLock<String> = LazyLock::new(|| {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
});

/// All methods may block on the disk.
#[derive(Debug, Clone)]
pub struct AccountCaches {
    directory: PathBuf,
}

/// The folder is not deleted while this exists.
pub(crate) struct HeldCache {
    lock: File,
    pub(crate) files: PathBuf,
    /// When the attempt got it, by the clock of its file system.
    pub(crate) since: Timestamp,
}

struct CacheFolder {
    name: String,
    path: PathBuf,
    link: PathBuf,
    used_at: Timestamp,
}

impl AccountCaches {
    pub fn beside(attempts: &Attempts) -> Self {
        Self { directory: attempts.directory().with_file_name("account-caches") }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// The folder for the attempt's account and Unix user. Without one, the job still runs.
    pub(crate) fn hold(
        &self,
        env: &Env,
        assignment: &Assignment,
        uid: Uid,
        gid: Gid,
    ) -> Option<HeldCache> {
        let Assignment { home, launch, .. } = assignment;
        if !assignment.has_account_cache || launch.pool_uid == 0 {
            return None;
        }
        let owner = format!("{}+{}+{}+{home}", launch.pool_uid, uid.as_raw(), launch.host);
        let held = self.open(&owner, || env.random_u64())?;
        chown(&held.files, Some(uid.as_raw()), Some(gid.as_raw())).ok()?;
        // A container may switch to another user. On the node, only the agent reaches the folder.
        fs::set_permissions(&held.files, Permissions::from_mode(0o777)).ok()?;
        Some(held)
    }

    /// The pool ids of the accounts that have a folder.
    pub fn list(&self) -> Vec<u32> {
        let uids: BTreeSet<u32> = self.folders().iter().filter_map(CacheFolder::pool_uid).collect();
        uids.into_iter().collect()
    }

    /// Deletes the folders of an account. One that is in use goes after its last attempt.
    pub fn remove(&self, pool_uid: u32) {
        for folder in self.folders().iter().filter(|it| it.pool_uid() == Some(pool_uid)) {
            folder.retire();
            folder.delete_unless_used();
        }
    }

    /// Deletes all folders that no attempt has.
    pub(crate) fn clear(&self) {
        for folder in self.folders() {
            folder.delete_unless_used();
        }
    }

    /// Deletes unused folders while the disk is nearly full. Retires the others if that is too little.
    pub fn free_space(&self) {
        if !is_nearly_full(&self.directory) {
            return;
        }
        let folders = self.folders();
        for folder in &folders {
            folder.delete_unless_used();
            if !is_nearly_full(&self.directory) {
                return;
            }
        }
        folders.iter().for_each(CacheFolder::retire);
    }

    fn open(&self, owner: &str, mut new_id: impl FnMut() -> u64) -> Option<HeldCache> {
        for _ in 0..OPEN_TRIES {
            let opened = match fs::read_link(self.directory.join(owner)) {
                Ok(name) => self.folder(name.to_str()?)?.open(),
                Err(_) => self.folder(&format!("{owner}@{:016x}-{}", new_id(), *BOOT_ID))?.create(),
            };
            match opened {
                Ok(held) => return Some(held),
                Err(error) if is_race(&error) => thread::park_timeout(OPEN_PAUSE),
                Err(_) => break,
            }
        }
        None
    }

    /// Retired folders come first, and then the least recently used.
    fn folders(&self) -> Vec<CacheFolder> {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let mut folders =
            Vec::from_iter(entries.filter_map(|it| self.folder(it.file_name().to_str()?)));
        folders.sort_by_cached_key(|folder| folder.is_current().then_some(folder.used_at));
        folders
    }

    fn folder(&self, name: &str) -> Option<CacheFolder> {
        let (owner, _) = name.split_once('@')?;
        let path = self.directory.join(name);
        let used_at = fs::metadata(&path).ok().as_ref().and_then(modified_at).unwrap_or_default();
        Some(CacheFolder { name: name.to_owned(), path, link: self.directory.join(owner), used_at })
    }
}

impl Drop for HeldCache {
    fn drop(&mut self) {
        // The time of the attempt's start remains after an error.
        let _ = touch(&self.lock);
    }
}

impl CacheFolder {
    fn create(&self) -> io::Result<HeldCache> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
        let held = self.lock_shared()?;
        fs::create_dir(&held.files)?;
        symlink(&self.name, &self.link)?;
        Ok(held)
    }

    fn open(&self) -> io::Result<HeldCache> {
        match self.lock_shared() {
            Ok(held) if self.is_current() && held.files.is_dir() => return Ok(held),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(_) | Err(_) => self.retire(),
        }
        Err(io::ErrorKind::NotFound.into())
    }

    fn lock_shared(&self) -> io::Result<HeldCache> {
        let lock = File::open(&self.path)?;
        lock.try_lock_shared()?;
        touch(&lock)?;
        let since = modified_at(&lock.metadata()?).unwrap_or_default();
        Ok(HeldCache { lock, files: self.path.join(FILES), since })
    }

    /// Deletes the secrets that Hugging Face's `login` stores in its cache. Returns false, and
    /// deletes nothing, while an attempt has the folder.
    fn log_out_unless_used(&self) -> bool {
        let Some(lock) = self.lock_exclusive() else { return false };
        let folder = Path::new(FILES).join("huggingface");
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        if let Ok(folder) = openat(&lock, folder, flags, Mode::empty()) {
            for name in ["token", "stored_tokens"] {
                // Most folders have no token.
                let _ = unlinkat(&folder, name, AtFlags::empty());
            }
        }
        // A child that the agent is starting would keep the lock of a file that is only closed.
        lock.unlock().is_ok()
    }

    /// None while an attempt has the folder.
    fn lock_exclusive(&self) -> Option<File> {
        File::open(&self.path).ok().filter(|lock| lock.try_lock().is_ok())
    }

    fn pool_uid(&self) -> Option<u32> {
        self.name.split('+').next()?.parse().ok()
    }

    fn is_linked(&self) -> bool {
        fs::read_link(&self.link).is_ok_and(|target| target == Path::new(&self.name))
    }

    fn is_current(&self) -> bool {
        self.is_linked() && self.name.ends_with(BOOT_ID.as_str())
    }

    /// Later attempts get an empty folder. Running ones keep this one.
    fn retire(&self) {
        if self.is_linked() {
            // A folder that keeps its link is not deleted.
            let _ = fs::remove_file(&self.link);
        }
    }

    /// Returns true if the folder is gone.
    fn delete_unless_used(&self) -> bool {
        let Some(_lock) = self.lock_exclusive() else { return false };
        self.retire();
        !self.is_linked() && directory_tree::remove(&self.path).is_ok()
    }
}

fn is_race(error: &io::Error) -> bool {
    [io::ErrorKind::WouldBlock, io::ErrorKind::NotFound, io::ErrorKind::AlreadyExists]
        .contains(&error.kind())
}
