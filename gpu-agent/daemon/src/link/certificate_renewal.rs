//! Renews the agent's certificate before it expires, over an open connection to the site. A
//! certificate that expired while the agent was down is renewed at start-up.

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use fabric_quic::endpoint::Endpoint;
use fabric_quic::env::Env;
use fabric_quic::pki::Credentials;
use fabric_quic::renew::{ask, ask_late, is_due};
use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;

use crate::data_dir::config::Config;
use crate::error;
use crate::link::Link;
use crate::link::enrol::{self, IDENTITY, directory};

/// How often the expiry is checked; the clock may step.
const LOOK_EVERY: Millis = Millis(10_000);
/// The pause after a failure, and after a new certificate that is already due for renewal.
const AGAIN_AFTER: Millis = Millis(60_000);
/// How often an agent with an expired certificate requests a new one.
const LATE_EVERY: Millis = Millis(2_000);

/// The current credentials. Clones share them.
#[derive(Clone)]
pub(crate) struct Current(Arc<RwLock<Credentials>>);

impl Current {
    /// Spawns a task that renews the certificate for as long as the agent runs.
    pub(crate) fn tended(
        credentials: Credentials,
        endpoint: &Endpoint,
        link: &Link,
        home: &Path,
    ) -> Self {
        let current = Self(Arc::new(RwLock::new(credentials)));
        let tended = tend(current.clone(), endpoint.clone(), link.clone(), home.to_owned());
        endpoint.env().spawn(tended);
        current
    }

    pub(crate) fn get(&self) -> Credentials {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, credentials: Credentials) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = credentials;
    }
}

fn keep(home: &Path, own: &Credentials) {
    if let Err(error) = own.save_certificate(&directory(home), IDENTITY) {
        tracing::warn!(%error, "the renewed certificate is not kept");
    }
}

/// Loads the credentials. If the certificate has expired, waits until it is renewed: the agent can
/// do nothing else without it.
///
/// # Errors
/// The site refuses a new certificate.
pub(crate) async fn at_start(
    env: &Env,
    home: &Path,
    config: &Config,
) -> Result<Credentials, Fault> {
    let own = enrol::load(env, home, config)?;
    let mut is_told = false;
    while own.not_after() <= env.clock.wall() {
        let fault = match ask_late(env, &own, &config.controllers).await {
            Ok(new) => {
                tracing::info!("the certificate had ended, and is renewed");
                keep(home, &new);
                return Ok(new);
            }
            Err(fault) if fault.code.is_retryable() => fault,
            Err(fault) if fault.code == FaultCode::Unimplemented => {
                let message =
                    "this node's certificate has ended, and its site's release renews none";
                return Err(Fault::new(FaultCode::Forbidden, message)
                    .with_hint("enrol again, with a fresh token and an empty directory"));
            }
            Err(fault) => return Err(fault),
        };
        if !is_told {
            tracing::warn!(%fault, "the certificate has ended, and no controller renews it yet");
            is_told = true;
        }
        env.sleep(LATE_EVERY).await;
    }
    Ok(own)
}

async fn tend(current: Current, endpoint: Endpoint, link: Link, home: PathBuf) {
    let env = endpoint.env().clone();
    loop {
        env.sleep(LOOK_EVERY).await;
        let own = current.get();
        if !is_due(own.not_after(), env.clock.wall()) {
            continue;
        }
        let over = match link.any() {
            Some(connection) => ask(&connection, &own).await,
            None => Err(error::not_connected()),
        };
        let renewed = match over {
            Err(fault) if fault.code.is_retryable() => {
                ask_late(&env, &own, &link.addresses()).await
            }
            other => other,
        };
        match renewed {
            Ok(new) => {
                if let Err(error) = endpoint.set_credentials(&new) {
                    tracing::error!(%error, "the renewed certificate is not used");
                }
                keep(&home, &new);
                let is_enough = !is_due(new.not_after(), env.clock.wall());
                current.set(new);
                if is_enough {
                    tracing::info!("the certificate is renewed");
                    continue;
                }
                tracing::warn!("the new certificate ends soon: compare this clock with the site's");
            }
            Err(fault) => tracing::warn!(%fault, "the certificate is not renewed"),
        }
        env.sleep(AGAIN_AFTER).await;
    }
}
