//! The agent's socket to a supervisor, for one stream. It sends the request, and receives `Opened`
//! with descriptors, and then `Exit`. `Failed` may replace either.
//! A gateway's watch also has notices.

use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;

use fabric_quic::lane::session_stream::lost;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use specs::fault::{Fault, FaultCode};
use specs::id::LeaseId;
use specs::wire::session::{StreamFrame, StreamRequest};
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::UnixStream;

use crate::attempt::files::Attempts;
use crate::attempt::protocol::{Inbox, frame};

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
                socket.async_io(Interest::READABLE, || receive(socket, inbox, descriptors));
            received.await.map_err(|_| lost(SUPERVISOR))?;
        }
    }
}

fn receive(
    socket: &UnixStream,
    inbox: &mut Inbox,
    descriptors: &mut Vec<OwnedFd>,
) -> io::Result<()> {
    let mut bytes = [0; 1_024];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut buffers = [IoSliceMut::new(&mut bytes)];
    let len = recvmsg(socket, &mut buffers, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            descriptors.extend(received);
        }
    }
    inbox.push(&bytes[..len]);
    if len == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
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
