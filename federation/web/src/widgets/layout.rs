//! The frame around every page, and its response.

use std::io::Write;

use askama::Template;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::write::GzEncoder;
use specs::id::SiteId;
use specs::unit::Millis;
use specs::wire::client::PrincipalView;
use specs::wire::method::Method;

use super::prose::ErrorNote;
use crate::error::ApiError;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; frame-ancestors 'none'";
/// Smaller bodies are not compressed.
const COMPRESSED_BYTES_MIN: usize = 16 << 10;
/// The links of the navigation. Daily work comes first.
const SCREENS: [(&str, &str); 13] = [
    ("/", "Overview"),
    ("/jobs", "Jobs"),
    ("/submit", "Submit"),
    ("/notebooks", "Notebooks"),
    ("/endpoints", "Endpoints"),
    ("/usage", "Usage"),
    ("/storage", "Storage"),
    ("/gpus", "GPUs"),
    ("/accounts", "Accounts"),
    ("/users", "Users"),
    ("/lending", "Lending"),
    ("/secrets", "Secrets"),
    ("/tokens", "Tokens"),
];
const SUBMITTER_SCREENS: [&str; 3] = ["/submit", "/notebooks", "/secrets"];
const OPERATOR_SCREENS: [&str; 2] = ["/users", "/lending"];

#[derive(Clone)]
pub(crate) struct Layout<'a> {
    site: &'a SiteId,
    headers: &'a HeaderMap,
    status: StatusCode,
    /// Absent on the pages of a sign-in, and while the site does not answer.
    pub(crate) user: Option<&'a PrincipalView>,
    /// The path of the highlighted link; absent on a page without navigation.
    pub(crate) section: Option<&'static str>,
    /// The pause after which the browser reads the page again; absent for a page that is not live.
    pub(crate) refresh: Option<Millis>,
    leads_to_other_origin: bool,
}

#[derive(Template)]
#[template(path = "layout.html")]
struct Document<'a> {
    layout: &'a Layout<'a>,
    title: &'a str,
    /// Rendered by a template.
    body: &'a str,
}

struct NavigationLink {
    path: &'static str,
    label: &'static str,
    is_current: bool,
}

#[derive(Template)]
#[template(path = "error.html")]
struct ErrorPage {
    title: &'static str,
    note: ErrorNote,
    needs_sign_in: bool,
}

impl<'a> Layout<'a> {
    pub(crate) fn new(site: &'a SiteId, headers: &'a HeaderMap) -> Self {
        let status = StatusCode::OK;
        Self {
            site,
            headers,
            status,
            user: None,
            section: None,
            refresh: None,
            leads_to_other_origin: false,
        }
    }

    pub(crate) fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Chromium applies `form-action` also to the redirects after a form.
    pub(crate) fn leading_to_other_origin(self) -> Self {
        Self { leads_to_other_origin: true, ..self }
    }

    /// `body` is the output of a template.
    pub(crate) fn respond(&self, title: &str, body: &str) -> Response {
        let html = match (Document { layout: self, title, body }).render() {
            Ok(html) => html,
            Err(error) => return ApiError::from(error).into_response(),
        };
        let mut response = compressed(self.headers, "text/html; charset=utf-8", html.into_bytes());
        *response.status_mut() = self.status;
        let forms = if self.leads_to_other_origin { "" } else { "; form-action 'self'" };
        let headers = response.headers_mut();
        headers.extend(
            HeaderValue::try_from(format!("{POLICY}{forms}"))
                .map(|policy| (header::CONTENT_SECURITY_POLICY, policy)),
        );
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        // A job's page gets no handle with which it could replace this tab by an imitation.
        headers.insert("cross-origin-opener-policy", HeaderValue::from_static("same-origin"));
        headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
        response
    }

    fn links(&self) -> Vec<NavigationLink> {
        let may_submit = self.user.is_some_and(|user| may_call(user, Method::JobSubmit));
        let sees_all = self.user.is_some_and(|user| may_call(user, Method::UserList));
        SCREENS
            .into_iter()
            .filter(|(path, _)| may_submit || !SUBMITTER_SCREENS.contains(path))
            .filter(|(path, _)| sees_all || !OPERATOR_SCREENS.contains(path))
            .map(|(path, label)| NavigationLink {
                path,
                label,
                is_current: self.section == Some(path),
            })
            .collect()
    }

    /// The theme that the user has chosen, or `auto`.
    fn theme(&self) -> &'static str {
        let lines = self.headers.get_all(header::COOKIE).iter().filter_map(|it| it.to_str().ok());
        let mut pairs = lines.flat_map(|line| line.split(';'));
        match pairs.find_map(|pair| pair.trim().strip_prefix("spillway-theme=")) {
            Some("light") => "light",
            Some("dark") => "dark",
            Some(_) | None => "auto",
        }
    }

    fn is_disconnected(&self) -> bool {
        self.refresh.is_some() && self.status == StatusCode::SERVICE_UNAVAILABLE
    }
}

pub(crate) fn may_call(user: &PrincipalView, method: Method) -> bool {
    method.permission().is_granted(user.role, user.sees_all_accounts)
}

pub(crate) fn error_page(layout: Layout<'_>, error: &ApiError) -> Response {
    let title = match error.status() {
        StatusCode::NOT_FOUND => "Not found",
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => "Access denied",
        StatusCode::SERVICE_UNAVAILABLE => "No answer",
        _ => "This page cannot be shown",
    };
    let needs_sign_in = layout.section.is_none() && error.status() != StatusCode::NOT_FOUND;
    match (ErrorPage { title, note: error.into(), needs_sign_in }).render() {
        Ok(body) => layout.with_status(error.status()).respond(title, &body),
        Err(_) => error.clone().into_response(),
    }
}

pub(crate) fn redirect(location: &str) -> Response {
    let headers = [(header::LOCATION, location), (header::CACHE_CONTROL, "no-store")];
    (StatusCode::SEE_OTHER, headers).into_response()
}

/// A response that is compressed if it is large and the request accepts that.
pub(crate) fn compressed(
    request: &HeaderMap,
    content_type: &'static str,
    body: Vec<u8>,
) -> Response {
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::VARY, "accept-encoding"),
    ];
    let encodings = request.get(header::ACCEPT_ENCODING).and_then(|it| it.to_str().ok());
    if body.len() >= COMPRESSED_BYTES_MIN && encodings.is_some_and(|it| it.contains("gzip")) {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        if let Ok(packed) = encoder.write_all(&body).and_then(|()| encoder.finish()) {
            return (headers, [(header::CONTENT_ENCODING, "gzip")], packed).into_response();
        }
    }
    (headers, body).into_response()
}
