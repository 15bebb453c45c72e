//! Opens sessions in a running job, through a store of the user's site.

use fabric_files::protocol::connect_for;
use fabric_quic::connection::Connection;
use fabric_quic::env::Env;
use fabric_quic::identity::Identity;
use fabric_quic::lane::session_stream::{SessionStream, unopened};
use fabric_quic::pool::{Pool, SESSIONS};
use futures::future::select_ok;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{Epoch, LeaseId, SessionId};
use specs::job::COMMAND_BYTES_MAX;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::Empty;
use specs::wire::method::{Method, rpc};
use specs::wire::parts::StoreAddress;
use specs::wire::session::{
    IncomingConnection, JobPort, JobTask, Session, SessionCommand, SessionKind, SessionStores,
    StreamRequest, StreamTarget,
};

use crate::{Client, ClientError, ClientResult};

const RETRY_PAUSE: Millis = Millis(500);
/// The delay between dials of successive stores.
const STAGGER: Millis = Millis(300);
/// The answers of released agents and supervisors to a target that they do not know.
const UNKNOWN_TARGET: [&str; 2] =
    ["the agent cannot read the request", "the session cannot have such a stream"];

/// A user's way into one task of a job. Clones share their connections.
#[derive(Clone)]
pub struct TaskAccess {
    client: Client,
    pool: Pool,
    task: JobTask,
}

/// An established session. Its further streams need no controller.
#[derive(Clone)]
pub struct OpenSession {
    env: Env,
    connection: Connection,
    session: Session,
}

/// A new session with its first stream. The session lasts while it has a stream.
pub struct NewSession {
    pub session: OpenSession,
    pub stream: SessionStream,
}

impl TaskAccess {
    pub fn new(client: &Client, task: JobTask) -> Self {
        Self { client: client.clone(), pool: client.pool(), task }
    }

    /// Shares the connections to stores with other users of the pool.
    #[must_use]
    pub fn with_pool(self, pool: Pool) -> Self {
        Self { pool, ..self }
    }

    /// Fails if no session of that kind would open. The job need not run yet.
    pub async fn stores(&mut self, kind: SessionKind) -> ClientResult<SessionStores> {
        let Self { client, task, .. } = self;
        let answer = match kind {
            SessionKind::Exec => client.poll(rpc::JobExec, task, Millis::ZERO).await,
            SessionKind::Serve => client.poll(rpc::JobServe, task, Millis::ZERO).await,
            SessionKind::PortForward => client.poll(rpc::JobPortForward, task, Millis::ZERO).await,
        };
        if answer.as_ref().is_err_and(super::lookup::is_unsupported) {
            client.require_version(ClusterVersion::SESSIONS, "a session").await?;
        }
        answer
    }

    /// Starts a command, at most once.
    pub async fn exec(
        &mut self,
        epoch: Epoch,
        command: SessionCommand,
    ) -> ClientResult<SessionStream> {
        let words = command.arguments.iter().chain(&command.shell_line);
        if words.map(|word| word.0.len() + 1).sum::<usize>() > COMMAND_BYTES_MAX {
            let message = format!("the command is longer than {COMMAND_BYTES_MAX} bytes");
            return Err(ClientError::usage(message).with_hint("send long input on stdin"));
        }
        Ok(self.open(epoch, &StreamTarget::Command(command)).await?.stream)
    }

    /// Starts an SFTP server, whose stream is that of a command.
    pub async fn sftp(&mut self, epoch: Epoch) -> Result<SessionStream, Fault> {
        let opened = self.open(epoch, &StreamTarget::Sftp(Empty {})).await;
        opened.map(|opened| opened.stream).map_err(|error| {
            explain_older_agent(error.fault, "SFTP (`rsync` and `scp -O` do not need it)")
        })
    }

    /// Opens a session for ports. Its first stream fails when the attempt or the session ends.
    pub async fn forward(&mut self, epoch: Epoch) -> ClientResult<NewSession> {
        self.open(epoch, &StreamTarget::Watch(Empty {})).await
    }

    /// Opens a session for the exposed port. Its first stream carries the node's notices.
    pub async fn serve(&mut self, epoch: Epoch) -> ClientResult<NewSession> {
        self.open(epoch, &StreamTarget::WatchReplica(Empty {})).await
    }

    /// Retries within the client's timeout, while it is certain that no command has started.
    async fn open(&mut self, epoch: Epoch, target: &StreamTarget) -> ClientResult<NewSession> {
        let env = self.client.env().clone();
        let Identity::User { user, .. } = self.pool.endpoint().identity() else {
            return Err(ClientError::internal("the certificate names no user"));
        };
        let JobTask { job, task } = self.task;
        let id = SessionId(env.random_u128());
        let mut session = Session { id, kind: target.kind(), user, job, epoch, task, tenant: None };
        let deadline = env.clock.now().after(self.client.budget());
        let mut tries = 0;
        loop {
            let SessionStores { mut stores, tenant } = Box::pin(self.stores(session.kind)).await?;
            session.tenant = tenant;
            // One store may lack a route that another has.
            let first = tries % stores.len().max(1);
            stores.rotate_left(first);
            let fault = match Box::pin(self.open_at(&stores, &session, target)).await {
                Ok(opened) => return Ok(opened),
                Err(fault) => fault,
            };
            let may_have_started =
                fault.code == FaultCode::OutcomeUnknown && session.kind != SessionKind::Serve;
            let may_retry = fault.code.is_retryable() && !may_have_started;
            if !may_retry || env.clock.now() >= deadline {
                return Err(fault.into());
            }
            tries += 1;
            env.sleep(RETRY_PAUSE.times(tries.min(4) as u64)).await;
        }
    }

    async fn open_at(
        &self,
        stores: &[StoreAddress],
        session: &Session,
        target: &StreamTarget,
    ) -> Result<NewSession, Fault> {
        let env = self.client.env();
        let site = self.client.site();
        if stores.is_empty() {
            return Err(Fault::new(FaultCode::Unreachable, format!("no store of {site} is up")));
        }
        let dials = (0..).zip(stores).map(|(nth, store)| {
            Box::pin(async move {
                env.sleep(STAGGER.times(nth)).await;
                connect_for(&self.pool, site, store, SESSIONS).await
            })
        });
        let (connection, _) = select_ok(dials).await.map_err(|fault| {
            fault.with_hint("sessions pass through a store; see `federation store ls`")
        })?;
        let session = OpenSession { env: env.clone(), connection, session: session.clone() };
        let stream = session.stream(target).await?;
        Ok(NewSession { session, stream })
    }
}

impl OpenSession {
    /// Connects to the attempt's exposed port.
    pub async fn connect_exposed(&self) -> Result<SessionStream, Fault> {
        self.stream(&StreamTarget::Exposed(Empty {})).await
    }

    /// Listens on a loopback port of the attempt. The stream carries the listener's events.
    pub async fn listen(&self, port: u16) -> Result<SessionStream, Fault> {
        let stream = self.stream(&StreamTarget::Listen(port)).await;
        stream.map_err(|fault| explain_older_agent(fault, "`ssh -R`"))
    }

    /// Takes a connection that a listener of this session has announced.
    pub async fn accept(&self, incoming: IncomingConnection) -> Result<SessionStream, Fault> {
        self.stream(&StreamTarget::Accept(incoming)).await
    }

    /// Connects to a port on which the attempt listens.
    pub async fn connect(&self, port: JobPort) -> Result<SessionStream, Fault> {
        self.stream(&StreamTarget::Port(port)).await
    }

    async fn stream(&self, target: &StreamTarget) -> Result<SessionStream, Fault> {
        let lane = self.connection.open_lane(Method::SessionOpen).await;
        let lane = lane.map_err(|error| unopened("this site's store", error))?;
        let target = Blob(target.encode());
        let request = StreamRequest { session: self.session.clone(), target, lease: LeaseId(0) };
        let sent = lane.send(request.encode()).await;
        sent.map_err(|error| Fault::new(FaultCode::Unreachable, error.to_string()))?;
        let mut stream = SessionStream::new(&self.env, lane);
        stream.receiver.recv().await?;
        Ok(stream)
    }
}

fn explain_older_agent(fault: Fault, feature: &str) -> Fault {
    if !UNKNOWN_TARGET.iter().any(|answer| fault.message.contains(answer)) {
        return fault;
    }
    let message =
        format!("an agent of an earlier release has started the job, so it has no {feature}");
    Fault::new(FaultCode::VersionMismatch, message)
        .with_hint("jobs that start after the agent's upgrade have it")
}
