//! Fetches the site's signing key at the first start of a new controller. The key passes only
//! between controllers, and the site's audit log records the transfer.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use fabric_quic::connection::CallError;
use fabric_quic::endpoint::{Endpoint, EndpointConfig};
use fabric_quic::env::Env;
use fabric_quic::pki::{Authority, Credentials};
use fabric_quic::pool::CONTROL;
use fabric_quic::reach::Unreached;
use fabric_quic::service::NoService;
use fabric_quic::trust::TrustStore;
use fabric_quic::verify::Expect;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;
use specs::wire::client::AuthorityKey;
use specs::wire::method::Method;

use crate::data_dir::key_ring::{AUTHORITY_DIR, KeyRing};
use crate::data_dir::layout::{AUTHORITY_SOURCES_FILE, CREDENTIALS, Config, pki};
use crate::error::ControllerError;

const RETRY_DELAY: Millis = Millis(1_000);

/// Does nothing if the directory has the key. Otherwise it retries until a leader answers.
pub(crate) async fn fetch_if_missing(env: &Env, dir: &Path) -> Result<(), ControllerError> {
    let path = dir.join(AUTHORITY_SOURCES_FILE);
    let Ok(sources) = fs::read_to_string(&path) else { return Ok(()) };
    let config = Config::read(dir)?;
    let credentials = Credentials::load(env, &dir.join("identity"), CREDENTIALS);
    let credentials = credentials.map_err(|error| pki(&error))?;
    let endpoint = bind(env, &config, &credentials)?;
    let expect = Expect::Controller { site: config.site };
    let mut has_warned = false;
    let key = loop {
        match fetch(&endpoint, &expect, &sources).await {
            Ok(key) => break key,
            Err(fault) if !fault.code.is_retryable() => {
                let message = format!("cannot fetch the site's signing key: {}", fault.message);
                return Err(ControllerError::new(fault.code, message).hint(
                    "if this controller was removed, add a new one with an empty directory",
                ));
            }
            Err(fault) if !has_warned => {
                tracing::warn!(
                    %fault, file = %path.display(),
                    "cannot fetch the site's signing key from the controllers in this file; \
                     startup waits until one answers"
                );
                has_warned = true;
            }
            Err(_) => {}
        }
        env.sleep(RETRY_DELAY).await;
    };
    endpoint.close("done");
    let ring = match KeyRing::decode(env, &key.ring.0) {
        Some(ring) => Ok(ring),
        None => Authority::from_parts(env, credentials.ca(), &key.key.0).map(KeyRing::new),
    };
    ring.and_then(|it| it.save(&dir.join(AUTHORITY_DIR))).map_err(|error| pki(&error))?;
    fs::remove_file(&path).map_err(|error| ControllerError::file("remove", &path, error))
}

/// Binds any port of the address that the controller listens on.
fn bind(
    env: &Env,
    config: &Config,
    credentials: &Credentials,
) -> Result<Endpoint, ControllerError> {
    let trust = Arc::new(TrustStore::new());
    let trusted = trust.trust(&config.site, credentials.ca());
    trusted.map_err(|error| {
        ControllerError::because("the site's certificate is not usable", &error)
    })?;
    let listen = (config.listen.ip(), 0).into();
    let config = EndpointConfig { listen, credentials: Some(credentials.clone()), trust };
    Endpoint::bind(env, config, Arc::new(NoService))
        .map_err(|error| ControllerError::because("cannot open a socket", &error))
}

/// Asks each controller in turn. A refusal takes precedence over silence.
async fn fetch(endpoint: &Endpoint, expect: &Expect, sources: &str) -> Result<AuthorityKey, Fault> {
    let mut last = Fault::new(FaultCode::Unreachable, "no other controller is known");
    for address in sources.lines() {
        match fetch_from(endpoint, expect, address).await {
            Ok(key) => return Ok(key),
            Err(fault) if last.code.is_retryable() => last = fault,
            Err(_) => {}
        }
    }
    Err(last)
}

async fn fetch_from(
    endpoint: &Endpoint,
    expect: &Expect,
    address: &str,
) -> Result<AuthorityKey, Fault> {
    let connection =
        endpoint.reach(address, expect, CONTROL).await.map_err(Unreached::into_fault)?;
    let answer = connection.call(Method::AuthorityFetch, Vec::new(), None).await;
    connection.close("done");
    AuthorityKey::decode(&answer.map_err(CallError::into_fault)?)
        .map_err(|error| Fault::new(FaultCode::VersionMismatch, error.to_string()))
}
