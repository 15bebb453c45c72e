//! A PID namespace for each attempt, with the supervisor as its first process. The kernel kills all
//! processes in it as soon as the supervisor is gone, for whatever reason. Tasks see their own
//! `/proc`, which lists only their attempt's processes.
//!
//! This requires `CAP_SYS_ADMIN`. An agent without it runs attempts in its own namespace.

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
/// Systems have at least `PIDS_MIN` process ids, and wrap around to `PIDS_FIRST`.
const PIDS_MIN: u64 = 32_768;
const PIDS_FIRST: u64 = 300;
/// A prime, so that consecutive supervisors get distant ranges.
const PIDS_STEP: u64 = 4_099;
const PROC: &str = "/proc";
const PROBE: &str = "--probe";

/// Starts a program as the first process of a new namespace.
pub(crate) fn spawn_first(mut command: Command) -> io::Result<Child> {
    // Only children of the thread that created a namespace are in it, and a thread cannot create
    // two.
    let spawning = thread::Builder::new().name("launcher".into()).spawn(move || {
        unshare(CloneFlags::CLONE_NEWPID)?;
        command.spawn()
    })?;
    spawning.join().unwrap_or_else(|_| Err(io::Error::other("the launcher ended")))
}

/// In the first process of a namespace, mounts the namespace's own `/proc`. Does nothing in any
/// other process.
///
/// # Errors
/// The system does not permit it.
pub fn settle() -> io::Result<()> {
    if getpid().as_raw_pid() != FIRST {
        return Ok(());
    }
    let outside = fs::read_link("/proc/self").ok();
    unshare(CloneFlags::CLONE_NEWNS)?;
    // Only this mount becomes private; the propagation of all other mounts is unchanged.
    mount(None::<&str>, PROC, None::<&str>, MsFlags::MS_PRIVATE, None::<&str>)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("proc"), PROC, Some("proc"), flags, None::<&str>)?;
    if let Some(pid) = outside.and_then(|it| it.to_str()?.parse().ok()) {
        spread(pid);
    }
    Ok(())
}

/// Makes process ids start at a different number in each namespace: jobs share `/tmp` and other
/// places, and name files there by pid.
fn spread(outside: u64) {
    let pid_max =
        fs::read_to_string("/proc/sys/kernel/pid_max").ok().and_then(|it| it.trim().parse().ok());
    let range = pid_max.unwrap_or(PIDS_MIN).saturating_sub(PIDS_FIRST).max(1);
    let last = PIDS_FIRST + outside.wrapping_mul(PIDS_STEP) % range;
    // If this fails, they start at 2.
    let _ = fs::write("/proc/sys/kernel/ns_last_pid", last.to_string());
}

/// From the first process of a namespace, kills all others. False if there were none, not even
/// zombies.
pub(crate) fn kill_others() -> bool {
    kill(Pid::from_raw(-1), Signal::SIGKILL).is_ok()
}

/// Tests whether namespaces work, by starting `program`, which is this program, in one.
pub fn probe(program: &str) -> io::Result<()> {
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
