//! The gateway's own errors at an endpoint's address.

use askama::Template;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;

use super::headers::endpoint_key;
use crate::browser::accepts_html;
use crate::error::ApiError;
use crate::widgets::prose::ErrorNote;

const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'self'";

/// A page without assets, because the job answers for all paths of its host.
#[derive(Template)]
#[template(path = "endpoint_error.html")]
struct EndpointErrorPage {
    note: ErrorNote,
    is_temporary: bool,
}

/// A page for a browser, and otherwise a document in the format of OpenAI's API.
pub(crate) fn error_response(request: &HeaderMap, error: &ApiError) -> Response {
    let mut response = error.clone().into_response();
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    if endpoint_key(request).is_some() {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    }
    let is_temporary = error.status() == StatusCode::SERVICE_UNAVAILABLE;
    if accepts_html(request)
        && let Ok(page) = (EndpointErrorPage { note: error.into(), is_temporary }).render()
    {
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
        return response.map(|_| page.into());
    }
    response.map(|_| document(error).into())
}

fn document(error: &ApiError) -> String {
    let hint = error.hint();
    let separator = if hint.is_empty() { "" } else { "; " };
    let message = format!("{}{separator}{hint}", error.message());
    let kind =
        if error.status().is_server_error() { "server_error" } else { "invalid_request_error" };
    let details = json!({ "message": message, "type": kind, "param": null, "code": error.code() });
    // Jupyter shows the outer message.
    format!("{}\n", json!({ "error": details, "message": error.message() }))
}
