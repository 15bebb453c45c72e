//! The environment, directory and sandbox of a task. Remote commands and sessions share them.

use std::collections::BTreeMap;
use std::ffi::{CString, OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use gpu_agent_machine::process_table;
use specs::job::notebook::NOTEBOOK_FOLDER;

use crate::isolation::entry::{SandboxEntry, start_in};

pub(crate) const SHELL_DEFAULT: &str = "/bin/sh";
/// Exit code of a shell whose command is not there.
pub(crate) const NOT_FOUND: i32 = 127;
/// Exit code of a shell whose command cannot be executed.
pub(crate) const NOT_EXECUTABLE: i32 = 126;

pub(crate) struct TaskContext {
    pub(crate) env: BTreeMap<OsString, OsString>,
    pub(crate) workdir: PathBuf,
    pub(crate) sandbox: Option<Arc<SandboxEntry>>,
    pub(crate) is_notebook: bool,
}

impl TaskContext {
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.env_clear().envs(&self.env);
        match &self.sandbox {
            Some(sandbox) => sandbox.confine(&mut command),
            None => command.current_dir(&self.workdir),
        };
        command
    }

    /// Moves a session's command into a notebook's folder, so that the files it writes are saved.
    pub(crate) fn enter_notebook(&self, command: &mut Command) {
        let work = self.env.get(OsStr::new("SPILLWAY_ATTEMPT_DIR")).filter(|_| self.is_notebook);
        let Some(work) = work.map(Path::new) else { return };
        let folder = work.join(NOTEBOOK_FOLDER);
        let Ok(path) = CString::new(folder.as_os_str().as_bytes()) else { return };
        start_in(command.env("HOME", &folder).env("PWD", &folder), path);
        if !self.env.contains_key(OsStr::new("XDG_CACHE_HOME")) {
            command.env("XDG_CACHE_HOME", work.join(".cache"));
        }
    }

    /// Runs `work` on the calling thread, so that its sockets are in the task's network.
    pub(crate) fn in_network<T>(&self, work: impl FnOnce() -> T) -> io::Result<T> {
        match self.sandbox.as_ref().and_then(|sandbox| sandbox.network.as_ref()) {
            Some(namespace) => namespace.run(work),
            None => Ok(work()),
        }
    }

    /// `SHELL`, if it is a shell. That of a service account is `nologin`.
    pub(crate) fn shell(&self) -> &Path {
        let login_shell = self.env.get(OsStr::new("SHELL")).map(Path::new);
        let shell =
            login_shell.filter(|it| process_table::is_shell_program(it) && it.is_absolute());
        shell.unwrap_or(Path::new(SHELL_DEFAULT))
    }
}
