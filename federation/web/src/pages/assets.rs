//! The stylesheet, the scripts and the icon. They are part of the program.

use axum::Router;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use fabric_files::block::digest;

use crate::widgets::layout::compressed;

struct Asset {
    name: &'static str,
    content: &'static str,
}

macro_rules! assets {
    ($($name:literal),* $(,)?) => {
        &[$(Asset { name: $name, content: include_str!(concat!("../../assets/", $name)) }),*]
    };
}

static ASSETS: &[Asset] = assets![
    "actions.js",
    "dom.js",
    "icon.svg",
    "live.js",
    "logs.js",
    "main.js",
    "map.js",
    "map_layout.js",
    "notebooks.js",
    "plot.js",
    "previews.js",
    "secrets.js",
    "style.css",
    "submit.js",
    "submit_fields.js",
    "submit_files.js",
    "terminal.js",
    "tokens.js",
];

pub(super) fn router() -> Router {
    ASSETS.iter().fold(Router::new(), |router, asset| {
        let tag = format!("W/\"{}\"", hex::encode(&digest(asset.content.as_bytes()).0[..12]));
        let path = format!("/assets/{}", asset.name);
        router.route(&path, get(async move |headers: HeaderMap| respond(asset, &tag, &headers)))
    })
}

/// The browser validates its copy for each page, so an upgrade takes effect at once.
fn respond(asset: &Asset, tag: &str, request: &HeaderMap) -> Response {
    let content_type = match asset.name.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some(_) | None => "text/javascript; charset=utf-8",
    };
    let mut response = if request.get(header::IF_NONE_MATCH).is_some_and(|known| known == tag) {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        compressed(request, content_type, asset.content.into())
    };
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.extend(HeaderValue::try_from(tag).map(|tag| (header::ETAG, tag)));
    response
}
