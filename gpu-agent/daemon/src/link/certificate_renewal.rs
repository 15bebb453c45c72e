//! Renews the agent's certificate before it expires, over an open connection to the site. A
//! certificate that expired while the agent was down is renewed at start-up.

use std::path::{Path, PathBuf};

use fabric_quic::endpoint::Endpoint;
use fabric_quic::env::Env;
use fabric_quic::pki::Credentials;
use fabric_quic::renew::{ask, ask_late, is_due};
use gpu_agent_machine::credentials::SharedCredentials;
use gpu_agent_machine::data_dir::config::Config;
use gpu_agent_machine::error;
use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;

use crate::link::Link;
use crate::link::enrol::{self, IDENTITY, directory};

/// How often the expiry is checked; the clock may step.
const CHECK_INTERVAL: Millis = Millis(10_000);
/// The pause after a failure, and after a new certificate that is already due for renewal.
const RETRY_PAUSE: Millis = Millis(60_000);
/// How often an agent with an expired certificate requests a new one.
const EXPIRED_RETRY_PAUSE: Millis = Millis(2_000);

/// Spawns a task that renews the certificate for as long as the agent runs.
pub(crate) fn start(
    credentials: Credentials,
    endpoint: &Endpoint,
    link: &Link,
    data_dir: &Path,
) -> SharedCredentials {
    let current = SharedCredentials::new(credentials, endpoint);
    let with_renewal =
        renew_when_due(current.clone(), endpoint.clone(), link.clone(), data_dir.to_owned());
    endpoint.env().spawn(with_renewal);
    current
}

fn store(data_dir: &Path, own: &Credentials) {
    if let Err(error) = own.save_certificate(&directory(data_dir), IDENTITY) {
        tracing::warn!(
            %error,
            "cannot save the renewed certificate; the next start will renew it again"
        );
    }
}

/// Loads the credentials. If the certificate has expired, waits until it is renewed: the agent can
/// do nothing else without it.
///
/// # Errors
/// The site refuses a new certificate.
pub(crate) async fn at_start(
    env: &Env,
    data_dir: &Path,
    config: &Config,
) -> Result<Credentials, Fault> {
    let own = enrol::load(env, data_dir, config)?;
    let mut has_warned = false;
    while own.not_after() <= env.clock.wall() {
        let fault = match ask_late(env, &own, &config.controllers).await {
            Ok(new) => {
                tracing::info!("the certificate had ended, and is renewed");
                store(data_dir, &new);
                return Ok(new);
            }
            Err(fault) if fault.code.is_retryable() => fault,
            Err(fault) if fault.code == FaultCode::Unimplemented => {
                let message =
                    "this node's certificate has expired, and the site's release cannot renew it";
                return Err(Fault::new(FaultCode::Forbidden, message)
                    .with_hint("enrol again, with a fresh token and an empty directory"));
            }
            Err(fault) => return Err(fault),
        };
        if !has_warned {
            tracing::warn!(
                %fault,
                "cannot renew the node's expired certificate; startup waits until a controller \
                 answers"
            );
            has_warned = true;
        }
        env.sleep(EXPIRED_RETRY_PAUSE).await;
    }
    Ok(own)
}

async fn renew_when_due(
    current: SharedCredentials,
    endpoint: Endpoint,
    link: Link,
    data_dir: PathBuf,
) {
    let env = endpoint.env().clone();
    loop {
        env.sleep(CHECK_INTERVAL).await;
        let own = current.get();
        if !is_due(own.not_after(), env.clock.wall()) {
            continue;
        }
        let over_link = match link.any() {
            Some(connection) => ask(&connection, &own).await,
            None => Err(error::not_connected()),
        };
        let renewed = match over_link {
            Err(fault) if fault.code.is_retryable() => {
                ask_late(&env, &own, &link.addresses()).await
            }
            other => other,
        };
        match renewed {
            Ok(new) => {
                if let Err(error) = endpoint.set_credentials(&new) {
                    tracing::error!(
                        %error,
                        "cannot activate the renewed certificate; new connections use the old one, \
                         so restart the agent before it expires"
                    );
                }
                store(&data_dir, &new);
                if !is_due(new.not_after(), env.clock.wall()) {
                    tracing::info!("the certificate is renewed");
                    continue;
                }
                tracing::warn!(
                    "the renewed certificate expires soon by this node's clock, so renewal will \
                     repeat; compare this clock with the controllers'"
                );
            }
            Err(fault) => tracing::warn!(
                %fault,
                "cannot renew the node's certificate; connections will fail if it expires before a \
                 retry succeeds"
            ),
        }
        env.sleep(RETRY_PAUSE).await;
    }
}
