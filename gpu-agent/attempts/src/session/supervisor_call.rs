//! The agent's socket to a supervisor, for one stream. It sends the request, and receives `Opened`
//! with descriptors, and then `Exit`. `Failed` may replace either.
//! A gateway's watch also has notices.

use std::io;
use std::os::fd::OwnedFd;

use fabric_quic::lane::session_stream::{StreamReceiver, StreamSender, lost};
use specs::fault::{Fault, FaultCode};
use specs::id::LeaseId;
use specs::wire::session::{StreamFrame, StreamRequest};
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::UnixStream;

use crate::files::Attempts;
use crate::protocol::{Inbox, frame};
use crate::system::descriptors::receive;

const SUPERVISOR: &str = "the job's supervisor";

pub(super) struct SupervisorCall {
    socket: UnixStream,
    inbox: Inbox,
    descriptors: Vec<OwnedFd>,
}

impl SupervisorCall {
    pub(super) async fn open(attempts: &Attempts, request: &StreamRequest) -> Result<Self, Fault> {
        let socket = attempts.connect_for_session(request.lease).await;
        let mut socket = socket.map_err(|error| unconnected(attempts, request.lease, &error))?;
        socket.write_all(&frame(request)).await.map_err(|_| lost(SUPERVISOR))?;
        let mut call = Self { socket, inbox: Inbox::default(), descriptors: Vec::new() };
        call.next().await?;
        Ok(call)
    }

    pub(super) fn take_descriptors(&mut self) -> Vec<OwnedFd> {
        std::mem::take(&mut self.descriptors)
    }

    /// Forwards the events of a listener, and closes it at the user's first frame.
    pub(super) async fn follow_listener(
        &mut self,
        sender: &StreamSender,
        receiver: &mut StreamReceiver,
    ) -> Result<i32, Fault> {
        loop {
            let frame = tokio::select! {
                frame = self.next() => frame?,
                _ = receiver.recv() => break,
            };
            sender.send(&frame).await;
        }
        self.socket.shutdown().await.map_err(|_| lost(SUPERVISOR))?;
        while !matches!(self.next().await?, StreamFrame::Exit(_)) {}
        Ok(0)
    }

    /// Fails if the attempt ends first.
    pub(super) async fn exit_code(&mut self) -> Result<i32, Fault> {
        let StreamFrame::Exit(code) = self.next().await? else { return Err(lost(SUPERVISOR)) };
        Ok(code)
    }

    pub(super) async fn next(&mut self) -> Result<StreamFrame, Fault> {
        loop {
            match self.inbox.pop().map_err(|_| lost(SUPERVISOR))? {
                Some(StreamFrame::Failed(fault)) => return Err(fault),
                Some(frame) => return Ok(frame),
                None => {}
            }
            let Self { socket, inbox, descriptors } = self;
            let received =
                socket.async_io(Interest::READABLE, || receive(&*socket, inbox, descriptors));
            received.await.map_err(|_| lost(SUPERVISOR))?;
        }
    }
}

fn unconnected(attempts: &Attempts, lease: LeaseId, error: &io::Error) -> Fault {
    if attempts.exit(lease).is_some() || error.kind() == io::ErrorKind::ConnectionRefused {
        return Fault::new(FaultCode::Conflict, "the job has ended on this node");
    }
    if error.kind() == io::ErrorKind::NotFound {
        let message = "an agent of an earlier release has started the job, so it has no sessions";
        return Fault::new(FaultCode::VersionMismatch, message)
            .with_hint("jobs that start after the agent's upgrade have them");
    }
    Fault::new(FaultCode::Busy, format!("cannot reach {SUPERVISOR}: {error}"))
}
