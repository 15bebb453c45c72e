//! Creates and revokes the caller's own tokens.

use fabric_quic::pki::{PkiError, pin_of};
use fabric_quic::redeem::login::UnregisteredToken;
use fabric_quic::token::TokenKind;
use specs::fault::{Fault, FaultCode};
use specs::id::KeyId;
use specs::text::error_chain;
use specs::wire::client::{ApiTokenCreated, ApiTokenOptions, ApiTokenRevoke, ApiTokenView, Empty};
use specs::wire::method::rpc;

use crate::{Client, ClientResult};

/// A token with its secret, which the site never receives.
pub struct NewApiToken {
    pub text: String,
    pub view: ApiTokenView,
}

pub async fn create(client: &mut Client, options: ApiTokenOptions) -> ClientResult<NewApiToken> {
    let secret = UnregisteredToken::generate(client.env()).map_err(|error| internal(&error))?;
    let request = secret.registration(client.env(), options).map_err(|error| internal(&error))?;
    let ApiTokenCreated { view, registered } = client.call(rpc::ApiTokenCreate, &request).await?;
    let pin = pin_of(client.env(), &client.ca()).map_err(|error| internal(&error))?;
    let site = client.site().clone();
    let token = secret.into_token(TokenKind::Reusable, site, pin, &view.user, &registered);
    Ok(NewApiToken { text: token.to_text(), view })
}

/// Revokes the token with this id or name. A name selects a valid token before an expired one.
pub async fn revoke(client: &mut Client, selector: &str) -> ClientResult<ApiTokenView> {
    let id = selector.parse::<KeyId>().ok();
    let mut views = client.call(rpc::ApiTokenList, &Empty {}).await?.tokens.into_iter();
    let found = views.find(|it| Some(it.id) == id || (!it.name.is_empty() && it.name == selector));
    // The selector is not repeated, because it may be the secret itself.
    let view = found.ok_or_else(|| {
        Fault::new(FaultCode::NotFound, "you have no token with this name or id")
            .with_hint("see `federation token ls`")
    })?;
    client.call(rpc::ApiTokenRevoke, &ApiTokenRevoke { key: view.id }).await?;
    Ok(view)
}

fn internal(error: &PkiError) -> Fault {
    Fault::new(FaultCode::Internal, error_chain(error))
}
