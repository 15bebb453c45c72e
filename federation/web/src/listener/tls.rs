//! The certificates of the page and of the apps domain.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use federation_client::{ClientError, ClientResult};
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::client::verify_server_name;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio_rustls::TlsAcceptor;

use crate::browser::apps_domain::AppsDomain;

/// A certificate chain and its private key, as PEM files.
pub struct TlsFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

pub(crate) struct TlsSettings {
    pub(crate) page: TlsFiles,
    pub(crate) apps: Option<TlsFiles>,
    pub(crate) apps_domain: Option<AppsDomain>,
}

pub(crate) struct Tls {
    settings: TlsSettings,
    acceptor: Mutex<TlsAcceptor>,
}

/// Chooses a certificate by the name that the caller asks for.
#[derive(Debug)]
struct Certificates {
    page: Arc<CertifiedKey>,
    apps: Arc<CertifiedKey>,
    apps_domain: Option<AppsDomain>,
}

impl Tls {
    pub(crate) fn load(settings: TlsSettings) -> ClientResult<Self> {
        Ok(Self { acceptor: Mutex::new(acceptor(&settings)?), settings })
    }

    pub(crate) fn reload(&self) -> ClientResult<()> {
        *self.acceptor.lock() = acceptor(&self.settings)?;
        Ok(())
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        self.acceptor.lock().clone()
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or_default();
        let label = self.apps_domain.as_ref().and_then(|domain| domain.label_of(name));
        Some(if label.is_some() { self.apps.clone() } else { self.page.clone() })
    }
}

fn acceptor(settings: &TlsSettings) -> ClientResult<TlsAcceptor> {
    let apps_files = settings.apps.as_ref().unwrap_or(&settings.page);
    let page = read(&settings.page)?;
    let apps = read(apps_files)?;
    // Clients do not accept a wildcard directly under `localhost`.
    if let Some(domain) = settings.apps_domain.as_ref().filter(|it| !it.is_local())
        && !covers(&apps, domain)
    {
        let reason = format!("it is not valid for *.{}", domain.name());
        return Err(unusable(&apps_files.certificate, &reason)
            .with_hint("pass a wildcard certificate with --apps-tls-cert and --apps-tls-key"));
    }
    let certificates = Certificates { page, apps, apps_domain: settings.apps_domain.clone() };
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| unusable(&settings.page.certificate, &error))?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(certificates));
    Ok(Arc::new(config).into())
}

fn read(TlsFiles { certificate, key }: &TlsFiles) -> ClientResult<Arc<CertifiedKey>> {
    let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect);
    let chain: Vec<_> = chain.map_err(|error| unusable(certificate, &error))?;
    if chain.is_empty() {
        return Err(unusable(certificate, &"it has no certificate"));
    }
    let private = PrivateKeyDer::from_pem_file(key).map_err(|error| unusable(key, &error))?;
    let certified = CertifiedKey::from_der(chain, private, &default_provider());
    certified.map(Arc::new).map_err(|error| unusable(certificate, &error))
}

fn covers(certified: &CertifiedKey, domain: &AppsDomain) -> bool {
    let Ok(name) = ServerName::try_from(format!("any-endpoint.{}", domain.name())) else {
        return false;
    };
    let parsed = certified.end_entity_cert().and_then(ParsedCertificate::try_from);
    parsed.and_then(|certificate| verify_server_name(&certificate, &name)).is_ok()
}

fn unusable(file: &Path, error: &dyn Display) -> ClientError {
    ClientError::usage(format!("cannot use {} for TLS: {error}", file.display())).with_hint(
        "--tls-cert takes a certificate chain and --tls-key its private key, both as PEM",
    )
}
