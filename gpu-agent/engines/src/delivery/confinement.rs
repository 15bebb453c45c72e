//! Limits a process to a user's rights, and with Landlock to some directories. Links in them then
//! lead nowhere else.

#![expect(unsafe_code, reason = "the C library has no functions for Landlock")]

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::libc;
use nix::unistd::{User, initgroups, setgid, setuid};
use rustix::fs::{Mode, OFlags, open};

const EXECUTE: u64 = 1;
const READ_FILE: u64 = 1 << 2;
const READ_DIR: u64 = 1 << 3;
const REMOVE_DIR: u64 = 1 << 4;
/// All rights on files in the versions 3, 2 and 1 of Landlock.
const KNOWN_RIGHTS: [u64; 3] = [(1 << 15) - 1, (1 << 14) - 1, (1 << 13) - 1];
const RULE_PATH_BENEATH: u32 = 1;
/// The resolver, the random generator and the agent's code read these.
const READABLE: [&str; 10] = [
    "/dev/urandom",
    "/etc/hosts",
    "/etc/ld.so.cache",
    "/etc/nsswitch.conf",
    "/etc/resolv.conf",
    "/lib",
    "/lib64",
    "/proc/sys/kernel/random",
    "/usr/lib",
    "/usr/lib64",
];

struct Ruleset {
    handle: OwnedFd,
    rights: u64,
}

#[repr(C, packed)]
struct PathBeneath {
    rights: u64,
    handle: i32,
}

/// Gives up root. The path to the shared folder may need one of the user's supplementary groups.
pub(super) fn become_user(uid: u32) -> io::Result<()> {
    let user = User::from_uid(uid.into())?.ok_or_else(|| io::Error::other("it does not exist"))?;
    initgroups(&CString::new(user.name)?, user.gid)?;
    setgid(user.gid)?;
    Ok(setuid(user.uid)?)
}

/// Restricts the calling thread and all that it starts to `directories`, which are in `parent`. It
/// can execute nothing. Without Landlock, this has no effect.
pub(super) fn restrict_to(parent: &Path, directories: &[PathBuf]) -> io::Result<()> {
    let Some(ruleset) = KNOWN_RIGHTS.into_iter().find_map(Ruleset::new) else { return Ok(()) };
    for path in READABLE.into_iter().map(Path::new).filter(|path| path.exists()) {
        ruleset.allow(path, OFlags::empty(), READ_FILE)?;
    }
    ruleset.allow(parent, OFlags::DIRECTORY, READ_DIR | REMOVE_DIR)?;
    for directory in directories {
        ruleset.allow(
            directory,
            OFlags::DIRECTORY | OFlags::NOFOLLOW,
            ruleset.rights & !EXECUTE,
        )?;
    }
    rustix::thread::set_no_new_privs(true)?;
    let handle = ruleset.handle.as_raw_fd();
    // SAFETY: the call reads and writes no memory of the process.
    check(unsafe { libc::syscall(libc::SYS_landlock_restrict_self, handle, 0_u32) })
}

impl Ruleset {
    /// None if the kernel does not know these rights.
    fn new(rights: u64) -> Option<Self> {
        let call = libc::SYS_landlock_create_ruleset;
        // SAFETY: the kernel reads the first field of a `struct landlock_ruleset_attr`.
        let result = unsafe { libc::syscall(call, &raw const rights, size_of::<u64>(), 0_u32) };
        let fd = i32::try_from(result).ok().filter(|fd| *fd >= 0)?;
        // SAFETY: the descriptor is new, and has no other owner.
        Some(Self { handle: unsafe { OwnedFd::from_raw_fd(fd) }, rights })
    }

    fn allow(&self, path: &Path, flags: OFlags, rights: u64) -> io::Result<()> {
        let opened = open(path, flags | OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let rule = PathBeneath { rights, handle: opened.as_raw_fd() };
        let call = libc::SYS_landlock_add_rule;
        let handle = self.handle.as_raw_fd();
        // SAFETY: the kernel reads a `struct landlock_path_beneath_attr`.
        check(unsafe { libc::syscall(call, handle, RULE_PATH_BENEATH, &raw const rule, 0_u32) })
    }
}

fn check(result: libc::c_long) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
