//! An open directory, below which no operation follows a symbolic link.

use std::any::Any;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use fabric_daemon::beside;
use rustix::fs::{
    AtFlags, Mode, OFlags, ResolveFlags, Statx, StatxFlags, StatxTimestamp, Timespec, Timestamps,
    UTIME_NOW, UTIME_OMIT,
};
use rustix::io::Errno;
use specs::fault::{Fault, FaultCode};
use tokio::sync::Semaphore;

use crate::manifest::{Entry, EntryKind, MODE_BITS};
use crate::path;

/// Small files cost system calls and little else, so each thread takes at least this many.
const FILES_PER_THREAD_MIN: usize = 1_000;
const THREADS_MAX: usize = 4;
/// Limits the threads that work on blocks, because each keeps a heap of its own.
static POOLED_THREADS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(processors().clamp(3, 16)));
/// Limits the threads that wait for syncs. With fewer, the disk's latency limits small blocks.
static SYNCING_THREADS: Semaphore = Semaphore::const_new(16);

/// Gives the calling thread the rights of a user until the result is dropped.
pub type Rights = Arc<dyn Fn() -> io::Result<Box<dyn Any>> + Send + Sync>;

/// Cheap to clone. Its methods block.
#[derive(Clone)]
pub struct Directory {
    handle: Arc<OwnedFd>,
    path: PathBuf,
    /// Other paths at which its writer sees it.
    aliases: Vec<PathBuf>,
    hidden: Vec<String>,
    rights: Option<Rights>,
    owners: Option<Owners>,
    pub(crate) skips_environments: bool,
    skips_dot_files: bool,
    pub(crate) skips_set_id_files: bool,
    pub(crate) keeps_inner_links: bool,
}

/// The user ids that a directory's writer has.
#[derive(Debug, Clone)]
pub struct Owners {
    pub first: u32,
    pub others: Range<u32>,
}

impl Directory {
    /// The path itself is trusted, and may contain links.
    ///
    /// # Errors
    /// It is not a directory that this process may enter.
    pub fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let handle = Arc::new(rustix::fs::open(path, flags, Mode::empty())?);
        Ok(Self {
            handle,
            path: path.canonicalize()?,
            aliases: Vec::new(),
            hidden: Vec::new(),
            rights: None,
            owners: None,
            skips_environments: false,
            skips_dot_files: false,
            skips_set_id_files: false,
            keeps_inner_links: false,
        })
    }

    /// Makes [`Directory::run`] use the rights of another user.
    #[must_use]
    pub fn with_rights(self, rights: Option<Rights>) -> Self {
        Self { rights, ..self }
    }

    /// Makes a scan accept absolute links that lead into the directory by one of these paths.
    #[must_use]
    pub fn with_aliases(self, aliases: Vec<PathBuf>) -> Self {
        Self { aliases, ..self }
    }

    /// Makes a scan also pass over these paths and all that is below them.
    #[must_use]
    pub fn with_hidden(mut self, paths: &[String]) -> Self {
        self.hidden.extend_from_slice(paths);
        self
    }

    /// Makes a scan pass over names that begin with a dot, and over Python's bytecode caches.
    #[must_use]
    pub fn without_dot_files(self) -> Self {
        Self { skips_dot_files: true, ..self }
    }

    /// Makes a scan skip the files that would run as their owner or their group.
    #[must_use]
    pub fn without_set_id_files(self) -> Self {
        Self { skips_set_id_files: true, ..self }
    }

    /// Without links.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Sets the directory's times, and returns the time of its file system in nanoseconds since 1970.
    ///
    /// # Errors
    /// The caller may not write to it.
    pub fn touch(&self) -> io::Result<u64> {
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        let times = Timestamps { last_access: now, last_modification: now };
        rustix::fs::utimensat(&*self.handle, ".", &times, AtFlags::empty())?;
        Ok(nanos(status_of(&*self.handle, b".")?.stx_ctime))
    }

    /// Makes a scan keep each link that stays in this directory, even if it leaves the scan's roots.
    #[must_use]
    pub fn with_inner_links(self) -> Self {
        Self { keeps_inner_links: true, ..self }
    }

    #[must_use]
    pub fn is_hidden(&self, path: &[u8]) -> bool {
        let mut names = path::components(path).filter(|_| self.skips_dot_files);
        self.hidden.iter().any(|hidden| path::below(path, hidden.as_bytes()).is_some())
            || names.any(|name| name.starts_with(b".") || name == b"__pycache__")
    }

    /// For rights that can read any file: makes a scan skip the private entries of other owners.
    #[must_use]
    pub fn with_owners(self, owners: Owners) -> Self {
        Self { owners: Some(owners), ..self }
    }

    /// Makes a scan skip the virtual environments below its roots.
    #[must_use]
    pub fn without_environments(self) -> Self {
        Self { skips_environments: true, ..self }
    }

    #[must_use]
    pub fn owners(&self) -> Option<&Owners> {
        self.owners.as_ref()
    }

    /// Runs blocking work on a thread of its own, with the directory's rights.
    ///
    /// # Errors
    /// That of `work`, or the thread cannot be started.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let directory = self.clone();
        run_blocking(move || directory.with_own_rights(work)).await
    }

    pub(crate) fn with_own_rights<T>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let rights = self.rights.as_ref().map(|assume| assume()).transpose();
        let _rights = rights.map_err(|error| io_fault("use the user's rights for", b"", &error))?;
        work(self)
    }

    pub(crate) fn absolute_paths(&self) -> impl Iterator<Item = &[u8]> {
        [&self.path].into_iter().chain(&self.aliases).map(|path| path.as_os_str().as_bytes())
    }

    /// Opens a directory for listing.
    ///
    /// # Errors
    /// Also if it is something else.
    pub fn open_directory(&self, path: &[u8]) -> io::Result<OwnedFd> {
        self.open_beneath(path, OFlags::RDONLY | OFlags::DIRECTORY, Mode::empty())
    }

    pub(crate) fn open_beneath(
        &self,
        path: &[u8],
        flags: OFlags,
        mode: Mode,
    ) -> io::Result<OwnedFd> {
        let flags = flags | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let whole = os(if path.is_empty() { b"." } else { path });
        match rustix::fs::openat2(&*self.handle, whole, flags, mode, resolve) {
            // Before Linux 5.6, and under some seccomp filters.
            Err(Errno::NOSYS | Errno::PERM | Errno::AGAIN) => self.open_stepwise(path, flags, mode),
            opened => Ok(opened?),
        }
    }

    fn open_stepwise(&self, path: &[u8], flags: OFlags, mode: Mode) -> io::Result<OwnedFd> {
        if path.is_empty() {
            return Ok(rustix::fs::openat(&*self.handle, ".", flags, mode)?);
        }
        path::check(path).map_err(io::Error::other)?;
        let step = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut parent = self.handle.try_clone()?;
        for name in path::components(path::parent(path)) {
            parent = rustix::fs::openat(&parent, os(name), step, Mode::empty())?;
        }
        Ok(rustix::fs::openat(&parent, os(path::name(path)), flags, mode)?)
    }

    pub(crate) fn open_parent(&self, path: &[u8]) -> io::Result<OwnedFd> {
        self.open_beneath(path::parent(path), OFlags::PATH | OFlags::DIRECTORY, Mode::empty())
    }

    /// Opens a regular file for reading.
    ///
    /// # Errors
    /// Also if it is something else.
    pub fn open_file(&self, path: &[u8]) -> io::Result<File> {
        // Without the second flag, a named pipe would block.
        let file = File::from(self.open_beneath(
            path,
            OFlags::RDONLY | OFlags::NONBLOCK,
            Mode::empty(),
        )?);
        if file.metadata()?.is_file() {
            Ok(file)
        } else {
            Err(io::Error::other("not a regular file"))
        }
    }

    /// Creates a file in place of any other file or link of that name.
    ///
    /// # Errors
    /// Any error of the system.
    pub fn create_file(&self, path: &[u8], mode: u32) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        let mode = Mode::from_raw_mode(mode & MODE_BITS);
        let handle = match self.open_beneath(path, flags, mode) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                self.remove_file(path)?;
                self.open_beneath(path, flags, mode)?
            }
            created => created?,
        };
        // The umask rarely changes the mode, and reading it is cheaper than writing it.
        if Mode::from_raw_mode(rustix::fs::fstat(&handle)?.st_mode) != mode {
            rustix::fs::fchmod(&handle, mode)?;
        }
        Ok(handle.into())
    }

    /// Creates a directory unless it exists. Its owner may always write to it.
    ///
    /// # Errors
    /// Also if something else has its name.
    pub fn create_directory(&self, path: &[u8], mode: u32) -> io::Result<()> {
        let mode = Mode::from_raw_mode(mode & MODE_BITS) | Mode::RWXU;
        let created = rustix::fs::mkdirat(self.open_parent(path)?, os(path::name(path)), mode);
        if created != Err(Errno::EXIST) {
            created?;
        }
        let handle = self.open_directory(path)?;
        if created.is_ok() {
            rustix::fs::fchmod(handle, mode)?;
        }
        Ok(())
    }

    /// Creates a link in place of any file or other link of that name.
    ///
    /// # Errors
    /// Any error of the system.
    pub fn create_link(&self, link: &Entry) -> io::Result<()> {
        let path = &link.path.0;
        let parent = self.open_parent(path)?;
        match self.remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        Ok(rustix::fs::symlinkat(os(&link.target.0), parent, os(path::name(path)))?)
    }

    /// Gives the directories and links among the entries their times. Call this last: a new entry
    /// changes the time of its directory.
    ///
    /// # Errors
    /// Any error of the system.
    pub fn set_times(&self, entries: &[Entry]) -> Result<(), Fault> {
        let timed = entries.iter().filter(|it| it.modified != 0 && !it.path.0.is_empty());
        for entry in timed.filter(|entry| entry.kind != EntryKind::File) {
            self.set_time(entry).map_err(|it| io_fault("set the time of", &entry.path.0, &it))?;
        }
        Ok(())
    }

    fn set_time(&self, entry: &Entry) -> io::Result<()> {
        let modified = Timespec::try_from(Duration::from_nanos(entry.modified));
        let times = Timestamps {
            last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
            last_modification: modified.map_err(io::Error::other)?,
        };
        let parent = self.open_parent(&entry.path.0)?;
        let name = os(path::name(&entry.path.0));
        Ok(rustix::fs::utimensat(parent, name, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Removes a file, a link or an empty directory.
    ///
    /// # Errors
    /// Any error of the system.
    pub fn remove(&self, path: &[u8], kind: EntryKind) -> io::Result<()> {
        let flags =
            if kind == EntryKind::Directory { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        Ok(rustix::fs::unlinkat(self.open_parent(path)?, os(path::name(path)), flags)?)
    }

    /// # Errors
    /// Also if it is not a link.
    pub fn read_link(&self, path: &[u8]) -> io::Result<Vec<u8>> {
        let parent = self.open_parent(path)?;
        Ok(rustix::fs::readlinkat(parent, os(path::name(path)), Vec::new())?.into_bytes())
    }

    pub(crate) fn remove_file(&self, path: &[u8]) -> io::Result<()> {
        self.remove(path, EntryKind::File)
    }

    /// Both paths are in one directory.
    pub(crate) fn rename(&self, from: &[u8], to: &[u8]) -> io::Result<()> {
        let parent = self.open_parent(to)?;
        Ok(rustix::fs::renameat(&parent, os(path::name(from)), &parent, os(path::name(to)))?)
    }
}

pub(crate) fn status_of(parent: impl AsFd, path: &[u8]) -> Result<Statx, Errno> {
    let wanted = StatxFlags::BASIC_STATS | StatxFlags::BTIME;
    rustix::fs::statx(parent, os(path::name(path)), AtFlags::SYMLINK_NOFOLLOW, wanted)
}

pub(crate) fn nanos(time: StatxTimestamp) -> u64 {
    let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
    seconds.saturating_mul(1_000_000_000).saturating_add(time.tv_nsec.into())
}

pub(crate) fn os(bytes: &[u8]) -> &OsStr {
    OsStr::from_bytes(bytes)
}

/// The number of threads that read or write this many files.
#[must_use]
pub fn threads_for(files: usize) -> usize {
    if files < 2 * FILES_PER_THREAD_MIN {
        return 1;
    }
    (files / FILES_PER_THREAD_MIN).min(processors()).min(THREADS_MAX)
}

pub(crate) fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Runs blocking work on a thread of its own.
///
/// # Errors
/// That of `work`, or the thread cannot be started.
pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Fault> + Send + 'static,
) -> Result<T, Fault> {
    let done = beside::run("files", work).await;
    done.map_err(|error| Fault::new(FaultCode::Busy, format!("cannot start a thread: {error}")))?
}

/// Runs the work on one block. A new thread for each would cost more than the work. The process
/// waits for such work when it exits, so it has to be short.
///
/// # Errors
/// That of `work`, or the process is exiting.
pub async fn run_pooled<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Fault> + Send + 'static,
) -> Result<T, Fault> {
    run_limited(&POOLED_THREADS, work).await
}

/// As [`run_pooled`], for work that syncs its block. A slow disk then delays no other work.
///
/// # Errors
/// As [`run_pooled`].
pub async fn run_syncing<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Fault> + Send + 'static,
) -> Result<T, Fault> {
    run_limited(&SYNCING_THREADS, work).await
}

#[expect(clippy::disallowed_methods, reason = "files are never on a simulated disk")]
async fn run_limited<T: Send + 'static>(
    threads: &Semaphore,
    work: impl FnOnce() -> Result<T, Fault> + Send + 'static,
) -> Result<T, Fault> {
    let _permit = threads.acquire().await;
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Fault::new(FaultCode::Busy, format!("the work was cancelled: {error}")))?
}

/// `disk-full` for a full disk or quota, and otherwise `internal`.
#[must_use]
pub fn io_fault(action: &str, path: &[u8], error: &io::Error) -> Fault {
    let is_full =
        [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded].contains(&error.kind());
    let code = if is_full { FaultCode::DiskFull } else { FaultCode::Internal };
    Fault::new(code, format!("cannot {action} `{}`: {error}", path::display(path)))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn opening_without_openat2_follows_no_link_either() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("folder");
        fs::create_dir_all(folder.join("a")).unwrap();
        fs::write(folder.join("a/file"), "").unwrap();
        fs::write(root.path().join("secret"), "").unwrap();
        symlink("../..", folder.join("a/up")).unwrap();
        symlink("../secret", folder.join("link")).unwrap();
        let directory = Directory::open(&folder).unwrap();
        for (path, is_opened) in [
            ("", true),
            ("a/file", true),
            ("a/up/secret", false),
            ("link", false),
            ("../secret", false),
            ("/a/file", false),
        ] {
            let opened = directory.open_stepwise(path.as_bytes(), OFlags::NOFOLLOW, Mode::empty());
            assert_eq!(opened.is_ok(), is_opened, "{path}");
        }
    }
}
