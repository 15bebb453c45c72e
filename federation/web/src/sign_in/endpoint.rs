//! The page's part of a browser's sign-in to an endpoint.

use axum::response::Response;
use specs::fault::FaultCode;
use specs::id::EndpointLabel;
use specs::wire::client::EndpointCredential;
use specs::wire::method::rpc;

use super::SignInRequest;
use crate::browser::local_path;
use crate::browser::pass::{self, CALLBACK_PATH, SIGN_IN_PATH};
use crate::error::{ApiError, ApiResult};
use crate::widgets::layout::redirect;
use crate::widgets::text::link;

/// Without a challenge, the browser first goes to the endpoint, which gives it one.
pub(super) async fn issue_pass(request: &SignInRequest) -> ApiResult<Response> {
    let server = request.server();
    let domain = server.apps_domain.as_ref().ok_or_else(|| {
        ApiError::new(FaultCode::NotFound, "this server publishes no endpoints")
            .with_hint("its operator can add --apps-domain")
    })?;
    let label: EndpointLabel = request.parameters.required("label")?;
    let origin = domain.origin(label.as_str());
    let next = request.next_page();
    let challenge = request.parameters.text("challenge");
    if challenge.is_empty() {
        return Ok(redirect(&format!("{origin}{next}")));
    }
    let code = hex::encode(server.access.env().random_bytes::<32>());
    let Err(error) = Box::pin(register(request, &pass::credential(&label, challenge, &code))).await
    else {
        let callback = link(CALLBACK_PATH, &[("code", &code), ("next", next)]);
        return Ok(redirect(&format!("{origin}{callback}")));
    };
    let error = server.access.explain_refusal(error).await;
    if !error.is_unauthorized() {
        return Err(error);
    }
    // The browser returns without the challenge, whose nonce may expire during the sign-in.
    let mut again = link(SIGN_IN_PATH, &[("label", label.as_str()), ("next", next)]);
    if local_path(&again) != again {
        again = link(SIGN_IN_PATH, &[("label", label.as_str())]);
    }
    Ok(redirect(&link("/login", &[("next", &again)])))
}

async fn register(request: &SignInRequest, pass: &EndpointCredential) -> ApiResult<()> {
    let server = request.server();
    let mut session = server.session(&request.parts)?;
    let _guard = server.access.admit(&mut session, &request.parts.extensions).await?;
    session.client.call(rpc::ExposedSignIn, pass).await?;
    server.access.end(&session);
    Ok(())
}
