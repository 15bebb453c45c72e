//! The relay of a task that Slurm has started. It talks to a shell through FIFOs, because an image
//! may be unable to run the agent's program. No variable is written to a disk.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{ioctl_fionread, retry_on_intr};
use specs::shell::single_quoted_bytes;

use super::relay::{RelayPlan, RelayedVariable, forward_signals};
use crate::isolation::entry::ProcessSettings;
use crate::remote_shell::channel::Chunk;
use crate::slurm::cluster_tasks::HELPER_MARK;

/// The line with which [`WAITING_SHELL`] reports its start.
pub(super) const READY: &str = "spillway-ready";
/// The command of Slurm's tasks, with the step's folder as `$0`. Its redirection blocks until the
/// relay runs. It outlasts the program, because Slurm would then kill the program's children.
pub(super) const WAITING_SHELL: &str = r#"trap : HUP INT TERM USR1 USR2; echo spillway-ready
(trap : HUP INT TERM USR1 USR2; /bin/sh "$0/$SLURM_PROCID.start"; echo $?) >"$0/$SLURM_PROCID" 2>/dev/null
read -r end; exit 0"#;
/// Passes signals on. If the relay is killed, the FIFO closes, and this kills the program. Fencing
/// thus needs neither Slurm's controller nor a network.
const WATCHER: &str = r#"trap '' HUP INT TERM USR1 USR2
while read -r signal; do [ "$signal" != end ] || exit; kill "-$signal" $$; done; kill -9 $$ 0"#;
const SUFFIXES: [&str; 5] = ["start", "in", "out", "err", "signals"];
/// How long a shell that has reported its start may take to open the FIFOs.
const CONNECT_SPAN: Duration = Duration::from_secs(60);
/// The exit code of a task that Slurm has killed.
const KILLED: u8 = 137;

struct TaskPipes {
    status: File,
    stdin: File,
    stdout: File,
    stderr: File,
    signals: File,
}

/// Pyxis mounts the folder, so it has the same path on all nodes.
pub(super) fn folder_of(key: u64) -> String {
    format!("/tmp/spillway-step-{key:016x}")
}

/// Runs the command, and returns its exit code.
pub(super) fn relay(plan: &RelayPlan, command: &[OsString]) -> io::Result<u8> {
    let folder = folder_of(plan.key);
    let rank = std::env::var("SLURM_PROCID").map_err(io::Error::other)?;
    let stem = format!("{folder}/{rank}");
    let pipes = connect(stem.clone(), start_script(plan, &stem, command)?);
    for path in SUFFIXES.map(|suffix| format!("{stem}.{suffix}")).iter().chain([&stem]) {
        // A FIFO that remains holds no data.
        let _ = fs::remove_file(path);
    }
    // This succeeds for the node's last task.
    let _ = fs::remove_dir(folder);
    let TaskPipes { status, mut stdin, stdout, stderr, mut signals } = pipes?;
    let mut for_thread = signals.try_clone()?;
    forward_signals(move |signal| drop(for_thread.write_all(format!("{signal}\n").as_bytes())))?;
    thread::Builder::new().name("input".into()).spawn(move || {
        while Chunk::read(&mut io::stdin()).is_some_and(|it| stdin.write_all(&it.bytes.0).is_ok()) {
        }
    })?;
    thread::scope(|scope| {
        let errors = thread::Builder::new().name("errors".into());
        errors.spawn_scoped(scope, || copy_output(&stderr, io::stderr(), &status))?;
        copy_output(&stdout, io::stdout(), &status)
    })?;
    let Ok(code) = io::read_to_string(status)?.trim().parse() else { return Ok(KILLED) };
    // The watcher may have been killed.
    let _ = signals.write_all(b"end\n");
    Ok(code)
}

/// Opening a FIFO blocks for ever if Slurm has killed the shell, so a thread does it.
fn connect(stem: String, script: Vec<u8>) -> io::Result<TaskPipes> {
    let (sender, opened) = mpsc::channel();
    thread::Builder::new()
        .name("connect".into())
        .spawn(move || drop(sender.send(open_pipes(&stem, &script))))?;
    opened.recv_timeout(CONNECT_SPAN).map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// The order is that in which the shell opens them.
fn open_pipes(stem: &str, script: &[u8]) -> io::Result<TaskPipes> {
    for suffix in SUFFIXES {
        mkfifo(format!("{stem}.{suffix}").as_str(), Mode::S_IRUSR | Mode::S_IWUSR)?;
    }
    let status = File::open(stem)?;
    fs::write(format!("{stem}.start"), script)?;
    Ok(TaskPipes {
        status,
        stdin: File::create(format!("{stem}.in"))?,
        stdout: File::open(format!("{stem}.out"))?,
        stderr: File::open(format!("{stem}.err"))?,
        signals: File::create(format!("{stem}.signals"))?,
    })
}

/// The braces make the shell read all of it first. The program starts only after the watcher's FIFO
/// is open.
fn start_script(plan: &RelayPlan, stem: &str, command: &[OsString]) -> io::Result<Vec<u8>> {
    let mut script = format!(
        "{{ exec <{stem}.in >{stem}.out 2>{stem}.err\n\
         ( ({WATCHER}) <&3 & ) 3<{stem}.signals >/dev/null 2>&1 || exit\n\
         unset {HELPER_MARK} SLURM_HOSTFILE SLURM_DISTRIBUTION SLURM_OVERCOMMIT\n"
    )
    .into_bytes();
    let ProcessSettings { umask, open_files, stack_bytes } = ProcessSettings::current();
    writeln!(script, "umask {umask:o}")?;
    for (flag, limit) in [('n', open_files), ('s', stack_bytes.map(|bytes| bytes / 1_024))] {
        let value = limit.map_or("unlimited".into(), |limit| limit.to_string());
        writeln!(script, "ulimit -S{flag} {value} 2>/dev/null")?;
    }
    let mut functions: Vec<OsString> = Vec::new();
    for RelayedVariable { name, value, is_default } in plan.variables() {
        let Some(text) = name.to_str().filter(|text| is_shell_name(text)) else {
            functions.push([name, value].join("=".as_ref()));
            continue;
        };
        if is_default {
            write!(script, "[ \"${{{text}+set}}\" ] || ")?;
        }
        // Without `command`, a read-only variable of the shell would end it.
        write!(script, "command export {text}=")?;
        script.extend(single_quoted_bytes(value.as_bytes()));
        script.extend(b" 2>/dev/null\n");
    }
    if !plan.has_container {
        script.extend(b"cd ");
        script.extend(single_quoted_bytes(std::env::current_dir()?.as_os_str().as_bytes()));
        script.extend(b" || exit\n");
    }
    script.extend(if functions.is_empty() { "exec" } else { "exec env" }.as_bytes());
    for word in functions.iter().chain(command) {
        script.push(b' ');
        script.extend(single_quoted_bytes(word.as_bytes()));
    }
    script.extend(b"\n}\n");
    Ok(script)
}

pub(super) fn is_shell_name(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Copies until the program has ended. A process that it has left behind may keep the pipe open.
fn copy_output(mut pipe: &File, mut to: impl Write, status: &File) -> io::Result<()> {
    loop {
        let mut events = [PollFd::new(pipe, PollFlags::IN), PollFd::new(status, PollFlags::IN)];
        retry_on_intr(|| poll(&mut events, None))?;
        if !events[1].revents().is_empty() {
            let mut rest = Vec::new();
            pipe.take(ioctl_fionread(pipe)?).read_to_end(&mut rest)?;
            return to.write_all(&rest).and_then(|()| to.flush());
        }
        let Some(chunk) = Chunk::read(&mut pipe) else { return Ok(()) };
        // A program that saves must not block or die because its output is lost.
        let _ = to.write_all(&chunk.bytes.0).and_then(|()| to.flush());
    }
}
