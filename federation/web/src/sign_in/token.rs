//! The form at `/login`, the link of a personal server, and signing out.

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use federation_client::{Client, ClientResult};
use federation_oidc::http::encode_form;
use specs::fault::FaultCode;
use specs::unit::Millis;
use specs::wire::client::Empty;
use specs::wire::method::rpc;
use subtle::ConstantTimeEq;

use super::SignInRequest;
use super::registrations::{self, ProviderChoice};
use crate::browser::Cookie;
use crate::browser::pass::SIGN_IN_PATH;
use crate::error::{ApiError, ApiResult};
use crate::widgets::layout::{error_page, redirect};
use crate::widgets::prose::ErrorNote;

/// How long a browser keeps a session's cookie.
pub(super) const SESSION_SPAN: Millis = Millis(12 * 3_600_000);

#[derive(Template)]
#[template(path = "sign_in/login.html")]
struct LoginForm<'a> {
    site: &'a str,
    is_personal: bool,
    /// Empty without single sign-on.
    choices: Vec<ProviderChoice>,
    start_link: String,
    next: &'a str,
    token: &'a str,
    error: Option<ErrorNote>,
}

/// The link of a personal server signs in at once. A user's token must not be in a URL, where
/// proxies would log it.
pub(super) async fn show_form(request: &SignInRequest) -> ApiResult<Response> {
    if request.server().browser.is_personal && !request.parameters.text("token").is_empty() {
        return sign_in(request).await;
    }
    form(request, "", None).await
}

pub(super) async fn sign_in(request: &SignInRequest) -> ApiResult<Response> {
    let token = request.parameters.text("token");
    match check_token(request, token).await {
        Ok(token) => Ok(with_session(request, &token, request.next_page())),
        Err(error) => form(request, token, Some(error)).await,
    }
}

/// Returns the token that the cookie holds.
async fn check_token(request: &SignInRequest, text: &str) -> ApiResult<String> {
    let access = &request.server().access;
    let code = request
        .state
        .one_time_code
        .lock()
        .take_if(|it| it.as_bytes().ct_eq(text.as_bytes()).into());
    let token = code.and(access.personal_token()).unwrap_or(text);
    let hint = if request.server().browser.is_personal {
        "open the link that `federation web` printed; it changes with each start"
    } else {
        "an admin prints a token with `federation user token NAME --reusable`"
    };
    let address = request.server().caller_address(&request.parts);
    let mut session = access.session(Some(token), address).map_err(|it| it.with_hint(hint))?;
    let called = session.client.call(rpc::UserWhoami, &Empty {}).await;
    access.end(&session);
    let Err(error) = called else { return Ok(token.to_owned()) };
    let error = access.explain_refusal(error.into()).await;
    Err(if error.is_unauthorized() { error.with_token_hint(hint) } else { error })
}

/// Sends the browser to `next` with the token in its cookie.
pub(super) fn with_session(request: &SignInRequest, token: &str, next: &str) -> Response {
    let mut response = redirect(next);
    request.server().browser.write(response.headers_mut(), Cookie::Session, token, SESSION_SPAN);
    response
}

async fn form(
    request: &SignInRequest,
    token: &str,
    error: Option<ApiError>,
) -> ApiResult<Response> {
    let server = request.server();
    let next = request.next_page();
    let mut error = error;
    let mut choices = Vec::new();
    let origin = server.browser.public_origin.as_deref().unwrap_or_default();
    if !origin.is_empty() {
        match registrations::providers(server).await {
            Ok(providers) => choices.extend(providers.iter().map(ProviderChoice::from)),
            Err(failure) => error = error.or(Some(failure)),
        }
    }
    let form = LoginForm {
        site: server.site.as_str(),
        is_personal: server.browser.is_personal,
        choices,
        start_link: format!("{origin}/auth/start?{}", encode_form(&[("next", next)])),
        next,
        token,
        error: error.as_ref().map(ErrorNote::from),
    };
    let status = error.map_or(StatusCode::OK, |error| error.status());
    let mut layout = request.layout().with_status(status);
    if next.starts_with(SIGN_IN_PATH) {
        layout = layout.leading_to_other_origin();
    }
    Ok(layout.respond("Sign in", &form.render()?))
}

/// Ends the passes for endpoints, and a session of single sign-on. Any other token stays valid.
pub(super) async fn sign_out(request: &SignInRequest) -> ApiResult<Response> {
    let server = request.server();
    let mut response = redirect("/login");
    if let Ok(mut session) = server.session(&request.parts)
        && let Err(error) =
            Box::pin(end_session(&mut session.client, server.browser.is_personal)).await
    {
        let error = ApiError::from(error)
            .with_hint("this browser is signed out; the site ends the session within 12 hours");
        response = error_page(request.layout(), &error);
    }
    server.browser.write(response.headers_mut(), Cookie::Session, "", Millis::ZERO);
    Ok(response)
}

async fn end_session(client: &mut Client, is_personal: bool) -> ClientResult<()> {
    check_answered(client.call(rpc::ExposedSignOut, &Empty {}).await)?;
    // A personal server would end the context that it runs with.
    if is_personal {
        return Ok(());
    }
    check_answered(client.call(rpc::SsoSignOut, &Empty {}).await)
}

/// A refusal means that there is nothing to end.
fn check_answered(called: ClientResult<Empty>) -> ClientResult<()> {
    match called {
        Err(error) if error.code().is_retryable() || error.code() == FaultCode::OutcomeUnknown => {
            Err(error)
        }
        Ok(_) | Err(_) => Ok(()),
    }
}
