//! Recognises processes that only work for another one, such as the data loaders of a trainer.
//!
//! Many of them catch signals: PyTorch's loaders have their own handler, and a forked process
//! inherits its parent's. The trainer fails when such a loader exits, and several processes that
//! save at once corrupt a checkpoint. So a signal is sent to the process that they work for.

use std::fs;

use gpu_agent_machine::process_table::{self, Process};
use rustix::process::Signal;

use super::wrapper_processes;

/// The command line of a Python `multiprocessing` worker that is not forked from its parent.
const PYTHON: &[u8] = b"from multiprocessing.";
const GPUS: &str = "/dev/nvidia";

/// True if the process works for an ancestor that catches the signal. `attempt` lists all
/// candidates.
pub(super) fn is_worker(process: &Process, attempt: &[Process], signal: Signal) -> bool {
    let above = process_table::ancestors(process.pid, attempt);
    attempt
        .iter()
        .filter(|ancestor| ancestor.pid != process.pid && above.contains(&ancestor.pid))
        .any(|ancestor| {
            let has_workers = process_table::catches(ancestor.pid, signal)
                && !process_table::waits_for_others(ancestor.pid);
            has_workers
                && (works_for(process.pid, ancestor.pid)
                    || (signal == Signal::TERM && is_spawned_rank(process, ancestor)))
        })
}

/// True for a rank that rank 0 has started by running its own script again, as Lightning does. Rank
/// 0 forwards SIGTERM to it, and a second SIGTERM makes the ranks deadlock.
fn is_spawned_rank(process: &Process, parent: &Process) -> bool {
    process.parent == parent.pid
        && process_table::variable(process.pid, "LOCAL_RANK").is_some()
        && process_table::variable(parent.pid, "LOCAL_RANK").is_none()
        && wrapper_processes::program(process.pid) == wrapper_processes::program(parent.pid)
}

/// A process that uses GPUs while the other one does not is a trainer, not a worker.
fn works_for(pid: i32, other: i32) -> bool {
    let is_fork = image(pid).is_some_and(|stack| image(other) == Some(stack));
    (is_fork || is_of_python(pid)) && (uses_gpus(other) || !uses_gpus(pid))
}

/// The start address of a process's stack, which differs after each exec and is equal in forks.
/// None if the kernel hides it.
fn image(pid: i32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name is in parentheses and may contain anything.
    let (_, fields) = stat.rsplit_once(") ")?;
    fields.split(' ').nth(25)?.parse().ok().filter(|at| *at > 0)
}

fn is_of_python(pid: i32) -> bool {
    let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    arguments.split(|byte| *byte == 0).any(|it| it.starts_with(PYTHON))
}

fn uses_gpus(pid: i32) -> bool {
    let open = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let mut files = open.filter_map(|it| fs::read_link(it.path()).ok());
    files.any(|it| {
        let number = it.to_str().and_then(|path| path.strip_prefix(GPUS));
        number.is_some_and(|number| number.parse::<u32>().is_ok())
    })
}
