//! The agent's certificate: made new by its site, over the connection that is up, before it ends. One
//! that has ended while the agent was off is made new at the start.

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use fabric_quic::endpoint::Endpoint;
use fabric_quic::env::Env;
use fabric_quic::pki::Credentials;
use fabric_quic::renew::{ask, ask_late, is_due};
use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;

use crate::data_dir::config::Config;
use crate::link::Link;
use crate::link::enrol::{self, IDENTITY, directory};

/// How often it is looked at: a clock may step.
const LOOK_EVERY: Millis = Millis(10_000);
/// After a failure, and after a certificate that did not help.
const AGAIN_AFTER: Millis = Millis(60_000);
/// How often an agent that nobody accepts asks for a new one.
const LATE_EVERY: Millis = Millis(2_000);

/// The credentials as they are at present. Clones share them.
#[derive(Clone)]
pub(crate) struct Current(Arc<RwLock<Credentials>>);

impl Current {
    /// The certificate of an agent that runs: renewed as long as it does.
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

/// At the start: as long as its certificate has ended, an agent can do nothing else.
///
/// # Errors
/// The site gives no new one.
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

/// As long as the agent lives.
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
            None => Err(Fault::new(FaultCode::Unreachable, "no controller is connected")),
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
