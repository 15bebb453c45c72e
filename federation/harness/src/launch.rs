//! A program with its arguments and its environment.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};

use crate::HarnessError;
use crate::process::Process;

/// These would direct a program to one of the user's own sites.
const NOT_INHERITED: [&str; 3] = ["SPILLWAY_CONTEXT", "SPILLWAY_ENROL_TOKEN", "SPILLWAY_TOKEN"];

/// What ends a process, besides its [`Process`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Lifetime {
    /// It is in its parent's process group, so Ctrl-C reaches it.
    #[default]
    Group,
    /// It has its own group. The kernel kills it when the *thread* that started it ends, also
    /// after a SIGKILL.
    Parent,
    /// As `Parent`, but with SIGINT, so that an agent stops its jobs.
    Interrupted,
    /// It has its own group, and may outlive its parent.
    Independent,
}

/// A program as it is started, any number of times.
#[derive(Debug, Clone, Default)]
pub struct Launch {
    /// A command that executes the program, such as `ip netns exec NAME`. May be empty.
    pub wrapper: Vec<String>,
    pub program: PathBuf,
    pub args: Vec<String>,
    pub environment: Vec<(&'static str, OsString)>,
    /// Standard input, for tokens: other users can read arguments. It must fit a pipe's buffer.
    pub input: Option<String>,
    pub lifetime: Lifetime,
}

impl Launch {
    pub fn new(program: &Path, args: &[&str]) -> Self {
        Self { program: program.to_owned(), ..Self::default() }.args(args)
    }

    #[must_use]
    pub fn args(mut self, args: &[impl AsRef<str>]) -> Self {
        self.args.extend(args.iter().map(|arg| arg.as_ref().to_owned()));
        self
    }

    #[must_use]
    pub fn env(mut self, name: &'static str, value: impl Into<OsString>) -> Self {
        self.environment.push((name, value.into()));
        self
    }

    #[must_use]
    pub fn input(self, text: &str) -> Self {
        Self { input: Some(text.to_owned()), ..self }
    }

    /// A command that is good for one start.
    pub fn command(&self) -> io::Result<Command> {
        let mut command = Command::new(&self.program);
        if let Some((wrapper, args)) = self.wrapper.split_first() {
            command = Command::new(wrapper);
            command.args(args).arg(&self.program);
        }
        for name in NOT_INHERITED {
            command.env_remove(name);
        }
        command.args(&self.args).envs(self.environment.iter().cloned()).stdin(Stdio::null());
        if let Some(input) = &self.input {
            let (reader, mut writer) = io::pipe()?;
            writer.write_all(input.as_bytes())?;
            command.stdin(reader);
        }
        if self.lifetime != Lifetime::Group {
            command.process_group(0);
        }
        match self.lifetime {
            Lifetime::Parent => end_with_parent(&mut command, Signal::KILL),
            Lifetime::Interrupted => end_with_parent(&mut command, Signal::INT),
            Lifetime::Group | Lifetime::Independent => {}
        }
        Ok(command)
    }

    /// Runs the program to completion.
    pub fn output(&self) -> Result<Output, HarnessError> {
        self.command().and_then(|mut it| it.output()).map_err(failed("run", &self.program))
    }

    /// Runs the program to completion, and returns its stdout if it succeeds.
    pub fn run(&self) -> Result<String, HarnessError> {
        let output = self.output()?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            return Err(HarnessError::Command { stderr });
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Starts the program, with its output appended to `log`.
    pub fn spawn(&self, name: &str, log: &Path) -> Result<Process, HarnessError> {
        let file = File::options().create(true).append(true).open(log);
        let file = file.map_err(failed("write", log))?;
        let child =
            self.command().and_then(|mut it| it.stdout(file.try_clone()?).stderr(file).spawn());
        Ok(Process::new(name, log, child.map_err(failed("start", &self.program))?))
    }
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> HarnessError {
    move |source| HarnessError::File { action, path: path.to_owned(), source }
}

#[expect(
    unsafe_code,
    reason = "only the child can set its signal, and the programs have no flag for it"
)]
fn end_with_parent(command: &mut Command, signal: Signal) {
    let parent = getpid();
    // SAFETY: The closure makes two system calls, and neither allocates nor locks.
    unsafe {
        command.pre_exec(move || {
            set_parent_process_death_signal(Some(signal))?;
            if getppid() != Some(parent) {
                return Err(rustix::io::Errno::SRCH.into());
            }
            Ok(())
        });
    }
}
