//! Renews the certificates of agents and users, including expired ones.

use fabric_quic::identity::Identity;
use fabric_quic::pki::{KeyFacts, LEAF_LIFETIME, USER_LIFETIME, key_facts};
use federation_core::{KeyCheck, State, check_node_key};
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::NodeId;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::KeyKind;
use specs::wire::join::{RenewAccept, RenewRequest};

use crate::access::audited;
use crate::access::authenticate::{Consistency, authenticate_user};
use crate::request::ClientRequest;
use crate::shared::Shared;

/// Only a confirmed leader renews: any other controller may not know of a removal.
pub(crate) async fn renew(
    shared: &Shared,
    request: &ClientRequest,
    args: RenewRequest,
) -> Result<RenewAccept, Fault> {
    // The key is read first: a certificate is then checked against a trust that is not older.
    let authority = shared.authority();
    let holder = verify(shared, request, &args)
        .inspect_err(|fault| audited::note_refusal(shared, request, "", fault.code))?;
    let state = shared.confirm_for_agent().await?;
    let lifetime = lifetime(shared, &state, &holder, &args).await.inspect_err(|fault| {
        if !fault.code.is_retryable() {
            audited::note_refusal(shared, &holder, "", fault.code);
        }
    })?;
    let identity = &holder.caller;
    let certificate =
        authority.reissue_lasting(&shared.env, &args.certificate.0, identity, lifetime);
    let certificate =
        certificate.map_err(|error| Fault::new(FaultCode::Internal, error.to_string()))?;
    tracing::info!(%identity, "renewed a certificate");
    Ok(RenewAccept { certificate: Blob(certificate) })
}

/// Returns the request as if the holder of the certificate had sent it with a valid one.
fn verify(
    shared: &Shared,
    request: &ClientRequest,
    args: &RenewRequest,
) -> Result<ClientRequest, Fault> {
    let env = &shared.env;
    let late = shared.settings().late_renewal;
    let checked = fabric_quic::renew::check(env, &shared.trust, &request.exporter, args, late);
    let holder = checked.and_then(|caller| {
        let key = KeyFacts {
            not_after: Timestamp(u64::MAX),
            ..key_facts(&env.crypto, &args.certificate.0)?
        };
        Ok(ClientRequest { caller, key: Some(key), ..request.clone() })
    });
    holder.map_err(|refusal| {
        let days = late.0 / 86_400_000;
        let hint = format!(
            "a certificate can be renewed for up to {days} days after it expires; after that, \
             enrol the agent again, or log in again"
        );
        Fault::new(FaultCode::Forbidden, format!("no new certificate: {refusal}")).with_hint(hint)
    })
}

/// The lifetime of the holder's next certificate.
async fn lifetime(
    shared: &Shared,
    state: &State,
    holder: &ClientRequest,
    args: &RenewRequest,
) -> Result<Millis, Fault> {
    if shared.trust.is_under_replaced_key(&shared.env.crypto, &args.certificate.0) {
        check_listed(state, holder)?;
    }
    match &holder.caller {
        Identity::Agent { site, node } if *site == shared.site && is_node(state, holder, node) => {
            Ok(LEAF_LIFETIME)
        }
        Identity::Store { site, name } if *site == shared.site => {
            crate::access::authenticate::check_store_key(state, name, holder.key_id())
                .map(|()| LEAF_LIFETIME)
        }
        Identity::User { site, .. } if *site == shared.site => {
            let principal = authenticate_user(shared, state, holder, Consistency::Leader).await?;
            // Only a key that an earlier release may be using gets that release's lifetime.
            let is_short = principal.key.is_some_and(|key| {
                args.accepts_short || ![KeyKind::FirstUse, KeyKind::Directory].contains(&key.kind)
            });
            Ok(if is_short { USER_LIFETIME } else { LEAF_LIFETIME })
        }
        // A controller has the authority itself, unless it was removed.
        Identity::Agent { .. }
        | Identity::Store { .. }
        | Identity::User { .. }
        | Identity::Controller { .. }
        | Identity::Anonymous => {
            let message = format!("{} gets no new certificate from {}", holder.caller, shared.site);
            Err(Fault::new(FaultCode::Forbidden, message))
        }
    }
}

/// The thief of a replaced key can certify any key, so none is recorded on first use. The name that
/// a key is listed for is checked as in every renewal.
fn check_listed(state: &State, holder: &ClientRequest) -> Result<(), Fault> {
    let is_decided =
        holder.key_id().is_some_and(|key| state.keys.contains(&key) || state.is_revoked(key));
    if is_decided || matches!(holder.caller, Identity::Store { .. }) {
        return Ok(());
    }
    let message = format!("the site's key was replaced, and {} has no recorded key", holder.caller);
    Err(Fault::new(FaultCode::Forbidden, message).with_hint("enrol or log in with a new token"))
}

fn is_node(state: &State, holder: &ClientRequest, node: &NodeId) -> bool {
    let check = holder.key_id().map(|key| check_node_key(state, node, key));
    (state.nodes.contains(node) || state.renames.contains(node))
        && matches!(check, Some(KeyCheck::Known | KeyCheck::Unrecorded))
}
