//! The supervisor's side of a step in a container.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use specs::job::setup::CACHE_FOLDER;

use crate::isolation::step_containers::{ContainerRequest, StepContainer, StepContainers};
use crate::remote_shell::PATH_VARIABLE;
use crate::remote_shell::channel::{
    Channel, Chunk, CommandExit, ContainerTask, Heartbeat, Packet, PacketSender, Variable,
};
use crate::remote_shell::session::{
    self, CommandContext, HEARTBEAT_INTERVAL, SessionChild, SessionKind,
};
use crate::slurm::command_files;
use crate::system::program::PATH_DEFAULT;
use crate::task::task_context::{NOT_EXECUTABLE, NOT_FOUND};

/// The interval at which an idle connection checks for the attempt's end.
const END_INTERVAL: Duration = Duration::from_millis(100);

/// Creates a container, and keeps it until the client disconnects or the attempt ends.
pub(crate) fn hold(
    channel: Channel,
    request: &ContainerRequest,
    context: &CommandContext,
) -> io::Result<()> {
    let Channel { mut sender, mut receiver } = channel;
    let containers = &context.containers;
    let container = match open(containers, request, &mut sender)? {
        Ok(container) => container,
        Err(why) => return sender.send(&Packet::Refused(Chunk::new(why))),
    };
    sender.send(&Packet::ContainerReady(Chunk::new(container.image().id.as_str())))?;
    receiver.set_timeout(END_INTERVAL)?;
    while !containers.programs.is_closed()
        && receiver.receive().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    {}
    Ok(())
}

/// Sends heartbeats meanwhile, at least one.
fn open(
    containers: &StepContainers,
    request: &ContainerRequest,
    sender: &mut PacketSender,
) -> io::Result<Result<Arc<StepContainer>, String>> {
    let is_abandoned = &AtomicBool::new(false);
    let (results, result) = mpsc::channel();
    thread::scope(|scope| {
        let thread = thread::Builder::new().name("container".into());
        thread.spawn_scoped(scope, move || {
            drop(results.send(containers.open(request, is_abandoned)))
        })?;
        loop {
            let sent = sender.send(&Packet::Heartbeat(Heartbeat {}));
            sent.inspect_err(|_| is_abandoned.store(true, Ordering::Relaxed))?;
            match result.recv_timeout(HEARTBEAT_INTERVAL) {
                Err(RecvTimeoutError::Timeout) => {}
                received => return received.map_err(io::Error::other),
            }
        }
    })
}

/// Runs the program of a relay.
pub(crate) fn run(
    mut channel: Channel,
    task: &ContainerTask,
    context: &CommandContext,
) -> io::Result<()> {
    let containers = &context.containers;
    let Some(container) = containers.find(task.key) else {
        return channel.sender.send(&Packet::Refused(Chunk::new("the step's container has ended")));
    };
    let mut command = match command(&container, task) {
        Ok(command) => command,
        Err(why) => return channel.sender.send(&Packet::Refused(Chunk::new(why))),
    };
    set_variables(&mut command, &container, task);
    add_slurm_commands(&mut command, context);
    let (exit_sender, exit) = mpsc::channel();
    let child = match container.spawn(&mut command, exit_sender.clone()) {
        Ok(child) => child,
        Err(error) => return report_unstarted(channel, &command, &error),
    };
    let kind = if task.is_script { SessionKind::RelayedScript } else { SessionKind::RelayedTask };
    let started = SessionChild { child, kind, exit_sender, exit };
    session::follow(channel, started, context, &containers.programs, || container.kill_leftovers())
}

/// Gives a message and an exit code, as a shell does.
fn report_unstarted(mut channel: Channel, command: &Command, error: &io::Error) -> io::Result<()> {
    let program = command.get_program().display();
    let text = format!("srun: cannot run `{program}` in the container: {error}\n");
    channel.sender.send(&Packet::Stderr(Chunk::new(text)))?;
    let code = if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE };
    channel.sender.send(&Packet::Exit(CommandExit { code }))?;
    // Closing a socket with unread input would discard these.
    while channel.receiver.receive().is_ok() {}
    Ok(())
}

fn command(container: &StepContainer, task: &ContainerTask) -> Result<Command, &'static str> {
    let image = container.image();
    let count = if task.uses_entry_point { image.entry_words } else { Some(0) };
    let count = count
        .ok_or("an earlier release has pulled this image; add its entry point to the command")?;
    let entry_point = image.command.iter().take(count as usize).map(OsStr::new);
    let mut words = entry_point.chain(task.command.iter().map(|word| OsStr::from_bytes(&word.0)));
    let mut command = Command::new(words.next().ok_or("no command is given")?);
    command.args(words).env_clear().process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    task.settings.pass_to(container.entry.confine(&mut command));
    Ok(command)
}

fn set_variables(command: &mut Command, container: &StepContainer, task: &ContainerTask) {
    // The container of a step does not have the account's cache folder.
    let defaults = task.defaults.iter().filter(|it| it.value.0 != CACHE_FOLDER.as_bytes());
    command.envs(defaults.map(as_pair)).env("PATH", PATH_DEFAULT);
    if container.container().is_root {
        command.envs(["USER", "LOGNAME"].map(|name| (name, "root")));
        command.env("OMPI_ALLOW_RUN_AS_ROOT", "1").env("OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", "1");
    }
    command.envs(container.container().env.iter().filter_map(|entry| entry.split_once('=')));
    command.env("HOME", container.home()).env("PWD", &container.workdir);
    let own = task.variables.iter().filter(|it| it.value.0 != CACHE_FOLDER.as_bytes());
    command.envs(own.map(as_pair));
}

/// Frameworks call `scontrol requeue` from their tasks.
fn add_slurm_commands(command: &mut Command, context: &CommandContext) {
    let Some(shell) = context.task.env.get(OsStr::new(PATH_VARIABLE)) else { return };
    let folder = Path::new(shell).with_file_name(command_files::FOLDER);
    let own = command.get_envs().find(|(name, _)| *name == "PATH").and_then(|(_, value)| value);
    let path = [folder.as_os_str(), own.unwrap_or_default()].join(OsStr::new(":"));
    command.env("PATH", path);
}

fn as_pair(variable: &Variable) -> (&OsStr, &OsStr) {
    (OsStr::from_bytes(&variable.name.0), OsStr::from_bytes(&variable.value.0))
}
