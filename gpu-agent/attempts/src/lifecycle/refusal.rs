//! Why an attempt cannot be started.

use std::io;

use specs::wire::agent::{Cause, Ending, Outcome};

/// Why an attempt cannot be started, and whose fault that is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// None if it is neither the node's nor the job's.
    cause: Option<Cause>,
    why: String,
}

impl Refusal {
    pub(crate) fn new(cause: impl Into<Option<Cause>>, why: impl Into<String>) -> Self {
        Self { cause: cause.into(), why: why.into() }
    }

    pub(crate) fn cause(&self) -> Option<Cause> {
        self.cause
    }

    /// The cause of an error while an image is stored or a container is created.
    pub(crate) fn cause_in_container(error: &io::Error) -> Cause {
        let is_full =
            [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded].contains(&error.kind());
        if is_full { Cause::Disk } else { Cause::Container }
    }

    pub(crate) fn outcome(self) -> Outcome {
        let outcome = Outcome::of(Ending::Refused, self.why);
        match self.cause {
            Some(cause) => outcome.by(cause),
            None => outcome,
        }
    }
}
