//! Moves a new process into a sandbox, between its fork and its exec.
//!
//! The standard library offers this only as an unsafe hook. The alternative is a helper program,
//! which would add an exec to the start of every task.

#![expect(unsafe_code, reason = "code runs between fork and exec")]

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;

use nix::libc;
use rustix::fs::{FileType, Mode, OFlags, fchown, fstat, open};
use rustix::io::{Errno, write};
use rustix::process::{DumpableBehavior, chdir, chroot, fchdir, set_dumpable_behavior};
use rustix::thread::{
    CapabilitySet, CapabilitySets, move_into_link_name_space, remove_capability_from_bounding_set,
    set_capabilities, set_no_new_privs, set_thread_groups, set_thread_res_gid, set_thread_res_uid,
};

use super::user::JobUser;

/// All that a process needs to enter a sandbox. The namespaces exist for as long as this does.
pub(crate) struct SandboxEntry {
    pub(super) cgroups: Vec<File>,
    pub(super) namespaces: Namespaces,
    pub(super) user: JobUser,
    pub(super) workdir: CString,
    /// If the node runs out of memory, the kernel kills the process with the highest score.
    pub(super) oom_score_adjustment: &'static str,
}

pub(super) struct Namespaces {
    pub(super) mount: OwnedFd,
    pub(super) ipc: OwnedFd,
    /// The root directory, which differs from the namespace's if the agent runs in a chroot.
    pub(super) root: OwnedFd,
}

impl SandboxEntry {
    /// Makes the command run in the sandbox, in its working directory.
    pub(crate) fn confine<'a>(self: &Arc<Self>, command: &'a mut Command) -> &'a mut Command {
        let entry = self.clone();
        // SAFETY: `enter` makes only system calls. It neither allocates nor takes a lock.
        unsafe { command.pre_exec(move || entry.enter()) }
    }

    fn enter(&self) -> io::Result<()> {
        for cgroup in &self.cgroups {
            write(cgroup, b"0")?;
        }
        let score = open(c"/proc/self/oom_score_adj", OFlags::WRONLY, Mode::empty())?;
        // This may fail if the agent's score is higher. The task then keeps that score.
        let _ = write(score, self.oom_score_adjustment.as_bytes());
        self.hand_over_streams()?;
        move_into_link_name_space(self.namespaces.ipc.as_fd(), None)?;
        move_into_link_name_space(self.namespaces.mount.as_fd(), None)?;
        fchdir(&self.namespaces.root)?;
        chroot(c".")?;
        drop_inherited_handles();
        self.switch_user()?;
        Ok(chdir(&*self.workdir)?)
    }

    /// Opening `/dev/stderr` opens the pipe again, which requires permission for it.
    fn hand_over_streams(&self) -> io::Result<()> {
        for number in 0..=2 {
            // SAFETY: the standard streams are open in a child that is about to execute.
            let stream = unsafe { BorrowedFd::borrow_raw(number) };
            if FileType::from_raw_mode(fstat(stream)?.st_mode) == FileType::Fifo {
                fchown(stream, Some(self.user.uid), Some(self.user.gid))?;
            }
        }
        Ok(())
    }

    /// The child has one thread, so the calls for a thread apply to the process.
    fn switch_user(&self) -> io::Result<()> {
        for bit in 0..u64::BITS {
            match remove_capability_from_bounding_set(CapabilitySet::from_bits_retain(1 << bit)) {
                // The kernel has no further capabilities.
                Err(Errno::INVAL) => break,
                other => other?,
            }
        }
        let JobUser { uid, gid, .. } = self.user;
        set_thread_groups(&self.user.groups)?;
        set_thread_res_gid(gid, gid, gid)?;
        set_thread_res_uid(uid, uid, uid)?;
        // Until the exec, the process holds a copy of the supervisor's memory.
        set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
        let none = CapabilitySet::empty();
        let sets = CapabilitySets { effective: none, permitted: none, inheritable: none };
        set_capabilities(None, sets)?;
        Ok(set_no_new_privs(true)?)
    }
}

/// Drops the session keyring, which all children of a service share, and descriptors that a library
/// in the agent opened without close-on-exec. Either call may be missing or filtered.
fn drop_inherited_handles() {
    // SAFETY: the calls read and write no memory of the process.
    unsafe {
        libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, 0_usize);
        libc::syscall(libc::SYS_close_range, 3_u32, u32::MAX, libc::CLOSE_RANGE_CLOEXEC);
    }
}
