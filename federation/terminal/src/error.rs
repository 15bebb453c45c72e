//! Errors of commands: their text on stderr and their exit codes.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use federation_client::ClientError;
use specs::fault::{Fault, FaultCode};
use specs::jobfile::JobFileError;

/// The job ended without an exit code of its own: it was lost, refused or cancelled.
pub const EXIT_NOT_THE_JOB: u8 = 125;
/// The time to wait for a job ran out.
pub const EXIT_TIMED_OUT: u8 = 124;
/// Ctrl-C.
pub const EXIT_INTERRUPTED: u8 = 130;

pub type Outcome<T> = Result<T, Failure>;

/// Why a command stops.
#[derive(Debug)]
pub enum Failure {
    Fault {
        fault: Fault,
        /// The id under which to look up or repeat the request. Empty if none was sent.
        request: String,
    },
    JobFile(JobFileError),
    /// The error has been printed already.
    Exit(u8),
    /// The reader of stdout has closed the pipe.
    Closed,
}

impl Failure {
    pub fn new(code: FaultCode, message: impl Into<String>) -> Self {
        Self::from(Fault::new(code, message))
    }

    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(FaultCode::InvalidArgument, message)
    }

    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(FaultCode::Internal, message)
    }

    /// A signal handler that cannot be installed.
    #[expect(clippy::needless_pass_by_value, reason = "it is passed to map_err")]
    pub fn signal(error: io::Error) -> Self {
        Self::internal(format!("cannot wait for signals: {error}"))
    }

    pub fn file(action: &str, path: &Path, error: &io::Error) -> Self {
        ClientError::file(action, path, error).into()
    }

    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        match self {
            Self::Fault { fault, request } => Self::Fault { fault: fault.with_hint(hint), request },
            Self::JobFile(_) | Self::Exit(_) | Self::Closed => self,
        }
    }

    pub fn with_request(self, request: impl Into<String>) -> Self {
        match self {
            Self::Fault { fault, .. } => Self::Fault { fault, request: request.into() },
            Self::JobFile(_) | Self::Exit(_) | Self::Closed => self,
        }
    }

    pub fn code(&self) -> Option<FaultCode> {
        match self {
            Self::Fault { fault, .. } => Some(fault.code),
            Self::JobFile(_) => Some(FaultCode::InvalidArgument),
            Self::Exit(_) | Self::Closed => None,
        }
    }

    /// The first line of the message. Empty if there is nothing to print.
    pub fn message(&self) -> &str {
        match self {
            Self::Fault { fault, .. } => fault.message.lines().next().unwrap_or_default(),
            Self::JobFile(error) => error.reason(),
            Self::Exit(_) | Self::Closed => "",
        }
    }

    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Fault { fault, .. } => fault.code.exit_code(),
            Self::JobFile(_) => FaultCode::InvalidArgument.exit_code(),
            Self::Exit(code) => *code,
            Self::Closed => 0,
        }
    }

    /// The text for stderr, in the format that scripts may rely on. Empty if there is none.
    pub fn text(&self) -> String {
        let (code, message, hint, request) = match self {
            Self::Fault { fault, request } => {
                (fault.code, fault.message.clone(), fault.hint.as_str(), request.as_str())
            }
            // Its text includes the location and the hint.
            Self::JobFile(error) => (FaultCode::InvalidArgument, error.to_string(), "", ""),
            Self::Exit(_) | Self::Closed => return String::new(),
        };
        let hint = if hint.is_empty() { String::new() } else { format!("  hint: {hint}\n") };
        let request = if request.is_empty() { "-" } else { request };
        format!("error[{code}]: {message}\n{hint}  code={code} request={request}\n")
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        Self::Fault { fault, request: String::new() }
    }
}

impl From<ClientError> for Failure {
    fn from(ClientError { fault, request }: ClientError) -> Self {
        Self::Fault { fault, request }
    }
}

impl From<JobFileError> for Failure {
    fn from(error: JobFileError) -> Self {
        Self::JobFile(error)
    }
}

/// Whether this command has changed something, and so may be unsafe to repeat.
static HAS_CHANGED: AtomicBool = AtomicBool::new(false);

/// Records that a site has accepted a change that this command requested.
pub fn note_change() {
    HAS_CHANGED.store(true, Ordering::Relaxed);
}

/// Output that cannot be written.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self::Closed;
        }
        if HAS_CHANGED.load(Ordering::Relaxed) {
            let message =
                format!("the command succeeded, but its output cannot be written: {error}");
            return Self::new(FaultCode::OutcomeUnknown, message)
                .with_hint("check the result before you repeat the command");
        }
        Self::new(FaultCode::Internal, format!("cannot write the output: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_has_the_form_that_scripts_rely_on() {
        let failure = Failure::new(FaultCode::NotFound, "there is no job `x`")
            .with_hint("see `federation job ls`")
            .with_request("req_1");
        let text = "error[not-found]: there is no job `x`\n  hint: see `federation job ls`\n  \
                    code=not-found request=req_1\n";
        assert_eq!(failure.text(), text);
        assert_eq!(failure.exit_code(), 3);
    }

    #[test]
    fn a_failure_without_a_request_prints_a_dash() {
        let text = "error[invalid-argument]: no\n  code=invalid-argument request=-\n";
        assert_eq!(Failure::usage("no").text(), text);
    }
}
