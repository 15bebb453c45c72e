//! The screens. Each is rendered whole; `assets/live.js` reads it again, and applies the
//! differences. Changes go to the HTTP API.

mod accounts;
mod assets;
mod attention;
mod cache;
mod endpoints;
mod gpus;
mod job;
mod job_files;
mod job_logs;
mod job_usage;
mod jobs;
mod lending;
mod node;
mod notebooks;
mod overview;
mod own_accounts;
mod peer_table;
mod request;
mod search;
mod secrets;
mod storage;
mod submit;
mod terms;
mod tokens;
mod usage;
mod usage_sums;
mod users;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use axum::routing::get;
use futures::future::BoxFuture;
use specs::fault::FaultCode;
use specs::unit::Millis;
use specs::wire::client::Empty;
use specs::wire::method::rpc;

use crate::error::{ApiError, ApiResult};
use crate::limits::RequestGuard;
use crate::request::{Parameters, ServerState};
use crate::widgets::layout::{Layout, error_page, redirect};
use crate::widgets::text::link;
use cache::Caches;
use request::{PageAnswer, PageRequest};

/// How long each request to the site is retried. It covers an election.
const SITE_SPAN: Millis = Millis(4_000);
/// The pause between two reads of a page is this many times the duration of one, within limits.
const REFRESH_FACTOR: u64 = 50;
const REFRESH_MIN: Millis = Millis(2_000);
const REFRESH_MAX: Millis = Millis(7_000);

struct PageRoute {
    path: &'static str,
    /// The link in the navigation that is highlighted.
    section: &'static str,
    handler: fn(&mut PageRequest) -> BoxFuture<'_, ApiResult<PageAnswer>>,
}

static PAGES: &[PageRoute] = &[
    PageRoute { path: "/", section: "/", handler: |it| Box::pin(overview::show(it)) },
    PageRoute { path: "/jobs", section: "/jobs", handler: |it| Box::pin(jobs::show(it)) },
    PageRoute { path: "/jobs/{job}", section: "/jobs", handler: |it| Box::pin(job::show(it)) },
    PageRoute {
        path: "/jobs/{job}/log",
        section: "/jobs",
        handler: |it| Box::pin(job_logs::chunk(it)),
    },
    PageRoute { path: "/usage", section: "/usage", handler: |it| Box::pin(usage::show(it)) },
    PageRoute { path: "/gpus", section: "/gpus", handler: |it| Box::pin(gpus::show(it)) },
    PageRoute { path: "/nodes/{node}", section: "/gpus", handler: |it| Box::pin(node::show(it)) },
    PageRoute {
        path: "/nodes/{node}/gpus",
        section: "/gpus",
        handler: |it| Box::pin(node::describe_gpus(it)),
    },
    PageRoute {
        path: "/accounts",
        section: "/accounts",
        handler: |it| Box::pin(accounts::show(it)),
    },
    PageRoute { path: "/submit", section: "/submit", handler: |it| Box::pin(submit::show(it)) },
    PageRoute {
        path: "/notebooks",
        section: "/notebooks",
        handler: |it| Box::pin(notebooks::show(it)),
    },
    PageRoute { path: "/secrets", section: "/secrets", handler: |it| Box::pin(secrets::show(it)) },
    PageRoute {
        path: "/endpoints",
        section: "/endpoints",
        handler: |it| Box::pin(endpoints::show(it)),
    },
    PageRoute { path: "/storage", section: "/storage", handler: |it| Box::pin(storage::show(it)) },
    PageRoute { path: "/users", section: "/users", handler: |it| Box::pin(users::show(it)) },
    PageRoute { path: "/lending", section: "/lending", handler: |it| Box::pin(lending::show(it)) },
    PageRoute { path: "/tokens", section: "/tokens", handler: |it| Box::pin(tokens::show(it)) },
    PageRoute { path: "/search", section: "/search", handler: |it| Box::pin(search::show(it)) },
];

pub(crate) fn router(server: &Arc<ServerState>) -> Router {
    let caches = Arc::new(Caches::default());
    PAGES.iter().fold(assets::router(), |router, route| {
        let server = server.clone();
        let caches = caches.clone();
        router
            .route(route.path, get(move |request| Box::pin(handle(server, caches, route, request))))
    })
}

pub(crate) fn not_found(server: &ServerState, headers: &HeaderMap) -> Response {
    let error = ApiError::new(FaultCode::NotFound, "there is no such page");
    error_page(Layout::new(&server.site, headers), &error)
}

async fn handle(
    server: Arc<ServerState>,
    caches: Arc<Caches>,
    route: &'static PageRoute,
    request: Request,
) -> Response {
    let (mut parts, _) = request.into_parts();
    let clock = server.access.env().clock.clone();
    let begun = clock.now();
    let (mut request, guard) = match authenticate(&server, caches, &mut parts).await {
        Ok(admitted) => admitted,
        Err(error) => return refusal(&server, &parts, route, error).await,
    };
    let answer = (route.handler)(&mut request).await;
    server.access.end(&request.session);
    let mut layout = Layout::new(&server.site, &parts.headers);
    layout.user = Some(&request.user);
    layout.section = Some(route.section);
    layout.refresh =
        Some(clock.now().since(begun).times(REFRESH_FACTOR).clamp(REFRESH_MIN, REFRESH_MAX));
    let response = match answer {
        Ok(PageAnswer::Screen { title, body }) => layout.respond(&title, &body),
        Ok(PageAnswer::Data(response)) => response,
        Err(error) if error.status() == StatusCode::NOT_IMPLEMENTED => {
            error_page(layout, &error.with_hint("the page needs controllers of this release"))
        }
        Err(error) => error_page(layout, &error),
    };
    guard.hold_until_sent(response)
}

async fn authenticate(
    server: &Arc<ServerState>,
    caches: Arc<Caches>,
    parts: &mut Parts,
) -> ApiResult<(PageRequest, RequestGuard)> {
    server.browser.check_host(&parts.headers)?;
    let mut session = server.session(parts)?;
    session.client = session.client.within(SITE_SPAN);
    let guard = server.access.admit(&mut session, &parts.extensions).await?;
    let user = session.client.call(rpc::UserWhoami, &Empty {}).await?;
    let mut parameters = Parameters::from_query(parts.uri.query().unwrap_or_default());
    parameters.add_path(parts).await?;
    let now = session.client.env().clock.wall();
    Ok((PageRequest { server: server.clone(), caches, session, user, parameters, now }, guard))
}

/// Sends a browser without a session to the sign-in. A page that is open stays, with its input.
async fn refusal(
    server: &ServerState,
    parts: &Parts,
    route: &PageRoute,
    error: ApiError,
) -> Response {
    let error = server.access.explain_refusal(error).await;
    if error.is_unauthorized() && !parts.headers.contains_key("spillway-refresh") {
        let page = parts.uri.path_and_query().map_or("/", |it| it.as_str());
        return redirect(&link("/login", &[("next", if page == "/" { "" } else { page })]));
    }
    let mut layout = Layout::new(&server.site, &parts.headers);
    layout.section = Some(route.section);
    layout.refresh = Some(REFRESH_MIN);
    error_page(layout, &error)
}
