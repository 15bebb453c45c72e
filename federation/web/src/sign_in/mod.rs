//! The routes that need no session: signing in with a token or at the provider, and signing out.

mod device;
mod endpoint;
mod provider;
mod registrations;
mod token;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Method, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use futures::future::BoxFuture;
use parking_lot::Mutex;

use crate::browser::local_path;
use crate::browser::pass::SIGN_IN_PATH;
use crate::error::ApiResult;
use crate::limits::Tenant;
use crate::request::{Parameters, ServerState};
use crate::widgets::layout::{self, Layout};
use device::PendingLogins;

/// How this server uses the site's clients at the OpenID providers.
#[derive(Default)]
pub struct OidcOptions {
    /// By the stored name of the provider. A public client has none.
    pub secrets: BTreeMap<String, String>,
    /// For the default provider, unless the site's settings name its scopes.
    pub scopes: Vec<String>,
}

pub(crate) struct SignInState {
    server: Arc<ServerState>,
    oidc: OidcOptions,
    /// Replaces a personal server's token once.
    one_time_code: Mutex<Option<String>>,
    pending_logins: Mutex<PendingLogins>,
}

specs::collections!(SignInState: server, pending_logins.lock());

struct SignInRequest {
    state: Arc<SignInState>,
    parts: Parts,
    /// The query of a GET, or the form of a POST.
    parameters: Parameters,
}

type Handler = fn(&SignInRequest) -> BoxFuture<'_, ApiResult<Response>>;

static ROUTES: &[(MethodFilter, &str, Handler)] = &[
    (MethodFilter::GET, "/login", |request| Box::pin(token::show_form(request))),
    (MethodFilter::POST, "/login", |request| Box::pin(token::sign_in(request))),
    (MethodFilter::POST, "/logout", |request| Box::pin(token::sign_out(request))),
    (MethodFilter::GET, SIGN_IN_PATH, |request| Box::pin(endpoint::issue_pass(request))),
    (MethodFilter::GET, "/auth/start", |request| Box::pin(provider::start(request))),
    (MethodFilter::GET, "/auth/callback", |request| Box::pin(provider::finish(request))),
    (MethodFilter::GET, "/auth/callback/{name}", |request| Box::pin(provider::finish(request))),
    (MethodFilter::POST, "/auth/device", |request| Box::pin(device::begin(request))),
    (MethodFilter::POST, "/auth/device/poll", |request| Box::pin(async { device::poll(request) })),
    (MethodFilter::GET, "/auth/confirm", |request| Box::pin(device::show(request))),
    (MethodFilter::POST, "/auth/confirm", |request| Box::pin(provider::confirm_login(request))),
];

impl SignInState {
    pub(crate) fn new(server: Arc<ServerState>, oidc: OidcOptions) -> Self {
        Self { server, oidc, one_time_code: Mutex::default(), pending_logins: Mutex::default() }
    }

    pub(crate) fn issue_one_time_code(&self) -> String {
        let code = hex::encode(self.server.access.env().random_bytes::<32>());
        *self.one_time_code.lock() = Some(code.clone());
        code
    }
}

impl SignInRequest {
    fn server(&self) -> &ServerState {
        &self.state.server
    }

    fn layout(&self) -> Layout<'_> {
        Layout::new(&self.server().site, &self.parts.headers)
    }

    /// The page that follows the sign-in. It is always one of this server.
    fn next_page(&self) -> &str {
        local_path(self.parameters.text("next"))
    }
}

pub(crate) fn router(state: &Arc<SignInState>) -> Router {
    ROUTES.iter().fold(Router::new(), |router, (filter, path, handler)| {
        let state = state.clone();
        router.route(path, on(*filter, move |request| Box::pin(handle(state, *handler, request))))
    })
}

async fn handle(state: Arc<SignInState>, handler: Handler, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let parameters = Parameters::from_query(parts.uri.query().unwrap_or_default());
    let mut request = SignInRequest { state, parts, parameters };
    let outcome = async {
        let headers = &request.parts.headers;
        request.server().browser.check_host(headers)?;
        if request.parts.method == Method::POST {
            request.server().browser.check_origin(headers)?;
            let env = request.server().access.env();
            request.parameters = Parameters::from_form(&env, &mut body.into_data_stream()).await?;
        }
        let caller = Tenant::Address(request.server().caller_address(&request.parts));
        let _share = request.server().access.limits.sign_ins.take(&caller, 1)?;
        handler(&request).await
    };
    outcome.await.unwrap_or_else(|error| {
        if request.parts.headers.get(header::ACCEPT).is_some_and(|it| it == "application/json") {
            return error.into_response();
        }
        layout::error_page(request.layout(), &error)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_page_is_on_this_server() {
        assert_eq!(local_path("/jobs?state=queued"), "/jobs?state=queued");
        for text in
            ["", "//evil.example", "/\\evil.example", "/\t/evil.example", "https://a.example"]
        {
            assert_eq!(local_path(text), "/", "{text:?}");
        }
    }
}
