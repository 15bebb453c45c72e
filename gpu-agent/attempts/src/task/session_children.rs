//! The processes that the remote shell and sessions start. These have their own threads,
//! while the supervisor's main thread reaps and kills all children. The main thread never waits for
//! a spawn, which may hang on a disk.

use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{Child, Command};
use std::sync::mpsc::Sender;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

const SPAWN_TRIES: usize = 3;

#[derive(Default)]
pub(crate) struct SessionChildren(Mutex<ChildTable>);

#[derive(Default)]
struct ChildTable {
    is_closed: bool,
    /// The number of spawns in progress.
    spawning: usize,
    /// The receiver of each child's exit code, by process id.
    waiting: BTreeMap<i32, Sender<i32>>,
    /// Exit codes of processes that were reaped during a spawn, which may have created them.
    early_exits: BTreeMap<i32, i32>,
}

impl SessionChildren {
    /// Starts a process, whose exit code is sent to `exit`.
    pub(crate) fn spawn(&self, command: &mut Command, exit: Sender<i32>) -> io::Result<Child> {
        let mut table = self.0.lock();
        if table.is_closed {
            return Err(io::Error::other("the job is being stopped"));
        }
        table.spawning += 1;
        drop(table);
        // The standard library waits for a forked child whose exec has failed, and panics if the
        // main thread has reaped it first. Nothing has run then, and another try finds the error.
        let spawned = (0..SPAWN_TRIES)
            .find_map(|_| catch_unwind(AssertUnwindSafe(|| command.spawn())).ok())
            .unwrap_or_else(|| Err(io::Error::other("its shell cannot be started")));
        let mut table = self.0.lock();
        table.spawning -= 1;
        if let Ok(child) = &spawned {
            let pid = Pid::from_child(child).as_raw_pid();
            match table.early_exits.remove(&pid) {
                Some(code) => drop(exit.send(code)),
                None => drop(table.waiting.insert(pid, exit)),
            }
        }
        if table.spawning == 0 {
            table.early_exits.clear();
        }
        spawned
    }

    pub(crate) fn handle_exit(&self, pid: i32, code: i32) {
        let mut table = self.0.lock();
        if let Some(session) = table.waiting.remove(&pid) {
            // The session may have ended.
            let _ = session.send(code);
        } else if table.spawning > 0 {
            table.early_exits.insert(pid, code);
        }
    }

    /// Signals the process group of a child that is still running. While the attempt is being
    /// stopped, only the supervisor sends signals.
    pub(crate) fn signal(&self, child: Pid, number: i32) {
        self.send(child, number, kill_process_group);
    }

    /// As [`Self::signal`], without the other processes of the group.
    pub(crate) fn signal_alone(&self, child: Pid, number: i32) {
        self.send(child, number, kill_process);
    }

    fn send(&self, child: Pid, number: i32, kill: fn(Pid, Signal) -> rustix::io::Result<()>) {
        let table = self.0.lock();
        let is_running = !table.is_closed && table.waiting.contains_key(&child.as_raw_pid());
        if let Some(signal) = Signal::from_named_raw(number).filter(|_| is_running) {
            // It may have exited a moment ago.
            let _ = kill(child, signal);
        }
    }

    /// As [`Self::signal`], for every child.
    pub(crate) fn signal_all(&self, number: i32) {
        let children: Vec<i32> = self.0.lock().waiting.keys().copied().collect();
        for child in children.into_iter().filter_map(Pid::from_raw) {
            self.signal(child, number);
        }
    }

    /// Removes a child whose exit code is not needed.
    pub(crate) fn forget(&self, child: Pid) {
        self.0.lock().waiting.remove(&child.as_raw_pid());
    }

    /// Refuses further spawns.
    pub(crate) fn close(&self) {
        self.0.lock().is_closed = true;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.lock().is_closed
    }

    pub(crate) fn is_spawning(&self) -> bool {
        self.0.lock().spawning > 0
    }
}
