//! Stores, removes and lists secrets. A value is the body of a request, so that no proxy logs it.

use axum::response::Response;
use specs::id::SiteId;
use specs::wire::client::Empty;
use specs::wire::method::rpc;
use specs::wire::secret::{
    SECRET_BYTES_MAX, SecretRemoveRequest, SecretSetRequest, SecretSharing, SecretValue,
};

use crate::error::{ApiError, ApiResult};
use crate::request::{ApiRequest, read_all};
use crate::response;

pub(crate) async fn list(request: &mut ApiRequest) -> ApiResult<Response> {
    let views = request.session.client.call(rpc::SecretList, &Empty {}).await?;
    Ok(response::list(&views.secrets, Some(views.revision)))
}

pub(crate) async fn set(request: &mut ApiRequest) -> ApiResult<Response> {
    let env = request.server.access.env();
    let bytes = read_all(&env, &mut request.body, SECRET_BYTES_MAX).await?.ok_or_else(|| {
        ApiError::too_large(format!("the value has more than {SECRET_BYTES_MAX} bytes"))
    })?;
    let keeps_value = request.parameters.flag("keep_value")?;
    if keeps_value && !bytes.is_empty() {
        return Err(ApiError::invalid("a request with `keep_value` takes no body"));
    }
    let change = SecretSetRequest {
        name: request.parameters.required("secret")?,
        account: request.parameters.get("account")?,
        value: (!keeps_value).then_some(SecretValue(bytes)),
        sharing: request.parameters.get_with("share", parse_peers)?,
    };
    Ok(response::one(&request.session.client.call(rpc::SecretSet, &change).await?, None))
}

pub(crate) async fn remove(request: &mut ApiRequest) -> ApiResult<Response> {
    let name = request.parameters.required("secret")?;
    let removal = SecretRemoveRequest { name, account: request.parameters.get("account")? };
    Ok(response::one(&request.session.client.call(rpc::SecretRemove, &removal).await?, None))
}

fn parse_peers(text: &str) -> Result<SecretSharing, String> {
    let names = text.split([',', ' ']).filter(|name| !name.is_empty());
    let peers = names.map(SiteId::new).collect::<Result<_, _>>();
    Ok(SecretSharing { peers: peers.map_err(|error| error.to_string())? })
}
