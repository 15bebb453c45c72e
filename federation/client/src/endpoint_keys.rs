//! Adds, lists and removes the bearer keys of endpoints.

use fabric_files::block::digest;
use fabric_quic::token::ENDPOINT_KEY_PREFIX;
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, ExposedName, KeyId};
use specs::unit::Millis;
use specs::wire::client::{
    Empty, EndpointKeyAdd, EndpointKeyRemove, EndpointKeyView, EndpointKeyViews,
};
use specs::wire::method::rpc;

use crate::{Client, ClientResult};

/// The fields of [`EndpointKeyAdd`] that a user chooses.
pub struct EndpointKeyOptions {
    pub endpoint: ExposedName,
    pub account: Option<AccountId>,
    pub name: String,
    pub ttl: Option<Millis>,
}

/// A key with its secret, which the site never receives.
pub struct NewEndpointKey {
    pub text: String,
    pub view: EndpointKeyView,
}

#[must_use]
pub fn key_digest(text: &str) -> Blob {
    Blob(digest(text.as_bytes()).0.into())
}

pub async fn add(client: &mut Client, options: EndpointKeyOptions) -> ClientResult<NewEndpointKey> {
    let EndpointKeyOptions { endpoint, account, name, ttl } = options;
    let text = format!("{ENDPOINT_KEY_PREFIX}{}", hex::encode(client.env().random_bytes::<32>()));
    let request = EndpointKeyAdd { endpoint, account, digest: key_digest(&text), name, ttl };
    Ok(NewEndpointKey { text, view: client.call(rpc::EndpointKeyAdd, &request).await? })
}

pub async fn list(
    client: &mut Client,
    endpoint: Option<ExposedName>,
    account: Option<AccountId>,
) -> ClientResult<EndpointKeyViews> {
    let mut views = client.call(rpc::EndpointKeyList, &Empty {}).await?;
    views.keys.retain(|key| {
        endpoint.as_ref().is_none_or(|name| key.endpoint.name == *name)
            && account.as_ref().is_none_or(|account| key.endpoint.account.is_within(account))
    });
    Ok(views)
}

/// Removes the key with this id or name. No error repeats the selector, which may be a secret.
pub async fn remove(client: &mut Client, selector: &str) -> ClientResult<EndpointKeyView> {
    let id = selector.parse::<KeyId>().ok();
    let mut keys = list(client, None, None).await?.keys;
    keys.retain(|key| Some(key.id) == id || (!key.name.is_empty() && key.name == selector));
    let hint = "`federation endpoint key ls` lists the ids";
    if keys.len() > 1 {
        let message = format!("{} endpoints have a key with this name: use its id", keys.len());
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint).into());
    }
    let view = keys.pop().ok_or_else(|| {
        Fault::new(FaultCode::NotFound, "there is no key with this name or id").with_hint(hint)
    })?;
    client.call(rpc::EndpointKeyRemove, &EndpointKeyRemove { key: view.id }).await?;
    Ok(view)
}
