//! The supervisor's end of the socket to its agent.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use specs::unit::Millis;

use crate::protocol::{
    Assignment, Inbox, Notice, SupervisorOrders, SupervisorRequest, frame, is_writable,
};

/// The socket to the agent; none while there is no agent.
pub(super) struct SupervisorSocket {
    pub(super) socket: Option<UnixStream>,
    inbox: Inbox,
    /// The agent may assign another attempt after this one. An agent that adopted the attempt does
    /// not.
    pub(super) awaits_next: bool,
}

/// What was received from the agent since the last poll.
pub(super) struct ReceivedOrders {
    pub(super) orders: Option<SupervisorOrders>,
    pub(super) is_closed: bool,
}

impl SupervisorSocket {
    pub(super) fn new(socket: UnixStream) -> Self {
        Self { socket: Some(socket), inbox: Inbox::default(), awaits_next: false }
    }

    /// Waits for the next assignment, and skips orders for the previous one. Fails with
    /// `WouldBlock` after the timeout.
    pub(super) fn assignment(&mut self, timeout: Option<Millis>) -> io::Result<Assignment> {
        let Some(socket) = &mut self.socket else { return Err(io::ErrorKind::NotConnected.into()) };
        socket.set_nonblocking(false)?;
        socket.set_read_timeout(timeout.map(|span| Duration::from_millis(span.0)))?;
        loop {
            if let SupervisorRequest::Run(assignment) = self.inbox.wait(socket)? {
                socket.set_nonblocking(true)?;
                self.awaits_next = assignment.awaits_next;
                return Ok(assignment);
            }
        }
    }

    /// Reads without blocking. Orders are complete each time, so only the last ones count.
    pub(super) fn receive(&mut self) -> ReceivedOrders {
        let mut bytes = [0; 4_096];
        let Some(socket) = &mut self.socket else {
            return ReceivedOrders { orders: None, is_closed: false };
        };
        let is_closed = loop {
            match socket.read(&mut bytes) {
                Ok(0) => break true,
                Ok(len) => self.inbox.push(&bytes[..len]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => break true,
            }
        };
        let mut orders: Option<SupervisorOrders> = None;
        loop {
            match self.inbox.pop() {
                Ok(Some(SupervisorRequest::Change(latest))) => {
                    orders.get_or_insert_default().update(latest)
                }
                Ok(None) => return ReceivedOrders { orders, is_closed },
                // A protocol error counts as a closed socket.
                Ok(Some(SupervisorRequest::Run(_))) | Err(_) => {
                    return ReceivedOrders { orders, is_closed: true };
                }
            }
        }
    }

    /// Returns false if no agent is connected. The few notices of an attempt fit into the socket's
    /// buffer even if it is not read. Progress is sent only if [`Self::is_writable`].
    pub(super) fn send(&mut self, notice: &Notice) -> bool {
        let Some(socket) = &mut self.socket else { return false };
        socket.write_all(&frame(notice)).is_ok()
    }

    pub(super) fn is_writable(&self) -> bool {
        self.socket.as_ref().is_some_and(is_writable)
    }

    /// Switches to a new process of the agent.
    pub(super) fn replace(&mut self, socket: UnixStream) {
        *self = Self::new(socket);
    }
}
