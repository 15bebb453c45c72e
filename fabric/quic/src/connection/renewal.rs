//! The holder's side of the renewal of a certificate.

use fabric_core::join::renewal;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;
use specs::wire::join::{RenewAccept, RenewRequest};
use specs::wire::method::Method;

use super::{CallError, Connection};
use crate::pki::Credentials;
use crate::pki::certificate::is_issued_by;

/// How long one controller may take to answer.
const ASK_SPAN: Millis = Millis(5_000);

/// Asks a controller for a new certificate over a connection that is up.
///
/// # Errors
/// The controller refuses or does not respond, or the certificate does not match these credentials.
pub async fn ask(connection: &Connection, own: &Credentials) -> Result<Credentials, Fault> {
    let certificate = own.certificate().to_vec();
    let signature = own.sign(&renewal(&connection.exporter(), &certificate)).map_err(internal)?;
    let request = RenewRequest {
        certificate: Blob(certificate),
        signature: Blob(signature),
        accepts_short: true,
    };
    let method = Method::CertificateRenew;
    let answer = connection.call(method, request.encode(), Some(ASK_SPAN)).await;
    let answer = RenewAccept::decode(&answer.map_err(CallError::into_fault)?)
        .map_err(|error| Fault::new(FaultCode::VersionMismatch, error.to_string()))?;
    let own = connection.add_key_chain(own.clone());
    if !is_issued_by(&connection.env().crypto, &answer.certificate.0, own.newest_ca()) {
        let message = "the renewed certificate is not signed with the expected key of the site";
        return Err(Fault::new(FaultCode::Busy, message)
            .with_hint("a rotation may be in progress; see `federation authority status`"));
    }
    let new = own.with_authority(&answer.certificate.0, own.newest_ca()).map_err(internal)?;
    if new.not_after() > own.not_after() || new.ca() != own.ca() {
        return Ok(new);
    }
    // One of the clocks is wrong.
    let message = "the renewed certificate expires no later than the current one";
    Err(Fault::new(FaultCode::Internal, message).with_hint("compare the clocks of both machines"))
}

pub(crate) fn internal(error: impl std::fmt::Display) -> Fault {
    Fault::new(FaultCode::Internal, error.to_string())
}
