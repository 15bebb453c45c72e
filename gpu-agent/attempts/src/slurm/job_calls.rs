//! Passes the requests of Slurm's commands from a batch script to the agent
//! (`specs/decisions/batch-scripts.md`).

mod successor;

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use gpu_agent_machine::error;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{Epoch, JobId, LeaseId};
use specs::wire::client::{JobSubmit, JobSubmitted};
use specs::wire::job_call::{AttemptCall, JobCall};
use specs::wire::listing::JobCheck;
use specs::wire::method::Method;

use crate::files::Attempts;
use crate::protocol::{Assignment, Inbox, frame};
use crate::task::task_context::TaskContext;
use successor::ParentJob;

/// Most calls of an attempt that this node serves at a time.
const OPEN_CALLS_MAX: usize = 16;
/// The timeout of each socket operation. It exceeds the deadline of the agent's own call.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(20);

specs::choice! {
    /// The answer to a call. It ends with the connection, because it may be longer than a frame.
    pub enum JobCallAnswer {
        1 => Body(Blob),
        2 => Failed(Fault),
    }
}

impl JobCallAnswer {
    pub fn of(result: Result<Vec<u8>, Fault>) -> Self {
        result.map_or_else(Self::Failed, |body| Self::Body(Blob(body)))
    }
}

/// The supervisor's part of a call.
pub(crate) struct JobCallRelay {
    attempts: Attempts,
    job: JobId,
    epoch: Epoch,
    lease: LeaseId,
    parent: ParentJob,
    open_calls: AtomicUsize,
}

impl JobCallRelay {
    /// None unless the job is a batch script.
    pub(crate) fn new(
        attempts: &Attempts,
        assignment: &Assignment,
        task: &Arc<TaskContext>,
    ) -> Option<Self> {
        assignment.launch.spec.script.is_some().then(|| Self {
            attempts: attempts.clone(),
            job: assignment.job,
            epoch: assignment.epoch,
            lease: assignment.lease,
            parent: ParentJob::new(attempts, assignment, task),
            open_calls: AtomicUsize::new(0),
        })
    }

    /// Answers one call of a process of the attempt.
    pub(crate) fn serve(&self, mut stream: UnixStream) -> io::Result<()> {
        let is_admitted = self.open_calls.fetch_add(1, Ordering::Relaxed) < OPEN_CALLS_MAX;
        // A refused client repeats its call. Its request is not read, so it takes no memory here.
        let served = if is_admitted { self.answer(&mut stream) } else { Ok(()) };
        self.open_calls.fetch_sub(1, Ordering::Relaxed);
        served
    }

    fn answer(&self, stream: &mut UnixStream) -> io::Result<()> {
        stream.set_read_timeout(Some(CALL_TIMEOUT))?;
        let call: JobCall = Inbox::default().wait(stream)?;
        let answer = if call.method == Method::JobSubmit {
            self.submit(call)
        } else if call.method == Method::JobCheck {
            self.check(call)
        } else {
            self.send(call)
        };
        stream.write_all(&JobCallAnswer::of(answer).encode())
    }

    fn submit(&self, call: JobCall) -> Result<Vec<u8>, Fault> {
        let mut submit = JobSubmit::decode(&call.body.0).map_err(error::internal)?;
        let mut remarks = self.parent.detach(Arc::make_mut(&mut submit.spec))?;
        let answer = self.send(JobCall { body: Blob(submit.encode()), ..call })?;
        let mut submitted = JobSubmitted::decode(&answer).map_err(error::internal)?;
        remarks.extend(Some(submitted.remark).filter(|remark| !remark.is_empty()));
        submitted.remark = remarks.join("; ");
        Ok(submitted.encode())
    }

    fn check(&self, call: JobCall) -> Result<Vec<u8>, Fault> {
        let mut check = JobCheck::decode(&call.body.0).map_err(error::internal)?;
        self.parent.detach(Arc::make_mut(&mut check.spec))?;
        self.send(JobCall { body: Blob(check.encode()), ..call })
    }

    fn send(&self, call: JobCall) -> Result<Vec<u8>, Fault> {
        let agent = self.attempts.connect_for_job_call().map_err(|error| {
            Fault::new(FaultCode::Unreachable, format!("cannot reach the node's agent: {error}"))
        })?;
        exchange(agent, &AttemptCall { job: self.job, epoch: self.epoch, lease: self.lease, call })
    }
}

/// Sends a request to the next hop, and waits for the answer.
pub(crate) fn exchange(mut stream: UnixStream, request: &impl Message) -> Result<Vec<u8>, Fault> {
    let bytes = transfer(&mut stream, &frame(request)).unwrap_or_default();
    match JobCallAnswer::decode(&bytes) {
        Ok(JobCallAnswer::Body(body)) => Ok(body.0),
        Ok(JobCallAnswer::Failed(fault)) => Err(fault),
        Err(_) => Err(Fault::new(FaultCode::OutcomeUnknown, "the node's agent has not answered")),
    }
}

fn transfer(stream: &mut UnixStream, request: &[u8]) -> io::Result<Vec<u8>> {
    stream.set_write_timeout(Some(CALL_TIMEOUT))?;
    stream.set_read_timeout(Some(CALL_TIMEOUT))?;
    stream.write_all(request)?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    Ok(answer)
}
