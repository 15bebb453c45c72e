//! Values of the calls that jobs send.

use specs::codec::Blob;
use specs::id::{CallId, Epoch, JobId, LeaseId};
use specs::wire::job_call::{AttemptCall, JobCall};
use specs::wire::method::Method;

use super::{Sample, sample};

pub(crate) fn all() -> Vec<Sample> {
    let call = JobCall { method: Method::JobSubmit, body: Blob(vec![1, 2]), id: CallId(3) };
    vec![
        sample(&call),
        sample(&AttemptCall { job: JobId(4), epoch: Epoch(5), lease: LeaseId(6), call }),
    ]
}
