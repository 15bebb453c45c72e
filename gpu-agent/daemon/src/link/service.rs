//! The requests that controllers and stores may send to an agent.

use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::connection::Connection;
use fabric_quic::env::BoxFuture;
use fabric_quic::identity::Identity;
use fabric_quic::lane::Lane;
use fabric_quic::service::{Request, Service};
use gpu_agent_attempts::output::logs::Logs;
use gpu_agent_attempts::session::AgentSessions;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::wire::agent::Wakeup;
use specs::wire::method::Method;
use tokio::sync::{Notify, mpsc};

/// The access to the attempts of a node. An engine has none.
pub(crate) struct JobServices {
    pub logs: Logs,
    /// None for a delivery.
    pub sessions: Option<Arc<AgentSessions>>,
}

pub(crate) struct AgentService {
    /// Makes the agent send a report at once.
    wake: Arc<Notify>,
    jobs: Option<JobServices>,
    /// Receives the address of each controller that dials this agent.
    callers: mpsc::UnboundedSender<String>,
}

impl AgentService {
    /// The receiver yields the addresses of controllers that dial this agent.
    pub(crate) fn new(
        wake: Arc<Notify>,
        jobs: Option<JobServices>,
    ) -> (Self, mpsc::UnboundedReceiver<String>) {
        let (callers, receiver) = mpsc::unbounded_channel();
        (Self { wake, jobs, callers }, receiver)
    }
}

impl Service for AgentService {
    /// A controller whose address has changed dials its agents.
    fn connected(&self, connection: &Connection) {
        let is_controller = matches!(connection.peer(), Identity::Controller { .. });
        if is_controller && !connection.is_dialed() {
            // The receiver is gone once the agent has exited.
            let _ = self.callers.send(connection.remote_address().to_string());
        }
    }

    fn accepts_lane(&self, method: Method) -> bool {
        method == Method::SessionEnter
    }

    fn lane(&self, request: Request, lane: Lane) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(sessions) = self.jobs.as_ref().and_then(|jobs| jobs.sessions.as_ref()) {
                sessions.serve(&request.connection, lane).await;
            }
        })
    }

    fn call(&self, request: Request) -> BoxFuture<'_, Result<Bytes, Fault>> {
        Box::pin(async move {
            if request.method == Method::NodeNudge {
                self.wake.notify_one();
                return Ok(Wakeup {}.encode().into());
            }
            if let Some(JobServices { logs, sessions }) = &self.jobs {
                if request.method == Method::NodeLogs {
                    return Ok(logs
                        .read(&request.decode()?, request.deadline)
                        .await?
                        .encode()
                        .into());
                }
                if request.method == Method::NodeDialStore
                    && let Some(sessions) = sessions
                {
                    return Ok(sessions.dial(&request.decode()?).await?.encode().into());
                }
            }
            let message = format!("an agent does not serve {}", request.method);
            Err(Fault::new(FaultCode::Unimplemented, message))
        })
    }
}
