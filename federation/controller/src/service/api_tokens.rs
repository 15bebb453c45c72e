//! Creates, lists and revokes the caller's own tokens.

use fabric_quic::pki::key_id;
use fabric_quic::redeem::login::is_registration_signed;
use federation_core::{
    Command, CreateApiToken, RevokeUserKey, State, api_token_views, invalid_key,
};
use specs::fault::{Fault, FaultCode};
use specs::version::ClusterVersion;
use specs::wire::client::{ApiTokenCreate, ApiTokenCreated, ApiTokenRevoke, ApiTokenViews, Empty};

use super::user::{PUBLIC_KEY_BYTES_MAX, registered};
use crate::access::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

async fn confirm(shared: &Shared) -> Result<State, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::KEY_ROTATION, "managing your own tokens")?;
    Ok(state)
}

pub(super) async fn create(
    shared: &Shared,
    request: &ClientRequest,
    body: ApiTokenCreate,
) -> Result<ApiTokenCreated, Fault> {
    confirm(shared).await?;
    let principal = request.principal()?;
    let Some(creator) = request.key_id() else {
        return Err(Fault::new(FaultCode::Forbidden, "this credential cannot create tokens"));
    };
    let crypto = &shared.env.crypto;
    if body.public_key.0.len() > PUBLIC_KEY_BYTES_MAX || !is_registration_signed(crypto, &body) {
        let message = "the request is not signed with the token's key";
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    let ApiTokenCreate { public_key, options, .. } = body;
    let key = key_id(crypto, &public_key.0);
    let at = shared.env.clock.wall();
    let command = CreateApiToken { creator, key, public_key, options, at };
    audited::propose(shared, request, Command::CreateApiToken(command)).await?;
    let state = shared.group.state();
    let mut views = api_token_views(&state, &principal.user, at).tokens.into_iter();
    let view = views.find(|view| view.id == key).ok_or_else(|| invalid_key(&state, key))?;
    Ok(ApiTokenCreated { view, registered: registered(shared, key, Vec::new()) })
}

pub(super) async fn list(shared: &Shared, request: &ClientRequest) -> Result<ApiTokenViews, Fault> {
    let state = confirm(shared).await?;
    Ok(api_token_views(&state, &request.principal()?.user, shared.env.clock.wall()))
}

pub(super) async fn revoke(
    shared: &Shared,
    request: &ClientRequest,
    ApiTokenRevoke { key }: ApiTokenRevoke,
) -> Result<Empty, Fault> {
    confirm(shared).await?;
    let command =
        RevokeUserKey { user: request.principal()?.user.clone(), key, call: request.call };
    audited::propose(shared, request, Command::RevokeUserKey(command)).await?;
    Ok(Empty {})
}
