//! Issues a user's certificate for a token, and records the keys of issued certificates.

use fabric_quic::identity::Identity;
use fabric_quic::pki::{USER_LIFETIME, key_facts};
use fabric_quic::redeem::login::is_login_signed;
use federation_core::{Command, KeyHolder, KeyRecord, RecordKey, RedeemLogin, principal_of};
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::KeyId;
use specs::wire::client::KeyKind;
use specs::wire::join::{LoginAccept, LoginRequest};

use crate::access::audited;
use crate::access::authenticate::{invalid_token, token_facts};
use crate::request::ClientRequest;
use crate::service::invitation::addresses;
use crate::shared::Shared;

pub(crate) async fn log_in(
    shared: &Shared,
    request: &ClientRequest,
    args: LoginRequest,
) -> Result<LoginAccept, Fault> {
    let state = shared.confirm().await?;
    let token = args.proof.key;
    let record = state.keys.get(&token).filter(|record| {
        is_login_signed(&shared.env.crypto, &record.public_key.0, &request.exporter, &args)
    });
    let Some(record @ KeyRecord { holder: KeyHolder::User(user), .. }) = record else {
        // The key is only claimed, so it is the object and not the sender.
        let object = if state.is_revoked(token) { format!("key/{token}") } else { String::new() };
        audited::note_refusal(shared, request, &object, FaultCode::TokenInvalid);
        return Err(invalid_token());
    };
    let caller = Identity::User { site: shared.site.clone(), user: user.clone() };
    let holder = ClientRequest { caller, key: Some(token_facts(token)), ..request.clone() };
    let at = shared.env.clock.wall();
    if record.used_by.is_none() {
        principal_of(&state, token, record, at)
            .inspect_err(|fault| audited::note_refusal(shared, &holder, "", fault.code))?;
    }
    let authority = shared.authority();
    let certificate =
        authority.issue_lasting(&shared.env, &holder.caller, &args.csr.0, USER_LIFETIME);
    let certificate =
        certificate.map_err(|error| Fault::new(FaultCode::InvalidArgument, error.to_string()))?;
    let key = key_of(shared, &certificate)?;
    if record.kind == KeyKind::LoginToken {
        audited::propose(shared, &holder, Command::RedeemLogin(RedeemLogin { token, key, at }))
            .await?;
    } else if key != token {
        let message = "a reusable token certifies only its own key";
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    Ok(LoginAccept {
        certificate: Blob(certificate),
        ca: Blob(authority.certificate().to_vec()),
        controllers: addresses(&state),
    })
}

/// Records the key of a certificate that was just issued, before it is sent.
pub(crate) async fn record_issued_key(
    shared: &Shared,
    request: &ClientRequest,
    holder: KeyHolder,
    certificate: &[u8],
) -> Result<(), Fault> {
    let key = key_of(shared, certificate)?;
    let command = RecordKey { holder, key, kind: KeyKind::Issued, at: shared.env.clock.wall() };
    audited::propose(shared, request, Command::RecordKey(command)).await.map(drop)
}

fn key_of(shared: &Shared, certificate: &[u8]) -> Result<KeyId, Fault> {
    let facts = key_facts(&shared.env.crypto, certificate);
    facts.map(|facts| facts.id).map_err(|error| Fault::new(FaultCode::Internal, error.to_string()))
}
