//! The agent's side of sessions (`specs/decisions/sessions.md`). The supervisor starts the command
//! or connects to the port, and hands over the descriptors. The agent copies between them and the
//! store.
//!
//! ```text
//!   store ══stream══ agent ──attempts/<lease>/sessions──▶ supervisor ─▶ command, or listener
//!                      └───────── terminal, pipes or TCP connection ─────────┘
//! ```
//!
//! # Invariants
//! * Streams are accepted only on a connection that the leader has ordered.
//! * The socket to the supervisor closes with the stream, also if the agent is killed. The command
//!   then gets SIGHUP.

mod command_streams;
pub mod loopback;
pub mod sftp;
mod supervisor_call;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, OnceLock, Weak};

use fabric_files::protocol::connect_for;
use fabric_quic::connection::Connection;
use fabric_quic::endpoint::{Endpoint, WeakEndpoint};
use fabric_quic::env::Env;
use fabric_quic::lane::Lane;
use fabric_quic::lane::session_stream::{
    SessionStream, StreamReceiver, StreamSender, bridge_tcp, bridge_tcp_checked,
};
use fabric_quic::pool::{Pool, SESSIONS};
use gpu_agent_machine::process_table::ExitProbe;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{KeyId, SiteId};
use specs::unit::Millis;
use specs::wire::client::Empty;
use specs::wire::parts::StoreAddress;
use specs::wire::session::{StoreDialed, StreamFrame, StreamRequest, StreamTarget};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use crate::files::Attempts;
use command_streams::CommandStreams;
use supervisor_call::SupervisorCall;

/// How long an ordered connection stays open without a stream.
const UNUSED_SPAN: Millis = Millis(30_000);
/// A stream needs up to four descriptors, and half of all are reserved for the agent's other work.
const DESCRIPTORS_PER_STREAM: u64 = 8;

pub struct AgentSessions {
    env: Env,
    site: SiteId,
    attempts: Attempts,
    endpoint: OnceLock<WeakEndpoint>,
    /// Held during a dial, so that concurrent orders share its connection.
    dialing: tokio::sync::Mutex<()>,
    connections: Mutex<BTreeMap<u64, Weak<StoreConnection>>>,
    streams: Semaphore,
}

/// Closes when no order and no stream holds it.
struct StoreConnection {
    connection: Connection,
    key: KeyId,
}

impl Drop for StoreConnection {
    fn drop(&mut self) {
        self.connection.close("no session is left");
    }
}

impl AgentSessions {
    pub fn new(env: &Env, site: SiteId, attempts: Attempts) -> Self {
        let streams =
            getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / DESCRIPTORS_PER_STREAM;
        Self {
            env: env.clone(),
            site,
            attempts,
            endpoint: OnceLock::new(),
            dialing: tokio::sync::Mutex::default(),
            connections: Mutex::default(),
            streams: Semaphore::new(u16::try_from(streams).unwrap_or(u16::MAX).into()),
        }
    }

    pub fn set_endpoint(&self, endpoint: &Endpoint) {
        let _ = self.endpoint.set(endpoint.downgrade());
    }

    /// Follows the leader's order to connect to a store.
    pub async fn dial(&self, store: &StoreAddress) -> Result<StoreDialed, Fault> {
        let _turn = self.dialing.lock().await;
        let held = match self.connection_with(store.key) {
            Some(held) => held,
            None => self.connect(store).await?,
        };
        let dialed = StoreDialed { connection: Blob(held.connection.fingerprint().to_vec()) };
        let unused = self.env.sleep(UNUSED_SPAN);
        self.env.spawn(async move {
            unused.await;
            drop(held);
        });
        Ok(dialed)
    }

    /// Serves one stream, until the user has read its last frame or is lost.
    pub async fn serve(&self, connection: &Connection, mut lane: Lane) {
        let ordered = self.connections.lock().get(&connection.id()).and_then(Weak::upgrade);
        let Some(_held) = ordered else { return };
        let Some(first) = lane.recv().await else { return };
        let SessionStream { sender, mut receiver } = SessionStream::new(&self.env, lane);
        let ended = tokio::select! {
            ended = Box::pin(self.run(&first, &sender, &mut receiver)) => ended,
            () = sender.closed() => return,
        };
        sender.send_last(&ended.map_or_else(StreamFrame::Failed, StreamFrame::Exit)).await;
        sender.closed().await;
    }

    fn connection_with(&self, key: KeyId) -> Option<Arc<StoreConnection>> {
        let mut connections = self.connections.lock();
        connections.retain(|_, held| held.strong_count() > 0);
        let mut open = connections.values().filter_map(Weak::upgrade);
        open.find(|held| held.key == key && !held.connection.is_closed())
    }

    async fn connect(&self, store: &StoreAddress) -> Result<Arc<StoreConnection>, Fault> {
        let endpoint = self.endpoint.get().and_then(WeakEndpoint::upgrade);
        let endpoint =
            endpoint.ok_or_else(|| Fault::new(FaultCode::Busy, "the agent is starting"))?;
        let connection = connect_for(&Pool::new(endpoint), &self.site, store, SESSIONS).await?;
        let held = Arc::new(StoreConnection { connection, key: store.key });
        self.connections.lock().insert(held.connection.id(), Arc::downgrade(&held));
        Ok(held)
    }

    async fn run(
        &self,
        first: &[u8],
        sender: &StreamSender,
        receiver: &mut StreamReceiver,
    ) -> Result<i32, Fault> {
        let request = StreamRequest::decode(first).map_err(unknown_request)?;
        let target = StreamTarget::decode(&request.target.0).map_err(unknown_request)?;
        let _permit = self.streams.try_acquire().map_err(|_| {
            Fault::new(FaultCode::Unplaceable, "the node has too many commands and connections")
                .with_hint("close some, or raise the agent's limit of open files")
        })?;
        let mut call = SupervisorCall::open(&self.attempts, &request).await?;
        sender.send(&StreamFrame::Opened(Empty {})).await;
        let mut descriptors = call.take_descriptors();
        match target {
            StreamTarget::Watch(_) => call.exit_code().await,
            StreamTarget::Listen(_) => call.follow_listener(sender, receiver).await,
            StreamTarget::Port(_) | StreamTarget::Accept(_) => {
                let mut connection = tcp_stream(&mut descriptors).map_err(unusable)?;
                bridge_tcp(sender, receiver, &mut connection).await.map(|()| 0)
            }
            StreamTarget::WatchReplica(_) => loop {
                sender.send(&call.next().await?).await;
            },
            StreamTarget::Exposed(_) => {
                sender.narrow_window();
                drop(call);
                let mut connection = tcp_stream(&mut descriptors).map_err(unusable)?;
                let server = descriptors.pop().map(|it| ExitProbe(it.into()));
                bridge_tcp_checked(sender, receiver, &mut connection, move || {
                    check_server(server.as_ref())
                })
                .await
                .map(|()| 0)
            }
            StreamTarget::Command(_) | StreamTarget::Sftp(_) => {
                let streams = CommandStreams::new(descriptors).map_err(unusable)?;
                streams.copy(&self.env, &mut call, sender, receiver).await
            }
        }
    }
}

/// The kernel closes the connections of a killed server just as the server would. A response without
/// a length would then look complete.
fn check_server(server: Option<&ExitProbe>) -> io::Result<()> {
    if server.is_none_or(ExitProbe::is_exiting) {
        return Err(io::Error::other("the job's server has exited"));
    }
    Ok(())
}

fn tcp_stream(descriptors: &mut Vec<OwnedFd>) -> io::Result<TcpStream> {
    let stream = std::net::TcpStream::from(descriptors.pop().ok_or(io::ErrorKind::NotFound)?);
    stream.set_nonblocking(true)?;
    TcpStream::from_std(stream)
}

fn unknown_request(error: specs::codec::DecodeError) -> Fault {
    Fault::new(FaultCode::VersionMismatch, format!("the agent cannot read the request: {error}"))
}

fn unusable(error: io::Error) -> Fault {
    Fault::new(FaultCode::Internal, format!("the agent cannot take over the stream: {error}"))
}
