//! A PID namespace for each attempt, whose first process is the supervisor: the kernel ends all that is in there as soon as
//! the supervisor is gone, whoever ended it. Tasks see a `/proc` of their own, in which only their attempt's processes are.
//!
//! It takes the right to administer the system. An agent without it runs its attempts among all other processes.

use std::fs;
use std::io;
use std::process::{Child, Command, Stdio};
use std::thread;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::process::getpid;

/// The process id of a namespace's first process.
pub(crate) const FIRST: i32 = 1;
/// Systems have at least so many process ids, and start again above these.
const PIDS_MIN: u64 = 32_768;
const PIDS_FIRST: u64 = 300;
/// A prime: neighbours get distant ones.
const PIDS_STEP: u64 = 4_099;
const PROC: &str = "/proc";
const PROBE: &str = "--probe";

/// Starts a program as the first process of a new namespace.
pub(crate) fn spawn_first(mut command: Command) -> io::Result<Child> {
    // Only the children of the thread that made a namespace are in it, and no thread makes two.
    let spawning = thread::Builder::new().name("launcher".into()).spawn(move || {
        unshare(CloneFlags::CLONE_NEWPID)?;
        command.spawn()
    })?;
    spawning.join().unwrap_or_else(|_| Err(io::Error::other("the launcher ended")))
}

/// Shows the first process of a namespace, and those after it, who else is there. Does nothing in any other process.
///
/// # Errors
/// The system does not permit it.
pub fn settle() -> io::Result<()> {
    if getpid().as_raw_pid() != FIRST {
        return Ok(());
    }
    let outside = fs::read_link("/proc/self").ok();
    unshare(CloneFlags::CLONE_NEWNS)?;
    // Nothing but this is hidden from the machine, and nothing of the machine from here.
    mount(None::<&str>, PROC, None::<&str>, MsFlags::MS_PRIVATE, None::<&str>)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("proc"), PROC, Some("proc"), flags, None::<&str>)?;
    if let Some(pid) = outside.and_then(|it| it.to_str()?.parse().ok()) {
        spread(pid);
    }
    Ok(())
}

/// Has process ids begin elsewhere in each namespace: jobs share `/tmp` and more, and name things there by them.
fn spread(outside: u64) {
    let most =
        fs::read_to_string("/proc/sys/kernel/pid_max").ok().and_then(|it| it.trim().parse().ok());
    let room = most.unwrap_or(PIDS_MIN).saturating_sub(PIDS_FIRST).max(1);
    let last = PIDS_FIRST + outside.wrapping_mul(PIDS_STEP) % room;
    // Then they begin at 2.
    let _ = fs::write("/proc/sys/kernel/ns_last_pid", last.to_string());
}

/// Kills all that the first process of a namespace sees, but for itself. False if nobody was there, not even dead.
pub(crate) fn kill_others() -> bool {
    kill(Pid::from_raw(-1), Signal::SIGKILL).is_ok()
}

/// Tries it once, with a program that is this one.
pub(crate) fn probe(program: &str) -> io::Result<()> {
    let mut command = Command::new(program);
    command.args(["supervise", PROBE]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let status = spawn_first(command)?.wait()?;
    if status.success() {
        Ok(())
    } else {
        Err(io::Error::other("it cannot have a /proc of its own"))
    }
}
