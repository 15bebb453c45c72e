//! Renews certificates before they expire, and for a limited time afterwards.
//!
//! ```text
//!   holder                                            any controller of its site
//!   request ──its certificate, signed by its key──▶ check, then a new one for the same name and key
//!   accept  ◀───────────────────────────────────── Authority::reissue
//! ```
//!
//! The key is unchanged. Its signatures and other copies of the credentials stay valid, and only
//! one file is replaced. A holder of an expired certificate connects anonymously, because TLS would
//! reject the certificate.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use fabric_core::identity::Identity;
use fabric_core::join::renewal;
use fabric_core::trust::Refusal;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use specs::fault::{Fault, FaultCode};
use specs::unit::{Millis, Timestamp};
use specs::wire::join::RenewRequest;

use crate::connection::Connection;
use crate::connection::renewal::internal;
use crate::endpoint::{Endpoint, EndpointConfig};
use crate::env::Env;
use crate::pki::{Credentials, LEAF_LIFETIME, USER_LIFETIME, pin_of};
use crate::pool::CONTROL;
use crate::reach::ATTEMPT_GAP;
use crate::service::NoService;
use crate::trust::TrustStore;
use crate::verify::{Expect, good_at, past_signer};

pub use crate::connection::renewal::ask;

/// True if a certificate that ends then is to be renewed.
#[must_use]
pub fn is_due(not_after: Timestamp, now: Timestamp) -> bool {
    not_after.0.saturating_sub(now.0) < LEAF_LIFETIME.0 / 2
}

/// As [`is_due`], for the certificate of a user.
#[must_use]
pub fn is_due_for_user(not_after: Timestamp, now: Timestamp) -> bool {
    not_after.0.saturating_sub(now.0) < USER_LIFETIME.0 / 2
}

/// Returns the identity that requests a renewal, if it is entitled to one. Its certificate may have
/// expired at most `late` ago, and a replaced key may have signed it; see [`past_signer`].
///
/// # Errors
/// Why the renewal is refused.
pub fn check(
    env: &Env,
    trust: &TrustStore,
    exporter: &[u8; 32],
    request: &RenewRequest,
    late: Millis,
) -> Result<Identity, Refusal> {
    let RenewRequest { certificate, signature, .. } = request;
    let statement = renewal(exporter, &certificate.0);
    let at = good_at(&certificate.0, env.clock.wall(), late)?;
    past_signer(&env.crypto, trust, at, &certificate.0, &statement, &signature.0)
}

/// As [`ask`], for expired credentials: dials anonymously.
///
/// # Errors
/// No controller responds at these addresses, or one returns a fault.
pub async fn ask_late(
    env: &Env,
    own: &Credentials,
    addresses: &[String],
) -> Result<Credentials, Fault> {
    let pin = pin_of(env, own.newest_ca()).map_err(internal)?;
    call_anonymously(env, pin, addresses, |connection| async move { ask(&connection, own).await })
        .await
}

/// Dials the controllers of the pinned site without a certificate, at staggered times, and runs
/// `exchange` on each connection until one succeeds.
pub(crate) async fn call_anonymously<T, F: Future<Output = Result<T, Fault>>>(
    env: &Env,
    pin: [u8; 32],
    addresses: &[String],
    exchange: impl Fn(Connection) -> F,
) -> Result<T, Fault> {
    let exchange = &exchange;
    let endpoint = bind_anonymous(env, (Ipv4Addr::UNSPECIFIED, 0).into())
        .or_else(|_| bind_anonymous(env, (Ipv6Addr::UNSPECIFIED, 0).into()))?;
    let endpoint = &endpoint;
    let expect = &Expect::Pin(pin);
    let mut asked = FuturesUnordered::new();
    for (nth, address) in (0..).zip(addresses) {
        asked.push(async move {
            env.sleep(ATTEMPT_GAP.times(nth)).await;
            let reached = endpoint.reach(address, expect, CONTROL).await;
            let connection = reached.map_err(crate::reach::Unreached::into_fault)?;
            let outcome = exchange(connection.clone()).await;
            connection.close("done");
            outcome
        });
    }
    let mut last = Fault::new(FaultCode::Unreachable, "no controller is known");
    while let Some(outcome) = asked.next().await {
        match outcome {
            Ok(answer) => return Ok(answer),
            // The leader has judged the key, and every controller would forward to it.
            Err(fault) if is_about_key(&fault) => return Err(fault),
            // An explicit fault takes precedence over a timeout.
            Err(fault) if last.code == FaultCode::Unreachable => last = fault,
            Err(_) => {}
        }
    }
    Err(last)
}

fn is_about_key(fault: &Fault) -> bool {
    [FaultCode::TokenInvalid, FaultCode::TokenExpired, FaultCode::TokenUsed].contains(&fault.code)
}

fn bind_anonymous(env: &Env, listen: SocketAddr) -> Result<Endpoint, Fault> {
    let config = EndpointConfig { listen, credentials: None, trust: Arc::new(TrustStore::new()) };
    Endpoint::bind(env, config, Arc::new(NoService)).map_err(internal)
}
