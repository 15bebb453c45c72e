//! Starts the command of a session beside a task, on a terminal or on pipes.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};

use gpu_agent_machine::process_table::{self, Process};
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};
use rustix::process::Signal;
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, unlockpt};
use rustix::termios::{InputModes, OptionalActions, Winsize, tcgetattr, tcsetattr, tcsetwinsize};
use specs::fault::{Fault, FaultCode};
use specs::id::{Epoch, JobId};
use specs::wire::session::{SessionCommand, TerminalSize};

use super::interactive::CommandRole;
use crate::isolation::entry::lead_session;
use crate::task::own_program;
use crate::task::session_children::SessionChildren;
use crate::task::task_context::{NOT_EXECUTABLE, NOT_FOUND, SHELL_DEFAULT, TaskContext};

/// The variable that marks the processes of sessions. Its value names the attempt.
const SESSION_MARK: &str = "SPILLWAY_SESSION";
/// Preferred to `/bin/sh`, which often has no line editing.
const BASH: &str = "/bin/bash";

pub(super) struct CommandLauncher {
    pub(super) children: SessionChildren,
    mark: String,
    /// The first process of each Unix session that may still have processes.
    leaders: Mutex<Vec<Process>>,
}

pub(super) struct StartedCommand {
    pub(super) command: RunningCommand,
    /// For the agent.
    pub(super) descriptors: Vec<OwnedFd>,
}

pub(super) struct RunningCommand {
    pub(super) role: CommandRole,
    /// The id of its Unix session; none if its program could not be run.
    session: Option<i32>,
    exit: Receiver<i32>,
    /// Copies of the agent's descriptors. If the agent is killed, the command ends only after the
    /// supervisor has seen that, so its exit never counts as its own.
    _outputs: Vec<OwnedFd>,
}

/// Both ends of the standard streams.
struct StandardStreams {
    of_command: [OwnedFd; 3],
    of_agent: Vec<OwnedFd>,
}

impl CommandLauncher {
    pub(super) fn new(job: JobId, epoch: Epoch) -> Self {
        let mark = format!("{job}/{epoch}");
        Self { children: SessionChildren::default(), mark, leaders: Mutex::default() }
    }

    /// A program that cannot be run gives a message and an exit code, as in a shell.
    pub(super) fn start(
        &self,
        task: &TaskContext,
        request: &SessionCommand,
    ) -> Result<StartedCommand, Fault> {
        let streams = match &request.terminal {
            Some(terminal) => StandardStreams::terminal(task, terminal.size),
            None => StandardStreams::pipes(),
        };
        let started = streams.and_then(|streams| {
            streams
                .start(role_of(request), |streams, exit| self.spawn(task, request, streams, exit))
        });
        started.map_err(unstarted)
    }

    pub(super) fn start_sftp(&self, task: &TaskContext) -> Result<StartedCommand, Fault> {
        let streams = StandardStreams::pipes().map_err(unstarted)?;
        let started = streams.start(CommandRole::Other, |streams, exit| {
            let mut command = own_program::command(task)?;
            task.enter_notebook(&mut command);
            self.attach(command.arg("sftp"), streams)?;
            let child = self.children.spawn(&mut command, exit.clone())?;
            Ok(Some(self.add_leader(child.id().cast_signed())))
        });
        started.map_err(unstarted)
    }

    /// Starts a process that sends listeners for the port to the returned socket, and exits.
    pub(super) fn start_binder(&self, task: &TaskContext, port: u16) -> io::Result<UnixStream> {
        let (socket, of_binder) = UnixStream::pair()?;
        let mut command = own_program::command(task)?;
        command.arg("bind").arg(port.to_string()).env(SESSION_MARK, &self.mark);
        command.stdin(OwnedFd::from(of_binder)).stdout(Stdio::null()).stderr(Stdio::null());
        self.children.spawn(&mut command, mpsc::channel().0)?;
        Ok(socket)
    }

    /// True for a process in the Unix session of a command, and for a daemon that has left it.
    pub(super) fn has_started(&self, process: &Process) -> bool {
        let leader = self.leaders.lock().iter().rfind(|it| it.pid == process.session).copied();
        // A process of the job may have got the id of a session that has ended.
        let is_member = leader.is_some_and(|leader| {
            process_table::process(leader.pid).is_none_or(|it| it.started == leader.started)
        });
        is_member
            || process_table::variable(process.pid, SESSION_MARK)
                .is_some_and(|it| it == self.mark.as_bytes())
    }

    /// Returns the process id; none if the program cannot be run.
    fn spawn(
        &self,
        task: &TaskContext,
        request: &SessionCommand,
        streams: &[OwnedFd; 3],
        exit: &Sender<i32>,
    ) -> io::Result<Option<i32>> {
        let mut programs = programs(task, request).into_iter().peekable();
        while let Some(program) = programs.next() {
            let mut command = self.command(task, program, request, streams)?;
            let error = match self.children.spawn(&mut command, exit.clone()) {
                Ok(child) => return Ok(Some(self.add_leader(child.id().cast_signed()))),
                Err(error) if error.raw_os_error().is_none() => return Err(error),
                Err(error) => error,
            };
            if programs.peek().is_none() {
                let is_missing = error.kind() == io::ErrorKind::NotFound;
                let why = if is_missing { "command not found".into() } else { error.to_string() };
                let name = program.to_string_lossy();
                writeln!(File::from(streams[2].try_clone()?), "spillway: {name:.200}: {why}")?;
                let _ = exit.send(if is_missing { NOT_FOUND } else { NOT_EXECUTABLE });
            }
        }
        Ok(None)
    }

    fn command(
        &self,
        task: &TaskContext,
        program: &OsStr,
        request: &SessionCommand,
        streams: &[OwnedFd; 3],
    ) -> io::Result<Command> {
        let mut command = task.command(program);
        task.enter_notebook(&mut command);
        command.args(request.arguments.iter().skip(1).map(|word| OsStr::from_bytes(&word.0)));
        if let Some(line) = &request.shell_line {
            command.arg("-c").arg(OsStr::from_bytes(&line.0));
        }
        command.envs(request.terminal.iter().map(|terminal| ("TERM", &terminal.name)));
        self.attach(&mut command, streams)?;
        Ok(command)
    }

    fn attach(&self, command: &mut Command, streams: &[OwnedFd; 3]) -> io::Result<()> {
        let [stdin, stdout, stderr] = streams;
        command.stdin(stdin.try_clone()?).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
        lead_session(command.env(SESSION_MARK, &self.mark));
        Ok(())
    }

    fn add_leader(&self, pid: i32) -> i32 {
        let gone = Process { pid, session: pid, ..Process::default() };
        let leader = process_table::process(pid).unwrap_or(gone);
        let mut ended = self.leaders.lock().clone();
        let all = process_table::processes();
        ended.retain(|leader| all.iter().all(|process| process.session != leader.pid));
        let mut leaders = self.leaders.lock();
        leaders.retain(|leader| !ended.contains(leader));
        leaders.push(leader);
        pid
    }
}

impl RunningCommand {
    /// Returns it once.
    pub(super) fn exit_code(&self) -> Option<i32> {
        self.exit.try_recv().ok()
    }

    /// Sends SIGHUP to its Unix session. Processes under `nohup`, `setsid` or `tmux` continue.
    pub(super) fn hang_up(&self) {
        let alive = process_table::own_descendants(&process_table::processes());
        for process in alive.iter().filter(|process| Some(process.session) == self.session) {
            process_table::signal(process, Signal::HUP);
            process_table::signal(process, Signal::CONT);
        }
    }
}

impl StandardStreams {
    /// `spawn` returns the id of the command's Unix session.
    fn start(
        self,
        role: CommandRole,
        spawn: impl FnOnce(&[OwnedFd; 3], &Sender<i32>) -> io::Result<Option<i32>>,
    ) -> io::Result<StartedCommand> {
        let outputs = self.of_agent.iter().skip(1).map(OwnedFd::try_clone);
        let outputs = outputs.collect::<io::Result<_>>()?;
        let (exit_sender, exit) = mpsc::channel();
        let session = spawn(&self.of_command, &exit_sender)?;
        let command = RunningCommand { role, session, exit, _outputs: outputs };
        Ok(StartedCommand { command, descriptors: self.of_agent })
    }

    fn pipes() -> io::Result<Self> {
        let (stdin, to_stdin) = io::pipe()?;
        let (from_stdout, stdout) = io::pipe()?;
        let (from_stderr, stderr) = io::pipe()?;
        Ok(Self {
            of_command: [stdin.into(), stdout.into(), stderr.into()],
            of_agent: vec![to_stdin.into(), from_stdout.into(), from_stderr.into()],
        })
    }

    /// The terminal is in the task's own `/dev/pts`, where programs such as `tmux` look for it.
    fn terminal(task: &TaskContext, size: TerminalSize) -> io::Result<Self> {
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let master = match &task.sandbox {
            Some(sandbox) => sandbox.open_terminal(flags)?,
            None => rustix::fs::open("/dev/ptmx", flags, Mode::empty())?,
        };
        unlockpt(&master)?;
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let terminal = ioctl_tiocgptpeer(&master, flags)?;
        let size = Winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(&master, size)?;
        let mut modes = tcgetattr(&terminal)?;
        modes.input_modes |= InputModes::IUTF8;
        tcsetattr(&terminal, OptionalActions::Now, &modes)?;
        Ok(Self {
            of_command: [terminal.try_clone()?, terminal.try_clone()?, terminal],
            of_agent: vec![master.try_clone()?, master],
        })
    }
}

/// The programs to try, in order.
fn programs<'a>(task: &'a TaskContext, request: &'a SessionCommand) -> Vec<&'a OsStr> {
    if let Some(program) = request.arguments.first() {
        return vec![OsStr::from_bytes(&program.0)];
    }
    let own = Some(task.shell()).filter(|shell| *shell != Path::new(SHELL_DEFAULT));
    own.map(Path::as_os_str).into_iter().chain([BASH, SHELL_DEFAULT].map(OsStr::new)).collect()
}

fn role_of(request: &SessionCommand) -> CommandRole {
    if request.is_main {
        return CommandRole::Main;
    }
    let is_shell = request.arguments.is_empty() && request.shell_line.is_none();
    if is_shell { CommandRole::Shell } else { CommandRole::Other }
}

fn unstarted(error: io::Error) -> Fault {
    Fault::new(FaultCode::Conflict, format!("cannot start the command: {error}"))
}
