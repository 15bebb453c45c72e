//! TLS 1.3 with certificates on both sides, and nothing that outlives a connection: no tickets, no
//! resumption, no early data.

use std::sync::Arc;

use fabric_core::frame::ALPN;
use fabric_core::identity::Identity;
use parking_lot::RwLock;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::UnixTime;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::time_provider::TimeProvider;
use rustls::version::TLS13;
use rustls::{ClientConfig, Error, ServerConfig, SignatureScheme};

use crate::crypto::unix_time;
use crate::env::{Clock, Env};
use crate::pki::Credentials;
use crate::trust::{TrustStore, rotation};
use crate::verify::Verifier;

/// The identity of this process; replaced when its certificate is.
#[derive(Debug)]
pub(crate) struct OwnCredentials {
    current: RwLock<Option<Arc<Credentials>>>,
    trust: Arc<TrustStore>,
}

impl OwnCredentials {
    pub(crate) fn new(trust: Arc<TrustStore>) -> Self {
        Self { current: RwLock::default(), trust }
    }

    pub(crate) fn set(&self, credentials: &Credentials) {
        *self.current.write() = Some(Arc::new(credentials.clone()));
    }

    pub(crate) fn identity(&self) -> Identity {
        self.current().map_or(Identity::Anonymous, |current| current.identity().clone())
    }

    pub(crate) fn current(&self) -> Option<Arc<Credentials>> {
        self.current.read().clone()
    }

    fn certified(&self) -> Option<Arc<CertifiedKey>> {
        let current = self.current()?;
        let mut certified = current.certified();
        if let Identity::Controller { site, .. } | Identity::Store { site, .. } = current.identity()
        {
            let chain = self.trust.chain(site);
            if !chain.records.is_empty() {
                certified.cert.push(rotation::to_entry(&chain));
            }
        }
        Some(Arc::new(certified))
    }
}

impl ResolvesServerCert for OwnCredentials {
    fn resolve(&self, _client_hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.certified()
    }
}

impl ResolvesClientCert for OwnCredentials {
    fn resolve(
        &self,
        _root_hint_subjects: &[&[u8]],
        _schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        self.certified()
    }

    fn has_certs(&self) -> bool {
        self.current().is_some()
    }
}

/// The configuration for incoming connections.
pub(crate) fn server(
    env: &Env,
    own: Arc<OwnCredentials>,
    verifier: Verifier,
) -> Result<ServerConfig, Error> {
    let provider = env.crypto.provider().clone();
    let mut config = ServerConfig::builder_with_details(provider, wall_time(env))
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(own);
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Ok(config)
}

/// For dialing; without `own`, no certificate is shown.
pub(crate) fn client(
    env: &Env,
    own: Option<Arc<OwnCredentials>>,
    verifier: Verifier,
) -> Result<ClientConfig, Error> {
    let provider = env.crypto.provider().clone();
    let builder = ClientConfig::builder_with_details(provider, wall_time(env))
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(own),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    config.enable_sni = false;
    Ok(config)
}

#[derive(Debug)]
struct TlsTime(Arc<dyn Clock>);

impl TimeProvider for TlsTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(unix_time(self.0.wall()))
    }
}

fn wall_time(env: &Env) -> Arc<dyn TimeProvider> {
    Arc::new(TlsTime(env.clock.clone()))
}
