//! The agent's key and certificate, which are renewed while it runs.

use std::sync::Arc;

use fabric_quic::endpoint::{Endpoint, WeakEndpoint};
use fabric_quic::pki::Credentials;

/// The current credentials of the agent's endpoint.
#[derive(Clone)]
pub struct SharedCredentials {
    endpoint: Arc<WeakEndpoint>,
    /// Used once the endpoint is closed.
    initial: Arc<Credentials>,
}

impl SharedCredentials {
    /// Credentials that are renewed only after the site has replaced its key.
    pub fn new(credentials: Credentials, endpoint: &Endpoint) -> Self {
        Self { endpoint: Arc::new(endpoint.downgrade()), initial: Arc::new(credentials) }
    }

    pub fn get(&self) -> Credentials {
        let current = self.endpoint.upgrade().and_then(|endpoint| endpoint.credentials());
        Credentials::clone(current.as_ref().unwrap_or(&self.initial))
    }
}
