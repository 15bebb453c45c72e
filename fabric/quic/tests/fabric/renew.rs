//! Certificates that are made new: over a connection that is up, and without one after their end.

use std::sync::Arc;

use bytes::Bytes;
use fabric_core::trust::Refusal;
use fabric_quic::env::{BoxFuture, Env};
use fabric_quic::pki::{Authority, LEAF_LIFETIME};
use fabric_quic::renew::{self, ask, ask_late, is_due};
use fabric_quic::service::{Request, Service};
use fabric_quic::trust::TrustStore;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;
use specs::wire::join::{RenewAccept, RenewRequest};

use crate::support::{Site, agent, controller, env_with_clock, expect_controller};

const DAY: Millis = Millis(86_400_000);
const LATE: Millis = Millis(120 * DAY.0);

/// What a controller does for those who ask.
pub(crate) struct Renewer {
    pub(crate) env: Env,
    pub(crate) authority: Authority,
    pub(crate) trust: Arc<TrustStore>,
}

impl Renewer {
    fn answer(&self, request: &Request) -> Result<RenewAccept, Fault> {
        let asked = RenewRequest::decode(&request.body).unwrap();
        let exporter = request.connection.exporter();
        renew::check(&self.env, &self.trust, &exporter, &asked, LATE)
            .map_err(|refusal| Fault::new(FaultCode::Forbidden, refusal.to_string()))?;
        let certificate = self.authority.reissue(&self.env, &asked.certificate.0).unwrap();
        Ok(RenewAccept { certificate: Blob(certificate) })
    }
}

impl Service for Renewer {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Bytes, Fault>> {
        let answer = self.answer(&request).map(|accept| accept.encode().into());
        Box::pin(std::future::ready(answer))
    }
}

#[tokio::test]
async fn a_certificate_is_renewed_before_its_end_and_for_a_while_after() {
    let (env, clock) = env_with_clock();
    let berlin = Site::with_env(env.clone(), "berlin");
    let authority = berlin.authority.clone();
    let trust = berlin.trust.clone();
    let renewer = Arc::new(Renewer { env: env.clone(), authority, trust });
    let own = berlin.credentials(&controller("berlin", 1));
    let server = berlin.bind(Some(own.clone()), renewer);
    let first = berlin.credentials(&agent("berlin", "n01"));
    let client = berlin.bind(Some(first.clone()), Arc::new(fabric_quic::service::NoService));
    let address = server.local_address();
    let connection = client.connect(address, expect_controller("berlin")).await.unwrap();

    assert!(!is_due(first.not_after(), env.clock.wall()));
    clock.advance(LEAF_LIFETIME.minus(DAY));
    assert!(is_due(first.not_after(), env.clock.wall()));
    let second = ask(&connection, &first).await.unwrap();
    assert_eq!(second.identity(), first.identity());
    assert!(second.not_after().0 >= first.not_after().0 + LEAF_LIFETIME.0 - 2 * DAY.0);

    // All were off until the second had ended, too; a controller renews its own by itself.
    clock.advance(LEAF_LIFETIME.plus(DAY));
    let at = [address.to_string()];
    assert_eq!(ask_late(&env, &second, &at).await.unwrap_err().code, FaultCode::Forbidden);
    let leaf = berlin.authority.reissue(&env, own.certificate()).unwrap();
    server.set_credentials(&own.with_certificate(&leaf).unwrap()).unwrap();
    let third = ask_late(&env, &second, &at).await.unwrap();
    assert!(!is_due(third.not_after(), env.clock.wall()));

    clock.advance(LATE);
    let leaf = berlin.authority.reissue(&env, own.certificate()).unwrap();
    server.set_credentials(&own.with_certificate(&leaf).unwrap()).unwrap();
    let refused = ask_late(&env, &second, &at).await.unwrap_err();
    assert_eq!(refused.code, FaultCode::Forbidden, "{refused}");
}

#[test]
fn renewal_requires_the_private_key() {
    let berlin = Site::new("berlin");
    let [one, other] = ["n01", "n02"].map(|name| berlin.credentials(&agent("berlin", name)));
    let exporter = [3; 32];
    let certificate = one.certificate().to_vec();
    let statement = fabric_core::join::renewal(&exporter, &certificate);
    let check = |signature: Vec<u8>, exporter: &[u8; 32]| {
        let certificate = Blob(certificate.clone());
        let request =
            RenewRequest { accepts_short: false, certificate, signature: Blob(signature) };
        renew::check(&berlin.env, &berlin.trust, exporter, &request, LATE)
    };
    let signed = one.sign(&statement).unwrap();
    assert_eq!(check(signed.clone(), &exporter).as_ref(), Ok(one.identity()));
    assert_eq!(check(signed, &[4; 32]), Err(Refusal::Signature), "on another connection");
    assert_eq!(check(other.sign(&statement).unwrap(), &exporter), Err(Refusal::Signature));
    assert!(one.with_certificate(other.certificate()).is_err());
}
