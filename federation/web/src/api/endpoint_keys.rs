//! Adds, lists and removes the bearer keys of endpoints.

use axum::response::Response;
use federation_client::documents::endpoint_key::NewEndpointKeyDocument;
use federation_client::documents::to_json;
use federation_client::endpoint_keys::{self, EndpointKeyOptions};
use specs::jobfile::span_or_hint;

use crate::error::ApiResult;
use crate::request::ApiRequest;
use crate::response;

pub(crate) async fn list(request: &mut ApiRequest) -> ApiResult<Response> {
    let endpoint = request.parameters.get("endpoint")?;
    let account = request.parameters.get("account")?;
    let views = endpoint_keys::list(&mut request.session.client, endpoint, account).await?;
    Ok(response::list(&views.keys, Some(views.revision)))
}

pub(crate) async fn add(request: &mut ApiRequest) -> ApiResult<Response> {
    let options = EndpointKeyOptions {
        endpoint: request.parameters.required("endpoint")?,
        account: request.parameters.get("account")?,
        name: request.parameters.get("name")?.unwrap_or_default(),
        ttl: request.parameters.get_with("ttl", span_or_hint)?,
    };
    let new = endpoint_keys::add(&mut request.session.client, options).await?;
    Ok(response::document("NewEndpointKey", to_json(NewEndpointKeyDocument::from(&new)), None))
}

pub(crate) async fn remove(request: &mut ApiRequest) -> ApiResult<Response> {
    let selector: String = request.parameters.required("key")?;
    Ok(response::one(&endpoint_keys::remove(&mut request.session.client, &selector).await?, None))
}
