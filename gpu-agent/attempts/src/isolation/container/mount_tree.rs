//! Copies of mount trees that are not attached anywhere yet. The calls exist since Linux 5.12, and
//! no library in use wraps all of them.

#![expect(unsafe_code, reason = "system calls without a safe wrapper")]

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::path::Path;

use nix::libc;

use crate::isolation::mount_calls::PathHandle;

const OPEN_TREE_CLONE: libc::c_int = 1;
const MOVE_MOUNT_F_EMPTY_PATH: libc::c_uint = 0x04;
const MOVE_MOUNT_T_EMPTY_PATH: libc::c_uint = 0x40;
const MOUNT_ATTR_RDONLY: u64 = 0x1;
const MOUNT_ATTR_NOSUID: u64 = 0x2;
const MOUNT_ATTR_NODEV: u64 = 0x4;
const MOUNT_ATTR_IDMAP: u64 = 0x10_0000;
const MS_PRIVATE: u64 = 1 << 18;

/// A file or directory with all mounts below it.
pub(super) struct MountTree(OwnedFd);

/// The kernel's `struct mount_attr`.
#[repr(C)]
#[derive(Default)]
struct MountAttributes {
    set: u64,
    clear: u64,
    propagation: u64,
    user_namespace: u64,
}

impl MountTree {
    pub(super) fn of(source: BorrowedFd<'_>) -> io::Result<Self> {
        let flags = OPEN_TREE_CLONE | libc::O_CLOEXEC | libc::AT_EMPTY_PATH | libc::AT_RECURSIVE;
        // SAFETY: the path is a valid C string.
        let fd = check(unsafe {
            libc::syscall(libc::SYS_open_tree, source.as_raw_fd(), c"".as_ptr(), flags)
        })?;
        // SAFETY: the call has returned a new descriptor.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(fd) }))
    }

    pub(super) fn of_path(path: &Path) -> io::Result<Self> {
        Self::of(PathHandle::open(path)?.into_fd().as_fd())
    }

    /// Disables device files and set-user-id bits. Later mounts of the node do not appear in the
    /// tree, because they would lack these restrictions.
    pub(super) fn restrict(self, is_read_only: bool) -> io::Result<Self> {
        let read_only = if is_read_only { MOUNT_ATTR_RDONLY } else { 0 };
        let set = read_only | MOUNT_ATTR_NOSUID | MOUNT_ATTR_NODEV;
        self.set(&MountAttributes { set, propagation: MS_PRIVATE, ..MountAttributes::default() })
    }

    /// Shows each file as owned by the id that its owner has inside the user namespace.
    pub(super) fn map_ids(self, namespace: BorrowedFd<'_>) -> io::Result<Self> {
        let user_namespace = u64::from(namespace.as_raw_fd().unsigned_abs());
        self.set(&MountAttributes { set: MOUNT_ATTR_IDMAP, user_namespace, ..Default::default() })
    }

    fn set(self, attributes: &MountAttributes) -> io::Result<Self> {
        let flags = libc::AT_EMPTY_PATH | libc::AT_RECURSIVE;
        let size = size_of::<MountAttributes>();
        let fd = self.0.as_raw_fd();
        // SAFETY: the path is a valid C string, and the call reads `size` bytes of `attributes`.
        check(unsafe {
            libc::syscall(libc::SYS_mount_setattr, fd, c"".as_ptr(), flags, attributes, size)
        })?;
        Ok(self)
    }

    /// The target has to be in the calling thread's mount namespace.
    pub(super) fn attach(self, target: BorrowedFd<'_>) -> io::Result<()> {
        let flags = MOVE_MOUNT_F_EMPTY_PATH | MOVE_MOUNT_T_EMPTY_PATH;
        let from = self.0.as_raw_fd();
        let to = target.as_raw_fd();
        // SAFETY: both paths are valid C strings.
        check(unsafe {
            libc::syscall(libc::SYS_move_mount, from, c"".as_ptr(), to, c"".as_ptr(), flags)
        })
        .map(drop)
    }

    pub(super) fn attach_at(self, target: &Path) -> io::Result<()> {
        self.attach(PathHandle::open(target)?.into_fd().as_fd())
    }
}

fn check(result: libc::c_long) -> io::Result<i32> {
    i32::try_from(result).ok().filter(|result| *result >= 0).ok_or_else(io::Error::last_os_error)
}
