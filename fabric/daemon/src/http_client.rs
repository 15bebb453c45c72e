//! The settings of outgoing HTTP requests. They use the system's certificate authorities, and the
//! proxy that `HTTPS_PROXY` names.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Proxy};

/// A blocking client for one request, which may take `span`.
///
/// A redirect is not followed, because it could lead to a URL without TLS.
#[must_use]
pub fn agent(uri: &Uri, span: Duration) -> Agent {
    let mut roots = Vec::new();
    if uri.scheme_str() == Some("https") {
        let system = rustls_native_certs::load_native_certs().certs;
        roots.extend(system.iter().map(|der| Certificate::from_der(der).to_owned()));
    }
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::Specific(Arc::new(roots)))
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .build();
    Agent::config_builder()
        .tls_config(tls)
        .proxy(Proxy::try_from_env().filter(|_| !uri.host().is_some_and(is_loopback)))
        .timeout_global(Some(span))
        .max_redirects(0)
        .http_status_as_error(false)
        .build()
        .new_agent()
}

/// True for the host of a URL that names this machine.
#[must_use]
pub fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|it| it.is_loopback())
}
