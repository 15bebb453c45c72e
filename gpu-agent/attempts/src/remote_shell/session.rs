//! Runs one command for an authenticated client, and forwards its input, output and exit code.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use gpu_agent_machine::process_table::Marks;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal};
use specs::job::pod::gang::{GangKind, PodGang};

use super::PATH_VARIABLE;
use super::channel::{
    Channel, Chunk, CommandExit, Heartbeat, Packet, PacketReceiver, PacketSender, RemoteCommand,
    Variable,
};
use crate::isolation::step_containers::StepContainers;
use crate::kubernetes::mpi_job::ROLE_VARIABLE;
use crate::slurm::job_calls::JobCallRelay;
use crate::slurm::step_processes::StepProcesses;
use crate::task::session_children::SessionChildren;
use crate::task::task_context::TaskContext;

pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The most output of each stream that is logged after the client has disconnected.
const LOGGED_BYTES_MAX: u64 = 1 << 20;

/// The environment, directory and logs of the node's first task, which remote commands share.
pub(crate) struct CommandContext {
    pub(crate) task: Arc<TaskContext>,
    pub(crate) stdout: File,
    pub(crate) stderr: File,
    /// Present for a batch script.
    pub(crate) calls: Option<JobCallRelay>,
    pub(crate) containers: StepContainers,
    /// Present if a Slurm cluster may start tasks of the attempt.
    pub(crate) slurm_marks: Option<Marks>,
    /// Present for a distributed Kubernetes workload.
    pub(crate) pod_gang: Option<PodGang>,
}

impl CommandContext {
    fn command(&self, request: &RemoteCommand) -> Command {
        let mut command = self.task.command(self.task.shell());
        command.arg("-c").arg(self.localize(&request.line.0, request)).process_group(0);
        for Variable { name, value } in &request.variables {
            command.env(OsStr::from_bytes(&name.0), self.localize(&value.0, request));
        }
        if self.pod_gang.as_ref().is_some_and(|gang| gang.kind == GangKind::Mpi) {
            command.env(ROLE_VARIABLE, "worker");
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Replaces the client's path of the remote shell with this node's. Open MPI 4 passes the path
    /// to its daemons, which crash if it does not exist.
    fn localize(&self, text: &[u8], request: &RemoteCommand) -> OsString {
        if let Ok(text) = str::from_utf8(text)
            && let Some(own_path) =
                self.task.env.get(OsStr::new(PATH_VARIABLE)).and_then(|it| it.to_str())
            && !request.client_path.is_empty()
        {
            if request.is_step {
                return text.replace(parent(&request.client_path), parent(own_path)).into();
            }
            return text.replace(&request.client_path, own_path).into();
        }
        OsStr::from_bytes(text).into()
    }
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(parent, _)| parent)
}

/// Returns when the command has exited and its output is closed, as `ssh` does.
pub(super) fn run(
    mut channel: Channel,
    request: &RemoteCommand,
    context: &CommandContext,
    children: &Arc<SessionChildren>,
    steps: &StepProcesses,
) -> io::Result<()> {
    let (exit_sender, exit) = mpsc::channel();
    let child = match steps.spawn(request.step, &mut context.command(request), exit_sender.clone())
    {
        Ok(child) => child,
        Err(error) => return channel.sender.send(&Packet::Refused(Chunk::new(error.to_string()))),
    };
    let started = SessionChild { child, kind: SessionKind::Command, exit_sender, exit };
    follow(channel, started, context, children, || {
        if let Some(step) = request.step {
            steps.kill_leftovers(step);
        }
    })
}

/// Forwards the streams and the exit code. Repeats `kill_leftovers` while the output of a child that
/// has exited stays open.
pub(crate) fn follow(
    channel: Channel,
    started: SessionChild,
    context: &CommandContext,
    children: &Arc<SessionChildren>,
    kill_leftovers: impl Fn(),
) -> io::Result<()> {
    let Channel { sender, receiver } = channel;
    let SessionChild { child, kind, exit_sender, exit } = started;
    let session = Arc::new(Session { sender: Mutex::new(sender), is_closed: false.into() });
    let group = ProcessGroup { leader: Pid::from_child(&child), kind, children: children.clone() };
    let Child { stdin, stdout, stderr, .. } = child;
    if let Some(pipe) = stdout {
        let log = context.stdout.try_clone()?;
        session.clone().start_output(pipe, Packet::Stdout, log, exit_sender.clone())?;
    }
    if let Some(pipe) = stderr {
        let log = context.stderr.try_clone()?;
        session.clone().start_output(pipe, Packet::Stderr, log, exit_sender.clone())?;
    }
    drop(exit_sender);
    let input = session.clone();
    thread::Builder::new()
        .name("rsh-input".into())
        .spawn(move || input.forward(receiver, stdin, &group))?;
    if let Some(code) = session.wait(&exit, kill_leftovers) {
        session.send(&Packet::Exit(CommandExit { code }));
    }
    session.is_closed.store(true, Ordering::Relaxed);
    Ok(())
}

pub(crate) struct SessionChild {
    pub child: Child,
    pub kind: SessionKind,
    pub exit_sender: Sender<i32>,
    pub exit: Receiver<i32>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SessionKind {
    /// It continues without its client.
    Command,
    /// It is killed with its relay.
    RelayedTask,
    /// It is killed with its relay, and its children do not get its signals.
    RelayedScript,
}

/// The processes of a command.
struct ProcessGroup {
    leader: Pid,
    kind: SessionKind,
    children: Arc<SessionChildren>,
}

struct Session {
    sender: Mutex<PacketSender>,
    /// The client has disconnected, or the command has ended.
    is_closed: AtomicBool,
}

impl Session {
    /// False if the client is gone.
    fn send(&self, packet: &Packet) -> bool {
        !self.is_closed.load(Ordering::Relaxed) && self.sender.lock().send(packet).is_ok()
    }

    /// Sends heartbeats until all senders of `exit` are dropped: the process has exited and its
    /// output is forwarded.
    fn wait(&self, exit: &Receiver<i32>, kill_leftovers: impl Fn()) -> Option<i32> {
        let mut code = None;
        loop {
            match exit.recv_timeout(HEARTBEAT_INTERVAL) {
                Ok(received) => code = Some(received),
                Err(RecvTimeoutError::Timeout) => {
                    self.send(&Packet::Heartbeat(Heartbeat {}));
                    if code.is_some() {
                        kill_leftovers();
                    }
                }
                Err(RecvTimeoutError::Disconnected) => return code,
            }
        }
    }

    /// Forwards a pipe, and holds `exit` meanwhile. Without a client, output goes to the node's log
    /// for a while: a trainer that saves must not die of a broken pipe, but `yes` must.
    fn start_output(
        self: Arc<Self>,
        mut pipe: impl Read + Send + 'static,
        packet: fn(Chunk) -> Packet,
        mut log: File,
        exit: Sender<i32>,
    ) -> io::Result<()> {
        thread::Builder::new().name("rsh-output".into()).spawn(move || {
            while let Some(chunk) = Chunk::read(&mut pipe) {
                if !self.send(&packet(chunk.clone())) {
                    let rest = chunk.bytes.0.as_slice().chain(pipe);
                    // The attempt's outcome reports a full disk.
                    let _ = io::copy(&mut rest.take(LOGGED_BYTES_MAX), &mut log);
                    break;
                }
            }
            drop(exit);
        })?;
        Ok(())
    }

    /// Forwards input until the client disconnects. Closing a socket with unread input would
    /// discard output in transit.
    fn forward(
        &self,
        mut receiver: PacketReceiver,
        mut stdin: Option<ChildStdin>,
        group: &ProcessGroup,
    ) {
        loop {
            match receiver.receive() {
                Ok(Packet::Stdin(Chunk { bytes })) => {
                    stdin.take_if(|pipe| bytes.0.is_empty() || pipe.write_all(&bytes.0).is_err());
                }
                Ok(Packet::Signal(signal)) if group.kind == SessionKind::RelayedScript => {
                    group.children.signal_alone(group.leader, signal.number);
                }
                Ok(Packet::Signal(signal)) => group.children.signal(group.leader, signal.number),
                Err(error)
                    if error.kind() == io::ErrorKind::WouldBlock
                        && !self.is_closed.load(Ordering::Relaxed) => {}
                Ok(_) | Err(_) => break,
            }
        }
        self.is_closed.store(true, Ordering::Relaxed);
        if group.kind != SessionKind::Command {
            group.children.signal(group.leader, Signal::KILL.as_raw());
        }
    }
}
