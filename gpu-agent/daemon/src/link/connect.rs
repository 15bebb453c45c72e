//! Binds the endpoint of an agent or an engine, and connects it to the controllers.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use fabric_quic::endpoint::{Endpoint, EndpointConfig};
use fabric_quic::env::Env;
use fabric_quic::pki::Credentials;
use fabric_quic::trust::TrustStore;
use gpu_agent_machine::data_dir::config::Config;
use specs::fault::{Fault, FaultCode};
use specs::text::error_chain;
use tokio::sync::Notify;

use super::Link;
use super::revocations::Revocations;
use super::service::{AgentService, JobServices};
use super::spread::Spread;

/// The file that caches the addresses at which host names were last reached.
const NAMES_FILE: &str = "addresses";

/// The agent's side of its connections to the site.
pub(crate) struct Connected {
    pub endpoint: Endpoint,
    pub link: Link,
    pub revocations: Revocations,
}

/// Binds the agent's endpoint, which serves `jobs`, and starts to connect to all controllers.
pub(crate) fn connect(
    env: &Env,
    data_dir: &Path,
    config: &Config,
    credentials: &Credentials,
    listen: SocketAddr,
    jobs: Option<JobServices>,
    wake: &Arc<Notify>,
) -> Result<Connected, Fault> {
    let sessions = jobs.as_ref().and_then(|jobs| jobs.sessions.clone());
    let (service, callers) = AgentService::new(wake.clone(), jobs);
    let endpoint = bind(env, config, credentials, listen, service)?;
    if let Some(sessions) = sessions {
        sessions.set_endpoint(&endpoint);
    }
    endpoint.keep_names_in(&data_dir.join(NAMES_FILE));
    let revocations = Revocations::load(&endpoint, &config.site, data_dir);
    let spread = Spread::load(data_dir);
    let link =
        Link::open(endpoint.clone(), &config.site, &config.controllers, spread, wake.clone());
    env.spawn(link.clone().connect_to_callers(callers));
    Ok(Connected { endpoint, link, revocations })
}

/// Binds the endpoint of an enrolled agent, which trusts only its own site.
fn bind(
    env: &Env,
    config: &Config,
    credentials: &Credentials,
    listen: SocketAddr,
    service: AgentService,
) -> Result<Endpoint, Fault> {
    let trust = TrustStore::new();
    trust.trust(&config.site, credentials.ca()).map_err(|refusal| {
        let message = format!("the site's authority cannot be trusted: {refusal}");
        Fault::new(FaultCode::Internal, message)
    })?;
    let endpoint =
        EndpointConfig { listen, credentials: Some(credentials.clone()), trust: Arc::new(trust) };
    Endpoint::bind(env, endpoint, Arc::new(service)).map_err(|error| {
        Fault::new(FaultCode::Conflict, error_chain(&error))
            .with_hint("--listen 0.0.0.0:0 takes any free port")
    })
}
