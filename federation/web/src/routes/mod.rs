//! Passes each request through authentication and the check of its parameters to its handler.

mod management;
pub(crate) mod table;

use std::sync::Arc;

use axum::Router;
use axum::body::HttpBody;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, get, on};
use fabric_quic::env::Env;
use specs::fault::FaultCode;
use specs::released;

use crate::browser::accepts_html;
use crate::error::{ApiError, ApiResult};
use crate::limits::RequestGuard;
use crate::request::{ApiRequest, Parameters, ServerState, discard};
use crate::sign_in::{self, SignInState};
use crate::{openapi, pages, response};
use table::{ROUTES, Route, RouteAnswer, RouteBody};

pub(crate) fn all() -> impl Iterator<Item = &'static Route> {
    ROUTES.iter().chain(management::MANAGEMENT_ROUTES)
}

pub(crate) fn router(server: &Arc<ServerState>, sign_in: &Arc<SignInState>) -> Router {
    let mut router = pages::router(server)
        .merge(sign_in::router(sign_in))
        .route("/api/v1/openapi.json", get(async || response::json(&openapi::document(all()))));
    for route in all() {
        let server = server.clone();
        let filter =
            if route.method == Method::GET { MethodFilter::GET } else { MethodFilter::POST };
        let path = format!("/api/v1{}", route.path.replace("{path}", "{*path}"));
        router = router
            .route(&path, on(filter, move |request| Box::pin(handle(server, route, request))));
    }
    let hint = "see /api/v1/openapi.json";
    let server = server.clone();
    router
        .fallback(async move |request: Request| {
            if accepts_html(request.headers()) {
                return pages::not_found(&server, request.headers());
            }
            ApiError::new(FaultCode::NotFound, released::NO_SUCH_ROUTE)
                .with_hint(hint)
                .into_response()
        })
        .method_not_allowed_fallback(async move || {
            ApiError::invalid("the route does not take this method")
                .with_hint(hint)
                .with_status(StatusCode::METHOD_NOT_ALLOWED)
        })
}

async fn handle(server: Arc<ServerState>, route: &'static Route, request: Request) -> Response {
    let (mut parts, body) = request.into_parts();
    let mut body = body.into_data_stream();
    let env = server.access.env();
    // A download copies the outputs of a running job first.
    let is_change = !parts.method.is_safe() || route.path.contains("/files/");
    let is_own = if is_change { server.browser.check_origin(&parts.headers) } else { Ok(()) };
    let outcome = match is_own.and_then(|()| server.session(&parts)) {
        Err(error) => Err(error),
        Ok(session) => {
            let headers = parts.headers.clone();
            let mut request =
                ApiRequest { server, session, headers, parameters: Parameters::default(), body };
            let outcome = match answer(&env, route, &mut parts, &mut request).await {
                Err(error) => Err(request.server.access.explain_refusal(error).await),
                answered => answered,
            };
            request.server.access.end(&request.session);
            body = request.body;
            outcome
        }
    };
    let mut response = outcome.unwrap_or_else(|error| {
        discard(&env, body);
        error.into_response()
    });
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // A browser sends its cookie here too, and must run nothing that a job has written.
    let policy = HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'; sandbox");
    headers.insert(header::CONTENT_SECURITY_POLICY, policy);
    response
}

async fn answer(
    env: &Env,
    route: &Route,
    parts: &mut Parts,
    request: &mut ApiRequest,
) -> ApiResult<Response> {
    // Only chunks tell a complete body from an aborted one. A reader of events reconnects anyway.
    let needs_chunks = matches!(route.answer, RouteAnswer::Stream(_)) && route.path != "/events";
    if needs_chunks && request.server.is_behind_proxy && parts.version < Version::HTTP_11 {
        return Err(ApiError::invalid(
            "the proxy uses HTTP/1.0, which would hide an aborted stream",
        )
        .with_hint("for nginx, set `proxy_http_version 1.1`"));
    }
    let guard = request.server.access.admit(&mut request.session, &parts.extensions).await?;
    let mut parameters = Parameters::from_query(parts.uri.query().unwrap_or_default());
    if route.body == RouteBody::Parameters {
        parameters.add_body(env, &mut request.body).await?;
    }
    parameters.check_names(&Vec::from_iter(route.query.iter().map(|it| it.name)))?;
    parameters.add_path(parts).await?;
    request.parameters = parameters;
    let response = guard.hold_until_sent((route.handler)(request).await?);
    if !parts.method.is_safe() {
        return Ok(response);
    }
    // A listing stays in memory until its caller has read it.
    let bytes = response.body().size_hint().lower();
    let share = request.server.access.limits.memory.take(&request.session.tenant, bytes)?;
    Ok(RequestGuard::from(share).hold_until_sent(response))
}
