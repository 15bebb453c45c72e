//! Raises the scheduling priority of the agent's main thread.
//!
//! Each isolated job has a cgroup with a CPU weight of its own. On a node whose CPUs are busy, an
//! agent with the default priority delays every start and every report, and GPUs wait for it.

#![expect(unsafe_code, reason = "system calls without a safe wrapper")]

use std::fs;

use nix::libc;
use rustix::process::{getpriority_process, setpriority_process};

const NICENESS: i32 = -10;

/// Applies to the calling thread only: new threads and processes get the default priority. Does
/// nothing if an operator has set a priority or a policy, or without `CAP_SYS_NICE`.
pub(super) fn raise() {
    if getpriority_process(None) != Ok(0) {
        return;
    }
    // A system call filter, such as that of a systemd unit, may kill a process that tries.
    let status = fs::read_to_string("/proc/thread-self/status").unwrap_or_default();
    if status.lines().any(|line| line == "Seccomp:\t0") && reset_on_fork() {
        let _ = setpriority_process(None, NICENESS);
    }
}

/// False if the thread has another policy than the default, or if the call fails.
fn reset_on_fork() -> bool {
    let parameters = libc::sched_param { sched_priority: 0 };
    let policy = libc::SCHED_OTHER | libc::SCHED_RESET_ON_FORK;
    // SAFETY: the calls write no memory, and read only `parameters`.
    unsafe {
        libc::sched_getscheduler(0) == libc::SCHED_OTHER
            && libc::sched_setscheduler(0, policy, &raw const parameters) == 0
    }
}
