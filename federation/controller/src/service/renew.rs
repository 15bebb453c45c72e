//! Renews the certificates of agents and users, including expired ones.

use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::identity::Identity;
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::wire::join::{RenewAccept, RenewRequest};

use crate::service::{ClientRequest, decode, encode};
use crate::shared::Shared;

/// Any controller answers: each has the site's authority.
pub(crate) fn renew(shared: &Arc<Shared>, request: &ClientRequest) -> Result<Bytes, Fault> {
    let args: RenewRequest = decode(request)?;
    let env = &shared.env;
    let late = shared.settings().late_renewal;
    let checked = fabric_quic::renew::check(env, &shared.trust, &request.exporter, &args, late);
    let identity = checked.map_err(|refusal| {
        let days = late.0 / 86_400_000;
        let hint = format!(
            "a certificate is renewed for up to {days} days after its end; then an agent is enrolled again, \
             and a user gets another context"
        );
        let message = format!("no new certificate: {refusal}");
        Fault::new(FaultCode::Forbidden, message).with_hint(hint)
    })?;
    let state = shared.group.state();
    let may_have = match &identity {
        Identity::Agent { site, node } => {
            *site == shared.site && (state.nodes.contains(node) || state.renames.contains(node))
        }
        Identity::User { site, .. } => *site == shared.site,
        // A controller has the authority itself, unless it was removed.
        Identity::Controller { .. } | Identity::Anonymous => false,
    };
    if !may_have {
        let message = format!("{identity} gets no new certificate from {}", shared.site);
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    let certificate = shared.authority.reissue(env, &args.certificate.0);
    let certificate =
        certificate.map_err(|error| Fault::new(FaultCode::Internal, error.to_string()))?;
    tracing::info!(%identity, "renewed a certificate");
    Ok(encode(&RenewAccept { certificate: Blob(certificate) }))
}
