//! The requests that a running batch script sends to its home (`specs/decisions/batch-scripts.md`).

use crate::codec::Blob;
use crate::id::{CallId, Epoch, JobId, LeaseId};
use crate::wire::method::Method;

crate::message! {
    /// A client's request from inside a job.
    pub struct JobCall {
        1 => method: Method,
        2 => body: Blob,
        /// All repetitions of the request have the same id.
        3 => id: CallId,
    }

    /// A call with the attempt that makes it. The answer is that of the call's method.
    pub struct AttemptCall {
        1 => job: JobId,
        2 => epoch: Epoch,
        /// The attempt's lease at its host.
        3 => lease: LeaseId,
        4 => call: JobCall,
    }
}
