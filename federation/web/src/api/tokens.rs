//! Creates, lists and revokes the caller's own tokens.

use axum::response::Response;
use federation_client::api_tokens;
use federation_client::documents::api_token::NewApiTokenDocument;
use federation_client::documents::to_json;
use federation_client::documents::user::parse_role;
use specs::jobfile::span_or_hint;
use specs::wire::client::{ApiTokenOptions, Empty};
use specs::wire::method::rpc;

use crate::error::ApiResult;
use crate::request::ApiRequest;
use crate::response;

pub(crate) async fn list(request: &mut ApiRequest) -> ApiResult<Response> {
    let views = request.session.client.call(rpc::ApiTokenList, &Empty {}).await?;
    Ok(response::list(&views.tokens, Some(views.revision)))
}

pub(crate) async fn create(request: &mut ApiRequest) -> ApiResult<Response> {
    let options = ApiTokenOptions {
        name: request.parameters.get("name")?.unwrap_or_default(),
        ttl: request.parameters.get_with("ttl", span_or_hint)?,
        role: request.parameters.get_with("role", parse_role)?,
    };
    let new = api_tokens::create(&mut request.session.client, options).await?;
    Ok(response::document("NewApiToken", to_json(NewApiTokenDocument::from(&new)), None))
}

pub(crate) async fn revoke(request: &mut ApiRequest) -> ApiResult<Response> {
    let selector: String = request.parameters.required("token")?;
    Ok(response::one(&api_tokens::revoke(&mut request.session.client, &selector).await?, None))
}
