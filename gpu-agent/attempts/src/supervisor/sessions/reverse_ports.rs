//! The listeners of `ssh -R`. Each has a thread, which accepts connections and announces them. The
//! user then opens a stream for each connection.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, poll};
use specs::fault::{Fault, FaultCode};
use specs::id::SessionId;
use specs::wire::client::Empty;
use specs::wire::session::{IncomingConnection, ListenerEvent, StreamFrame};

use super::command::CommandLauncher;
use super::listeners::PortConnector;
use crate::protocol::Inbox;
use crate::system::descriptors::{receive, send};
use crate::task::task_context::TaskContext;

/// The most forwarded ports of an attempt on one node.
const PORTS_MAX: usize = 32;
const BACKLOG: i32 = 1_024;
const BIND_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after a round that has accepted nothing.
const PAUSE: Duration = Duration::from_millis(10);

pub(super) struct ReversePorts {
    connector: Arc<PortConnector>,
    ports: Mutex<Vec<Weak<ReversePort>>>,
}

struct ReversePort {
    session: SessionId,
    number: u16,
    listeners: Vec<TcpListener>,
    /// Processes outside the attempt can reach the listeners.
    is_shared: bool,
    /// Announced connections, by their number.
    waiting: Mutex<BTreeMap<u64, TcpStream>>,
}

impl ReversePorts {
    pub(super) fn new(connector: PortConnector) -> Self {
        Self { connector: Arc::new(connector), ports: Mutex::default() }
    }

    /// Listens until the agent closes its direction of the socket. The thread sends all frames.
    pub(super) fn listen(
        &self,
        launcher: &CommandLauncher,
        task: &TaskContext,
        session: SessionId,
        port: u16,
        socket: &UnixStream,
    ) -> Result<(), Fault> {
        let descriptors = bind_in_job(launcher, task, port).map_err(cannot_listen)??;
        let port = Arc::new(ReversePort::new(task, session, descriptors).map_err(cannot_listen)?);
        let mut ports = self.ports.lock();
        ports.retain(|port| port.strong_count() > 0);
        if ports.len() >= PORTS_MAX {
            let message = format!("the job already has {PORTS_MAX} ports of `ssh -R`");
            return Err(Fault::new(FaultCode::Conflict, message).with_hint("close some"));
        }
        ports.push(Arc::downgrade(&port));
        let socket = socket.try_clone().map_err(cannot_listen)?;
        let connector = self.connector.clone();
        let spawned = thread::Builder::new().name("reverse-port".into()).spawn(move || {
            port.run(&connector, &socket);
            drop(port);
            send(&socket, &StreamFrame::Exit(0), &[]);
        });
        spawned.map(drop).map_err(cannot_listen)
    }

    /// Returns an announced connection, once, to the session of its listener.
    pub(super) fn take(
        &self,
        session: SessionId,
        incoming: IncomingConnection,
    ) -> Result<TcpStream, Fault> {
        let ports = self.ports.lock();
        let mut open = ports.iter().filter_map(Weak::upgrade);
        let port = open.find(|port| port.session == session && port.number == incoming.port);
        let stream = port.and_then(|port| port.waiting.lock().remove(&incoming.number));
        stream.ok_or_else(|| Fault::new(FaultCode::NotFound, "the connection has been closed"))
    }
}

impl ReversePort {
    fn new(task: &TaskContext, session: SessionId, descriptors: Vec<OwnedFd>) -> io::Result<Self> {
        let listeners: Vec<TcpListener> = descriptors.into_iter().map(TcpListener::from).collect();
        for listener in &listeners {
            rustix::net::listen(listener, BACKLOG)?;
            listener.set_nonblocking(true)?;
        }
        let number = listeners.first().ok_or(io::ErrorKind::NotFound)?.local_addr()?.port();
        let is_shared = task.sandbox.as_ref().is_none_or(|sandbox| sandbox.network.is_none());
        Ok(Self { session, number, listeners, is_shared, waiting: Mutex::default() })
    }

    fn run(&self, connector: &PortConnector, socket: &UnixStream) {
        send(socket, &StreamFrame::Opened(Empty {}), &[]);
        announce(socket, ListenerEvent::Bound(self.number));
        let mut number = 0;
        let mut has_refused = false;
        while self.wait(socket) {
            let mut accepted = self.accept();
            let count = accepted.len();
            if self.is_shared {
                accepted = connector.own_connections(accepted);
            }
            if accepted.len() < count && !has_refused {
                has_refused = true;
                announce(socket, ListenerEvent::Refused(Empty {}));
            }
            if accepted.is_empty() {
                thread::sleep(PAUSE);
            }
            for stream in accepted {
                number += 1;
                let origin_port = stream.peer_addr().map_or(0, |origin| origin.port());
                self.waiting.lock().insert(number, stream);
                let incoming = IncomingConnection { port: self.number, number, origin_port };
                announce(socket, ListenerEvent::Incoming(incoming));
            }
        }
    }

    /// Waits for a connection. Returns false if the agent has ended the stream.
    fn wait(&self, mut socket: &UnixStream) -> bool {
        let handles = self.listeners.iter().map(AsFd::as_fd).chain([socket.as_fd()]);
        let mut events: Vec<PollFd<'_>> =
            handles.map(|handle| PollFd::from_borrowed_fd(handle, PollFlags::IN)).collect();
        // A signal only shortens the wait.
        let _ = poll(&mut events, None);
        socket.read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Further connections stay in the kernel's queue.
    fn accept(&self) -> Vec<TcpStream> {
        let free = IncomingConnection::WAITING_MAX.saturating_sub(self.waiting.lock().len());
        let queued = self.listeners.iter().flat_map(|it| it.incoming().map_while(Result::ok));
        queued.take(free).collect()
    }
}

/// The inner error is that of the process that binds.
fn bind_in_job(
    launcher: &CommandLauncher,
    task: &TaskContext,
    port: u16,
) -> io::Result<Result<Vec<OwnedFd>, Fault>> {
    let socket = launcher.start_binder(task, port)?;
    socket.set_read_timeout(Some(BIND_TIMEOUT))?;
    let mut inbox = Inbox::default();
    let mut descriptors = Vec::new();
    while let Err(error) = receive(&socket, &mut inbox, &mut descriptors) {
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
    if let Some(StreamFrame::Failed(fault)) = inbox.pop()? {
        return Ok(Err(fault));
    }
    Ok(Ok(descriptors))
}

fn announce(socket: &UnixStream, event: ListenerEvent) {
    send(socket, &StreamFrame::Listener(event), &[]);
}

fn cannot_listen(error: io::Error) -> Fault {
    Fault::new(FaultCode::Conflict, format!("cannot listen in the job: {error}"))
}
