//! The processes of each step on this node. They are killed when their step ends, so that the next
//! step finds its GPUs free.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::thread;
use std::time::Duration;

use gpu_agent_machine::process_table::{self, Process};
use parking_lot::{Mutex, RwLock};
use rustix::process::{Pid, Signal};

use crate::remote_shell::channel::{CommandExit, Heartbeat, Packet, PacketSender};
use crate::task::session_children::SessionChildren;

/// The variable with the id of the step that a process belongs to.
pub(super) const STEP_MARK: &str = "SPILLWAY_STEP";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct StepProcesses {
    children: Arc<SessionChildren>,
    /// Each spawn holds the read lock, so no task starts after the end of its step.
    ended: RwLock<BTreeSet<u32>>,
    /// The tasks of each step, and its other processes once they have been killed.
    known: Mutex<BTreeMap<u32, Vec<Process>>>,
}

impl StepProcesses {
    pub(crate) fn new(children: &Arc<SessionChildren>) -> Self {
        Self { children: children.clone(), ended: RwLock::default(), known: Mutex::default() }
    }

    pub(crate) fn spawn(
        &self,
        step: Option<u32>,
        command: &mut Command,
        exit: Sender<i32>,
    ) -> io::Result<Child> {
        let Some(step) = step else { return self.children.spawn(command, exit) };
        let ended = self.ended.read();
        if ended.contains(&step) {
            return Err(io::Error::other("the step has ended"));
        }
        let child = self.children.spawn(command.env(STEP_MARK, step.to_string()), exit)?;
        let task = process_table::process(Pid::from_child(&child).as_raw_pid());
        self.known.lock().entry(step).or_default().extend(task);
        Ok(child)
    }

    /// Kills the background processes of a step whose tasks on this node have all exited.
    pub(crate) fn kill_leftovers(&self, step: u32) {
        let is_over =
            self.known.lock().get(&step).is_some_and(|tasks| !tasks.iter().any(Process::is_alive));
        if is_over {
            self.kill(step);
        }
    }

    pub(crate) fn serve_end(&self, mut sender: PacketSender, step: u32) -> io::Result<()> {
        if !self.end(step, || sender.send(&Packet::Heartbeat(Heartbeat {})).is_ok()) {
            return Ok(());
        }
        sender.send(&Packet::Exit(CommandExit { code: 0 }))
    }

    /// Kills the step's processes. Returns false if `keeps_waiting` does so before they have exited.
    pub(super) fn end(&self, step: u32, mut keeps_waiting: impl FnMut() -> bool) -> bool {
        self.ended.write().insert(step);
        while self.kill(step) {
            if !keeps_waiting() {
                return false;
            }
            thread::sleep(POLL_INTERVAL);
        }
        self.known.lock().remove(&step);
        true
    }

    /// Returns false if no process is left. The processes of a stopping job keep their grace period.
    fn kill(&self, step: u32) -> bool {
        let all = process_table::processes();
        let mark = Some(step.to_string().into_bytes());
        let mut roots = process_table::own_descendants(&all);
        roots.retain(|process| process_table::variable(process.pid, STEP_MARK) == mark);
        let mut known = self.known.lock();
        let victims = known.entry(step).or_default();
        // A process loses its environment before it releases its GPUs.
        roots.extend(victims.iter().filter(|process| process.is_alive()));
        let mut pids: BTreeSet<i32> = roots.iter().map(|process| process.pid).collect();
        pids.extend(process_table::descendants(&pids, &all));
        *victims = process_table::alive(&pids, &all);
        if !self.children.is_closed() {
            victims.iter().for_each(|process| process_table::signal(process, Signal::KILL));
        }
        !victims.is_empty()
    }
}
