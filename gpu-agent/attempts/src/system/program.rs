//! Finds and runs the programs that containers need.

use std::env;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::sync::LazyLock;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open};

use crate::task::session_children::SessionChildren;

/// The search path if the agent has none.
pub(crate) const PATH_DEFAULT: &str =
    "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The longest wait of [`RunningProgram::poll`].
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 200_000_000 };
const OUTPUT_BYTES_MAX: u64 = 16 << 20;
/// How long the thread that has reaped a program may take to report its exit code.
const REPORT_SPAN: Duration = Duration::from_secs(10);

/// While tasks run, a supervisor's main thread reaps all children, and reports their exits here.
pub(crate) static PROGRAMS: LazyLock<SessionChildren> = LazyLock::new(SessionChildren::default);

/// A child whose output is collected in memory, so that a full disk loses no error message.
/// Dropping it kills its process group.
pub(crate) struct RunningProgram {
    child: Child,
    /// None if the child was reaped before this could be opened.
    exit: Option<OwnedFd>,
    reported_code: Receiver<i32>,
    stdout: File,
    stderr: File,
}

pub(crate) struct ProgramOutput {
    pub(crate) status: ExitStatus,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// The first executable file of that name on this process's search path.
pub(crate) fn find(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_else(|| PATH_DEFAULT.into());
    env::split_paths(&path).map(|directory| directory.join(name)).find(|file| {
        file.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
    })
}

/// A file that exists only in memory.
pub(crate) fn memory_file() -> io::Result<File> {
    Ok(memfd_create("spillway", MemfdFlags::CLOEXEC)?.into())
}

impl RunningProgram {
    pub(crate) fn start(command: &mut Command) -> io::Result<Self> {
        let stdout = memory_file()?;
        let stderr = memory_file()?;
        command.stdout(stdout.try_clone()?).stderr(stderr.try_clone()?).process_group(0);
        let (sender, reported_code) = mpsc::channel();
        let child = PROGRAMS.spawn(command, sender)?;
        let exit = match pidfd_open(Pid::from_child(&child), PidfdFlags::empty()) {
            Err(Errno::SRCH) => None,
            opened => Some(opened?),
        };
        Ok(Self { child, exit, reported_code, stdout, stderr })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// What the program has written to its standard error so far.
    pub(crate) fn stderr(&self) -> io::Result<String> {
        read(&self.stderr)
    }

    /// Waits briefly. None if the program still runs.
    pub(crate) fn poll(&mut self) -> io::Result<Option<ProgramOutput>> {
        if let Some(exit) = &self.exit {
            // A signal only shortens the wait.
            let _ = poll(&mut [PollFd::new(exit, PollFlags::IN)], Some(&POLL_INTERVAL));
        }
        let status = match self.child.try_wait() {
            Ok(Some(status)) => status,
            Ok(None) => return Ok(None),
            Err(error) => {
                let code = self.reported_code.recv_timeout(REPORT_SPAN).map_err(|_| error)?;
                ExitStatus::from_raw(code << 8)
            }
        };
        Ok(Some(ProgramOutput { status, stdout: read(&self.stdout)?, stderr: read(&self.stderr)? }))
    }

    /// Waits for the end, for about that many seconds.
    pub(crate) fn wait(mut self, seconds: u32) -> io::Result<ProgramOutput> {
        for _ in 0..seconds * 5 {
            if let Some(output) = self.poll()? {
                return Ok(output);
            }
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, format!("it has not ended in {seconds} s")))
    }
}

impl Drop for RunningProgram {
    fn drop(&mut self) {
        // Until the child is reaped, the id of its group cannot be reused.
        if let Ok(None) = self.child.try_wait() {
            let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
            let _ = self.child.wait();
        }
        PROGRAMS.forget(Pid::from_child(&self.child));
    }
}

impl ProgramOutput {
    /// The standard output, or an error with the last line of the standard error.
    pub(crate) fn into_result(self) -> io::Result<String> {
        if self.status.success() {
            return Ok(self.stdout);
        }
        let last = self.stderr.lines().rfind(|line| !line.trim().is_empty());
        Err(io::Error::other(last.map_or_else(|| self.status.to_string(), str::to_owned)))
    }
}

/// Leaves the file's offset alone, because the program shares it.
fn read(file: &File) -> io::Result<String> {
    let len = file.metadata()?.len().min(OUTPUT_BYTES_MAX);
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(0)];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
