//! The output and the errors of a command.

use std::io::{self, Write};

use specs::fault::Fault;

/// The release of Slurm whose output the commands follow.
pub(super) const SLURM_VERSION: &str = "22.05.8";

pub(super) type CommandResult<T> = Result<T, CommandError>;

/// Why a command stops.
#[derive(Debug)]
pub(super) enum CommandError {
    /// Each line is printed after `COMMAND: error:`.
    Message(String),
    /// Slurm prints this text without a prefix.
    Verbatim(String),
    /// Nothing remains to be printed.
    Exit(u8),
}

impl CommandError {
    pub(super) fn unknown_job() -> Self {
        Self::Verbatim("slurm_load_jobs error: Invalid job id specified".into())
    }

    /// Prints the error, and returns the exit code.
    pub(super) fn report(self, name: &str) -> u8 {
        match self {
            Self::Message(text) => {
                text.lines().for_each(|it| note(&format!("{name}: error: {it}")))
            }
            Self::Verbatim(text) => note(&text),
            Self::Exit(code) => return code,
        }
        1
    }
}

impl From<String> for CommandError {
    fn from(text: String) -> Self {
        Self::Message(text)
    }
}

impl From<Fault> for CommandError {
    fn from(fault: Fault) -> Self {
        Self::Message(fault_text(&fault))
    }
}

pub(super) fn fault_text(Fault { message, hint, .. }: &Fault) -> String {
    if hint.is_empty() { message.into() } else { format!("{message}; {hint}") }
}

/// Writes to stdout. A reader may close the pipe early, as `head` does.
pub(super) fn print(text: &str) -> CommandResult<()> {
    match io::stdout().write_all(text.as_bytes()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(CommandError::Exit(0)),
        Err(error) => Err(format!("cannot write the output: {error}").into()),
    }
}

/// Writes a line to stderr.
pub(super) fn note(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}

pub(super) fn print_version() -> CommandResult<()> {
    print(&format!("{}\n", version()))
}

/// The answer of each command to `--version`.
#[must_use]
pub fn version() -> String {
    format!("slurm {SLURM_VERSION} (Spillway {})", env!("CARGO_PKG_VERSION"))
}
