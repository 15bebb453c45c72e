//! The mount operations from which a sandbox's file system is built.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::thread;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use rustix::fs::{AtFlags, Mode, OFlags, Stat, StatVfsMountFlags, open, statat, statvfs};
use rustix::process::{chroot, fchdir, umask};
use rustix::thread::move_into_link_name_space;

/// An open file or directory. It stays reachable when a mount covers its path.
pub(super) struct PathHandle(OwnedFd);

impl PathHandle {
    pub(super) fn open(path: impl AsRef<Path>) -> io::Result<Self> {
        Ok(Self(open(path.as_ref(), OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?))
    }

    /// Fails unless the calling thread may enter the directory.
    pub(super) fn enter(directory: &Path) -> io::Result<Self> {
        Self::open(directory.join("."))
    }

    pub(super) fn path(&self) -> PathBuf {
        format!("/proc/thread-self/fd/{}", self.0.as_raw_fd()).into()
    }

    /// True if the relative path exists in this directory.
    pub(super) fn contains(&self, path: &str) -> bool {
        self.stat(path).is_some()
    }

    pub(super) fn stat(&self, path: &str) -> Option<Stat> {
        statat(&self.0, path, AtFlags::empty()).ok()
    }

    /// The path without symbolic links.
    pub(super) fn resolved(&self) -> io::Result<PathBuf> {
        fs::read_link(self.path())
    }

    pub(super) fn into_fd(self) -> OwnedFd {
        self.0
    }
}

impl From<OwnedFd> for PathHandle {
    fn from(fd: OwnedFd) -> Self {
        Self(fd)
    }
}

/// A mount namespace, and the root directory of a thread in it.
pub(super) struct MountNamespace {
    pub(super) handle: OwnedFd,
    pub(super) root: OwnedFd,
}

impl MountNamespace {
    pub(super) fn current() -> io::Result<Self> {
        let handle = File::open("/proc/thread-self/ns/mnt")?.into();
        Ok(Self { handle, root: PathHandle::open("/")?.into_fd() })
    }

    /// Runs `work` in this namespace with the umask 022, on the calling thread: on a busy node,
    /// another thread would wait milliseconds for a CPU. The working directory is `/` afterwards.
    ///
    /// # Panics
    /// The thread cannot return to its `own` namespace.
    pub(super) fn run<T>(&self, own: &Self, work: impl FnOnce() -> T) -> io::Result<T> {
        unshare(CloneFlags::CLONE_FS)?;
        let own_umask = umask(Mode::from_raw_mode(0o022));
        let result = self.enter().map(|()| work());
        umask(own_umask);
        own.enter().expect("a supervisor can enter the namespace that it has created for itself");
        result
    }

    fn enter(&self) -> io::Result<()> {
        move_into_link_name_space(self.handle.as_fd(), None)?;
        fchdir(&self.root)?;
        Ok(chroot(c".")?)
    }
}

/// Runs `work` on a new thread with its own mount and IPC namespaces, umask and working directory.
pub(super) fn in_private_namespace<T: Send>(
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    in_copy_of(None, work)
}

/// As [`in_private_namespace`]. The thread starts with the mounts of `template`, if there is one.
pub(super) fn in_copy_of<T: Send>(
    template: Option<&MountNamespace>,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().name("mounts".into()).spawn_scoped(scope, || {
            unshare(CloneFlags::CLONE_FS)?;
            template.map_or(Ok(()), MountNamespace::enter)?;
            unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWIPC)?;
            stop_propagation_to_node()?;
            work()
        })?;
        thread.join().unwrap_or_else(|_| Err(io::Error::other("a thread panicked")))
    })
}

/// Covers a directory with an empty one that only root can write.
pub(super) fn cover(target: &Path) -> io::Result<()> {
    mount_new("tmpfs", target, MsFlags::MS_NODEV, "mode=755")
}

pub(super) fn mount_new(
    kind: &str,
    target: &Path,
    flags: MsFlags,
    options: &str,
) -> io::Result<()> {
    mount(Some(kind), target, Some(kind), flags | MsFlags::MS_NOSUID, Some(options))
        .map_err(|error| failed(target, error.into()))
}

/// Mounts `source`, with the mounts below it, on `target`. Creates `target` if it is missing.
pub(super) fn bind(source: &Path, target: &Path) -> io::Result<()> {
    if !target.exists() {
        create_like(source, target).map_err(|error| failed(target, error))?;
    }
    bind_on_existing(source, target)
}

pub(super) fn bind_on_existing(source: &Path, target: &Path) -> io::Result<()> {
    let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
    mount(Some(source), target, None::<&str>, flags, None::<&str>)
        .map_err(|error| failed(target, error.into()))
}

/// Moves a mount with the mounts below it. Binding it would copy each of them.
pub(super) fn move_mount(source: &Path, target: &Path) -> io::Result<()> {
    mount(Some(source), target, None::<&str>, MsFlags::MS_MOVE, None::<&str>)
        .map_err(|error| failed(target, error.into()))
}

/// Mounts `source` on the existing directory `target`, for reading only.
pub(super) fn bind_read_only(source: &Path, target: &Path) -> io::Result<()> {
    bind(source, target)?;
    remount_read_only(target, MsFlags::MS_NOEXEC)
}

/// Mounts a directory on itself for reading only. The mount keeps its `noexec` flag.
pub(super) fn make_read_only(directory: &Path) -> io::Result<()> {
    let forbids_programs = statvfs(directory)?.f_flag.contains(StatVfsMountFlags::NOEXEC);
    bind(directory, directory)?;
    remount_read_only(
        directory,
        if forbids_programs { MsFlags::MS_NOEXEC } else { MsFlags::empty() },
    )
}

fn remount_read_only(target: &Path, flags: MsFlags) -> io::Result<()> {
    let flags = flags | MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
    let flags = flags | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(None::<&str>, target, None::<&str>, flags, None::<&str>)
        .map_err(|error| failed(target, error.into()))
}

/// Later mounts of the node still appear, such as automounted homes. No mount leaves the namespace.
fn stop_propagation_to_node() -> io::Result<()> {
    let flags = MsFlags::MS_SLAVE | MsFlags::MS_REC;
    mount(None::<&str>, "/", None::<&str>, flags, None::<&str>)
        .map_err(|error| failed(Path::new("/"), error.into()))
}

pub(super) fn create_like(source: &Path, target: &Path) -> io::Result<()> {
    if source.is_dir() {
        return fs::create_dir_all(target);
    }
    fs::create_dir_all(target.parent().unwrap_or(target))?;
    File::create_new(target).map(drop)
}

fn failed(target: &Path, error: io::Error) -> io::Error {
    io::Error::other(format!("cannot mount `{}`: {error}", target.display()))
}
