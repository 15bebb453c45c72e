//! Sessions: commands and forwarded ports in a running job. `specs/decisions/sessions.md`
//! describes their route, and `fabric_quic::lane::session_stream` their flow control.

use alloc::string::String;
use alloc::vec::Vec;

use super::client::Empty;
use super::image::Password;
use super::method::Method;
use super::parts::StoreAddress;
use super::store::StoreCaller;
use crate::codec::Blob;
use crate::fault::Fault;
use crate::id::{AccountId, Epoch, JobId, LeaseId, NodeId, SessionId, SiteId, UserId};

crate::enumeration! {
    /// The purpose of a session.
    pub enum SessionKind {
        /// One command, on one stream.
        1 => Exec = "exec",
        /// Any number of connections, each on a stream.
        2 => PortForward = "port-forward",
        /// A gateway's connections to the exposed port of task 0.
        3 => Serve = "serve",
    }
}

crate::message! {
    /// A task of a job, by its `RANK`.
    #[derive(Copy)]
    pub struct JobTask {
        1 => job: JobId,
        2 => task: u32,
    }

    /// The stores through which a user reaches a job.
    pub struct SessionStores {
        1 => stores: Vec<StoreAddress>,
        /// The value for [`Session::tenant`].
        1700 => tenant: Option<AccountId>,
    }

    /// A user's access to one task of one attempt. Each site authorizes and audits it.
    #[derive(PartialOrd, Ord)]
    pub struct Session {
        1 => id: SessionId,
        2 => kind: SessionKind,
        /// The home verifies it, and a host records it.
        3 => user: UserId,
        4 => job: JobId,
        5 => epoch: Epoch,
        6 => task: u32,
        /// The job's top-level account, by which stores limit the streams of a `Serve` session.
        /// The home verifies it.
        1700 => tenant: Option<AccountId>,
    }

    /// The first frame of a stream.
    pub struct StreamRequest {
        1 => session: Session,
        /// An encoded [`StreamTarget`]. Only the node reads it.
        2 => target: Blob,
        /// Set by the store that calls the agent.
        3 => lease: LeaseId,
    }

    /// A command to run beside a task.
    pub struct SessionCommand {
        /// The program and its arguments; empty for the task's shell.
        1 => arguments: Vec<Blob>,
        /// A line for that shell to run.
        2 => shell_line: Option<Blob>,
        3 => terminal: Option<TerminalRequest>,
        /// An interactive job ends with this command.
        4 => is_main: bool,
    }

    pub struct TerminalRequest {
        /// The value of `TERM`.
        1 => name: String,
        2 => size: TerminalSize,
    }

    #[derive(Copy)]
    pub struct TerminalSize {
        1 => columns: u16,
        2 => rows: u16,
    }

    /// A TCP port on which an attempt listens.
    #[derive(Copy)]
    pub struct JobPort {
        1 => number: u16,
        /// The number is added to the attempt's `MASTER_PORT`.
        2 => is_relative: bool,
    }

    /// The state of a replica, as its node tells it to a gateway.
    pub struct ReplicaNotice {
        /// The attempt's secret, which the gateway sends as a bearer token.
        1 => secret: Password,
        /// A stop has begun, so the replica must get no further request.
        2 => is_draining: bool,
    }

    /// A connection that waits at the listener of a [`StreamTarget::Listen`] stream.
    #[derive(Copy)]
    pub struct IncomingConnection {
        1 => port: u16,
        /// Counts the listener's connections.
        2 => number: u64,
        3 => origin_port: u16,
    }

    /// A session as a store presents it to its leader.
    pub struct SessionQuery {
        1 => caller: StoreCaller,
        /// The caller's IP address.
        2 => address: String,
        3 => session: Session,
    }

    /// An agent that has connected to the store.
    pub struct NodeRoute {
        1 => node: NodeId,
        2 => lease: LeaseId,
        /// See [`StoreDialed::connection`].
        3 => connection: Blob,
    }

    /// An agent's answer to the order to dial a store.
    pub struct StoreDialed {
        /// The fingerprint of the connection, which is equal at both of its ends.
        1 => connection: Blob,
    }

    /// The sessions that a store relays.
    pub struct OpenSessions {
        1 => sessions: Vec<SessionQuery>,
    }

    /// The sessions that a store has to close.
    pub struct RevokedSessions {
        1 => sessions: Vec<RevokedSession>,
    }

    pub struct RevokedSession {
        /// The position in [`OpenSessions`].
        1 => position: u32,
        2 => reason: Fault,
    }
}

crate::choice! {
    /// The next hop of a session.
    pub enum SessionRoute {
        1 => Node(NodeRoute),
        2 => Peer(SiteId),
    }

    /// The other end of a stream, inside the attempt.
    pub enum StreamTarget {
        1 => Command(SessionCommand),
        2 => Port(JobPort),
        /// Carries no data, and fails when the attempt ends.
        3 => Watch(Empty),
        /// A connection to the exposed port.
        1770 => Exposed(Empty),
        /// Carries a `Replica` frame at once and when a stop begins, and fails when the attempt
        /// ends. SIGTERM waits until it is closed, for at most half the grace period.
        1771 => WatchReplica(Empty),
        /// An SFTP server, as a command.
        1830 => Sftp(Empty),
        /// A listener on this loopback port, or on a free one for zero. `Eof` closes it.
        1831 => Listen(u16),
        /// A connection to a listener of the same session.
        1832 => Accept(IncomingConnection),
    }

    /// A node's report on a listener.
    pub enum ListenerEvent {
        /// The first report, with the port.
        1 => Bound(u16),
        2 => Incoming(IncomingConnection),
        /// A connection did not come from the job. Only the first is reported.
        3 => Refused(Empty),
    }

    /// A frame after the [`StreamRequest`]. The node's last frame is `Exit` or `Failed`.
    pub enum StreamFrame {
        1 => Opened(Empty),
        /// Standard input, standard output, or the bytes of a connection.
        2 => Data(Blob),
        3 => Stderr(Blob),
        /// The sender has no more data.
        4 => Eof(Empty),
        5 => Resize(TerminalSize),
        /// The receiver has consumed this many further frames.
        6 => Credit(u32),
        /// The command's exit code. Zero for a connection that both sides have closed.
        7 => Exit(i32),
        8 => Failed(Fault),
        /// Sent only on a [`StreamTarget::WatchReplica`] stream.
        1770 => Replica(ReplicaNotice),
        /// Sent only on a [`StreamTarget::Listen`] stream.
        1830 => Listener(ListenerEvent),
    }
}

impl SessionKind {
    /// The method whose permission and audit verb the session has at its home.
    #[must_use]
    pub fn method(self) -> Method {
        match self {
            Self::Exec => Method::JobExec,
            Self::PortForward => Method::JobPortForward,
            Self::Serve => Method::JobServe,
        }
    }
}

impl IncomingConnection {
    /// The most connections of a listener that are announced and have no stream yet.
    pub const WAITING_MAX: usize = 16;
}

impl StreamTarget {
    /// The kind of session that may have this stream.
    #[must_use]
    pub fn kind(&self) -> SessionKind {
        match self {
            Self::Command(_) | Self::Sftp(_) => SessionKind::Exec,
            Self::Port(_) | Self::Watch(_) | Self::Listen(_) | Self::Accept(_) => {
                SessionKind::PortForward
            }
            Self::Exposed(_) | Self::WatchReplica(_) => SessionKind::Serve,
        }
    }
}
