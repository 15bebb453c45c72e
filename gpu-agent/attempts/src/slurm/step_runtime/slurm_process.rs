//! The process of a cluster's `srun`.
//!
//! Slurm announces a preemption with SIGTERM to all processes of the agents' step, and its `srun`
//! answers SIGTERM by killing its tasks. So a shell in the allocation's batch step starts it.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, PipeReader, PipeWriter, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use nix::sys::signal::SigSet;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use specs::shell::single_quoted_bytes;

use super::slurm_task::{READY, is_shell_name};
use crate::remote_shell::channel::GangAccess;
use crate::slurm::cluster_tasks::{JOB_VARIABLE, SHELL_NAME, SHELL_VARIABLE};
use crate::system::program::memory_file;

/// A cluster without a task plug-in prints this for `--cpu-bind=none`, even with `--quiet`.
const BINDING_NOTE: &[u8] = b"lacks support for cpu binding";
/// How long the shell may take to open the pipes.
const START_SPAN: Timespec = Timespec { tv_sec: 60, tv_nsec: 0 };
/// How long Slurm may take to end a step whose tasks have ended.
const END_SPAN: Duration = Duration::from_secs(30);

/// Dropping it ends the step.
pub(super) struct SlurmStep {
    /// The shells of the tasks wait for its end.
    input: Option<PipeWriter>,
    output: PipeReader,
    /// It is disconnected when `srun` has exited.
    messages: Receiver<()>,
    end_span: Duration,
}

impl SlurmStep {
    /// Returns when a shell runs on each of the `nodes`.
    pub(super) fn start(
        access: &GangAccess,
        mut srun: Command,
        nodes: &[String],
    ) -> io::Result<Self> {
        let mut hostfile = memory_file()?;
        writeln!(hostfile, "{}", nodes.join("\n"))?;
        srun.env("SLURM_HOSTFILE", path_of(&hostfile));
        let mut script = memory_file()?;
        script.write_all(&as_script(&srun)?)?;
        let (stdin, input) = io::pipe()?;
        let (output, stdout) = io::pipe()?;
        let (errors, stderr) = io::pipe()?;
        let streams = format!("<{} >{} 2>{}", path_of(&stdin), path_of(&stdout), path_of(&stderr));
        run_line(access, &format!("/bin/sh {} {streams} &\n", path_of(&script)))?;
        let mut events = [PollFd::new(&output, PollFlags::IN)];
        if retry_on_intr(|| poll(&mut events, Some(&START_SPAN)))? == 0 {
            return Err(io::Error::other("the allocation's shell does not answer"));
        }
        drop([stdout, stderr]);
        let (printing, messages) = mpsc::channel();
        thread::Builder::new().name("messages".into()).spawn(move || {
            print_messages(errors);
            drop(printing);
        })?;
        // Pyxis saves a container at the step's end, which may take long.
        let saves = srun.get_args().any(|it| it.as_bytes().starts_with(b"--container-save"));
        let end_span = if saves { Duration::MAX } else { END_SPAN };
        let step = Self { input: Some(input), output, messages, end_span };
        let lines = BufReader::new(&step.output).split(b'\n').map_while(Result::ok);
        let ready = lines.filter(|line| line.ends_with(READY.as_bytes()));
        if ready.take(nodes.len()).count() < nodes.len() {
            return Err(io::Error::other("see its messages above"));
        }
        Ok(step)
    }
}

impl Drop for SlurmStep {
    fn drop(&mut self) {
        self.input.take();
        // A shell whose relay has never started runs nothing, and ends with the allocation.
        let _ = self.messages.recv_timeout(self.end_span);
    }
}

/// The path by which other processes of this user open the descriptor.
fn path_of(fd: &impl AsRawFd) -> String {
    format!("/proc/{}/fd/{}", std::process::id(), fd.as_raw_fd())
}

/// The script prints an empty line first.
fn as_script(command: &Command) -> io::Result<Vec<u8>> {
    let mut script = b"echo\ncd ".to_vec();
    script.extend(single_quoted_bytes(std::env::current_dir()?.as_os_str().as_bytes()));
    for (name, value) in command.get_envs() {
        let Some(name) = name.to_str().filter(|name| is_shell_name(name)) else { continue };
        write!(script, "\nexport {name}=")?;
        script.extend(single_quoted_bytes(value.unwrap_or_default().as_bytes()));
    }
    script.extend(b"\nexec");
    for word in [command.get_program()].into_iter().chain(command.get_args()) {
        script.push(b' ');
        script.extend(single_quoted_bytes(word.as_bytes()));
    }
    script.push(b'\n');
    Ok(script)
}

fn run_line(access: &GangAccess, line: &str) -> io::Result<()> {
    let advice = "call `srun` on the job's first node, and on an up-to-date engine";
    batch_shell(access).ok_or_else(|| io::Error::other(advice))?.write_all(line.as_bytes())
}

/// The input of the batch step's shell; none on another node, or in another PID namespace.
fn batch_shell(access: &GangAccess) -> Option<File> {
    let pid = access.task_variable(SHELL_VARIABLE)?.to_str()?;
    let job = access.task_variable(JOB_VARIABLE)?.to_str()?;
    let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    if !arguments.ends_with(&format!("{SHELL_NAME}\0{job}\0")) {
        return None;
    }
    File::options().write(true).open(format!("/proc/{pid}/fd/0")).ok()
}

fn print_messages(pipe: PipeReader) {
    // The main thread's mask decides the effect of signals.
    let _ = SigSet::all().thread_block();
    let lines = BufReader::new(pipe).split(b'\n').map_while(Result::ok);
    for mut line in lines.filter(|line| !line.ends_with(BINDING_NOTE)) {
        line.push(b'\n');
        // The exit code reports a failure, whether or not this can be written.
        let _ = io::stderr().write_all(&line);
    }
}
