//! Running programs, and waiting for them.

use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::{Duration, Instant};
use std::{fs, thread};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A process that is killed on drop, unless it was detached.
#[derive(Debug)]
pub struct Process {
    pub name: String,
    pub log: PathBuf,
    pid: u32,
    // Invariant: the child has not been reaped, so no other process has its id.
    child: Option<Child>,
}

impl Process {
    pub(crate) fn new(name: &str, log: &Path, child: Child) -> Self {
        Self { name: name.to_owned(), log: log.to_owned(), pid: child.id(), child: Some(child) }
    }

    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// True if it has exited, and has not been killed, stopped or detached since.
    pub fn has_exited(&self) -> bool {
        let Some(child) = &self.child else { return false };
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        matches!(waitid(WaitId::Pid(Pid::from_child(child)), options), Ok(Some(_)))
    }

    pub fn is_running(&self) -> bool {
        self.child.is_some() && !self.has_exited()
    }

    /// Sends a signal. True if the process was running.
    pub fn signal(&self, signal: Signal) -> bool {
        let is_running = self.is_running();
        if is_running {
            send(self.pid, signal);
        }
        is_running
    }

    /// Sends SIGKILL, and waits for the exit. True if the process was running.
    pub fn kill(&mut self) -> bool {
        let was_running = self.signal(Signal::KILL);
        self.child.take().is_some_and(|mut child| child.wait().is_ok()) && was_running
    }

    /// Sends SIGTERM, and kills the process after `limit`. True if it was running.
    pub fn stop(&mut self, limit: Duration) -> bool {
        let was_running = self.is_running();
        stop_all(vec![self], Signal::TERM, limit);
        was_running
    }

    /// Leaves the process running.
    pub fn detach(&mut self) {
        self.child = None;
    }

    /// The last lines of its log.
    pub fn log_tail(&self, count: usize) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(count)..].join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Signals all processes at once, and kills any that still runs after `limit`.
pub fn stop_all(processes: Vec<&mut Process>, signal: Signal, limit: Duration) {
    for process in &processes {
        process.signal(signal);
    }
    wait_for(limit, EXIT_POLL_INTERVAL, || {
        processes.iter().all(|process| !process.is_running()).then_some(())
    });
    for process in processes {
        process.kill();
    }
}

/// Sends a signal. A process that has exited is ignored.
pub fn send(pid: impl TryInto<i32>, signal: Signal) {
    if let Some(pid) = pid.try_into().ok().and_then(Pid::from_raw) {
        let _ = kill_process(pid, signal);
    }
}

/// Polls until there is a value. Returns `None` after `limit`.
///
/// A poll often starts a program. The pause therefore grows from `interval` to a quarter of the time
/// that has passed, up to a second.
pub fn wait_for<T>(
    limit: Duration,
    interval: Duration,
    mut poll: impl FnMut() -> Option<T>,
) -> Option<T> {
    let begun = Instant::now();
    loop {
        let found = poll();
        if found.is_some() || begun.elapsed() >= limit {
            return found;
        }
        thread::sleep((begun.elapsed() / 4).min(PAUSE_MAX).max(interval));
    }
}
