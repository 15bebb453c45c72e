//! `spec.run.setup`: a command that each node runs before the tasks.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{COMMAND_BYTES_MAX, JobSpecError};

/// The path of the account's cache folder in every isolated attempt.
pub const CACHE_FOLDER: &str = "/run/spillway/cache";
/// The shell of a script that names none. It stops at the first command that fails.
const SHELL: [&str; 2] = ["/bin/sh", "-ec"];

crate::enumeration! {
    /// The state of a node's part of an attempt before its tasks start.
    pub enum SetupPhase {
        1 => Running = "running",
        /// The step has succeeded on this node, which waits for the other nodes.
        2 => Waiting = "waiting",
    }
}

crate::message! {
    #[derive(Default)]
    pub struct SetupStep {
        /// The program and its arguments. Empty in the outline of a spec.
        1 => command: Vec<String>,
    }
}

impl SetupStep {
    /// A step that runs the script with the default shell.
    #[must_use]
    pub fn of_script(script: &str) -> Self {
        Self { command: SHELL.into_iter().chain([script]).map(String::from).collect() }
    }

    /// The script, if a job file can have the step as one text for the default shell.
    #[must_use]
    pub fn script(&self) -> Option<&str> {
        let (script, shell) = self.command.split_last()?;
        let is_plain = shell == SHELL && !script.starts_with("#!") && !script.trim().is_empty();
        is_plain.then_some(script)
    }

    pub(super) fn check(&self) -> Result<(), JobSpecError> {
        let path = "spec.run.setup";
        if self.command.first().is_none_or(String::is_empty) {
            return Err(JobSpecError { path, reason: "names no program".into() });
        }
        if self.command.iter().any(|word| word.contains('\0')) {
            return Err(JobSpecError { path, reason: "contains a zero byte".into() });
        }
        if self.command.iter().map(|word| word.len() + 1).sum::<usize>() > COMMAND_BYTES_MAX {
            let reason = format!("longer than {COMMAND_BYTES_MAX} bytes; upload it as a script");
            return Err(JobSpecError { path, reason });
        }
        Ok(())
    }
}
