//! An authenticated request, and its parameters.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use axum::body::BodyDataStream;
use axum::extract::{FromRequestParts, RawPathParams};
use axum::http::HeaderMap;
use axum::http::request::Parts;
use bytes::Bytes;
use fabric_quic::env::Env;
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use serde_json::{Map, Value};
use specs::id::SiteId;
use specs::unit::Millis;

use crate::access::{Session, SiteAccess, bearer_token};
use crate::browser::apps_domain::AppsDomain;
use crate::browser::{BrowserPolicy, Cookie, is_navigation};
use crate::error::{ApiError, ApiResult};
use crate::listener::RemoteAddress;
use crate::replicas::ReplicaTable;

/// How long a caller may pause while it sends a body.
const BODY_IDLE_SPAN: Millis = Millis(60_000);
/// How long the rest of a refused body is discarded.
const DISCARD_SPAN: Millis = Millis(10_000);
/// The largest body with parameters.
const PARAMETER_BYTES_MAX: usize = 64 << 10;

/// What all requests share.
pub(crate) struct ServerState {
    pub(crate) site: SiteId,
    pub(crate) access: SiteAccess,
    pub(crate) browser: BrowserPolicy,
    /// Absent if this server passes no requests on to endpoints.
    pub(crate) apps_domain: Option<AppsDomain>,
    pub(crate) replicas: ReplicaTable,
    /// The links that sign in at the personal servers of peers.
    pub(crate) peer_links: Mutex<BTreeMap<SiteId, String>>,
    pub(crate) is_behind_proxy: bool,
    pub(crate) upload_bytes_max: u64,
}

specs::collections!(ServerState: access, replicas);

impl ServerState {
    /// The session of the request's bearer token, or else of its cookie.
    pub(crate) fn session(&self, parts: &Parts) -> ApiResult<Session> {
        let headers = &parts.headers;
        // A job's page may be of the same site, and its requests then have the cookie.
        if bearer_token(headers).is_none() && !is_navigation(parts) {
            self.browser.check_origin(headers)?;
        }
        let token = bearer_token(headers).or_else(|| self.browser.read(headers, Cookie::Session));
        self.access.session(token, self.caller_address(parts))
    }

    /// The address for the audit log. Behind a proxy it is the last in `X-Forwarded-For`: the caller
    /// may have written those before it.
    pub(crate) fn caller_address(&self, parts: &Parts) -> String {
        let forwarded = parts.headers.get_all("x-forwarded-for").iter().next_back();
        let forwarded = forwarded.filter(|_| self.is_behind_proxy).and_then(|it| it.to_str().ok());
        let forwarded =
            forwarded.and_then(|list| list.rsplit(',').next()?.trim().parse::<IpAddr>().ok());
        let connected = parts.extensions.get::<RemoteAddress>().map(|address| address.0);
        forwarded.or(connected).map(|address| address.to_string()).unwrap_or_default()
    }
}

/// Reads the rest of a body for a while. A caller that is still sending would otherwise get a reset
/// connection in place of the error.
pub(crate) fn discard(env: &Env, body: BodyDataStream) {
    let timer = env.clone();
    env.spawn(async move {
        let _ = timer.timeout(DISCARD_SPAN, body.all(async |chunk| chunk.is_ok())).await;
    });
}

pub(crate) struct ApiRequest {
    pub(crate) server: Arc<ServerState>,
    pub(crate) session: Session,
    pub(crate) headers: HeaderMap,
    pub(crate) parameters: Parameters,
    pub(crate) body: BodyDataStream,
}

/// The parameters in the path and the query, each with its values in order.
#[derive(Default)]
pub(crate) struct Parameters(BTreeMap<String, Vec<String>>);

impl Parameters {
    pub(crate) fn from_query(query: &str) -> Self {
        let mut parameters = Self::default();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            parameters.add(&name, &value);
        }
        parameters
    }

    pub(crate) fn add(&mut self, name: &str, value: &str) {
        self.0.entry(name.to_owned()).or_default().push(value.to_owned());
    }

    /// The fields of a form.
    pub(crate) async fn from_form(env: &Env, body: &mut BodyDataStream) -> ApiResult<Self> {
        Ok(Self::from_query(&String::from_utf8_lossy(&read_parameters(env, body).await?)))
    }

    /// Adds the parameters in the path. They replace those of the same name.
    pub(crate) async fn add_path(&mut self, parts: &mut Parts) -> ApiResult<()> {
        let found = RawPathParams::from_request_parts(parts, &()).await;
        for (name, value) in &found.map_err(|_| ApiError::invalid("the path is not valid UTF-8"))? {
            self.0.insert(name.to_owned(), vec![value.to_owned()]);
        }
        Ok(())
    }

    /// The first value of a parameter; empty if it is absent.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.all(name).first().map_or("", |text| text.trim())
    }

    /// Adds the members of a JSON object in the body, if there is a body.
    pub(crate) async fn add_body(&mut self, env: &Env, body: &mut BodyDataStream) -> ApiResult<()> {
        let bytes = read_parameters(env, body).await?;
        if bytes.is_empty() {
            return Ok(());
        }
        let members: Map<String, Value> = serde_json::from_slice(&bytes).map_err(|error| {
            ApiError::invalid(format!("the body is not a JSON object: {error}"))
                .with_hint("pass parameters in the query, or as the members of a JSON object")
        })?;
        for (name, value) in members.iter().filter(|(_, value)| !value.is_null()) {
            self.add(name, &value.as_str().map_or_else(|| value.to_string(), str::to_owned));
        }
        Ok(())
    }

    /// Refuses a parameter that is not among `known`.
    pub(crate) fn check_names(&self, known: &[&str]) -> ApiResult<()> {
        let Some(unknown) = self.0.keys().find(|name| !known.contains(&name.as_str())) else {
            return Ok(());
        };
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        Err(ApiError::invalid(format!("unknown parameter `{unknown}`"))
            .with_hint(format!("the parameters of this route: {known}")))
    }

    /// The values of a parameter that may be repeated.
    pub(crate) fn all(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn get<T: FromStr<Err: Display>>(&self, name: &str) -> ApiResult<Option<T>> {
        self.get_with(name, |text| text.parse().map_err(|error: T::Err| error.to_string()))
    }

    pub(crate) fn get_with<T>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> ApiResult<Option<T>> {
        match self.all(name) {
            [] => Ok(None),
            [text] => parse(text).map(Some).map_err(|why| invalid_value(name, text, &why)),
            [..] => {
                Err(ApiError::invalid(format!("the parameter `{name}` is given more than once")))
            }
        }
    }

    /// A parameter in the path.
    pub(crate) fn required<T: FromStr<Err: Display>>(&self, name: &str) -> ApiResult<T> {
        self.get(name)?
            .ok_or_else(|| ApiError::invalid(format!("the parameter `{name}` is missing")))
    }

    /// False if it is absent, and true if it has no value.
    pub(crate) fn flag(&self, name: &str) -> ApiResult<bool> {
        let value = self.get_with(name, |text| match text {
            "" | "true" | "True" | "1" => Ok(true),
            "false" | "False" | "0" => Ok(false),
            _ => Err("write `true` or `false`".into()),
        });
        Ok(value?.unwrap_or(false))
    }

    /// The values of `label`, each `NAME=VALUE`.
    pub(crate) fn labels(&self) -> ApiResult<BTreeMap<String, String>> {
        let mut labels = BTreeMap::new();
        for text in self.all("label") {
            let Some((name, value)) = text.split_once('=').filter(|(name, _)| !name.is_empty())
            else {
                return Err(invalid_value("label", text, "write it as `team=vision`"));
            };
            labels.insert(name.to_owned(), value.to_owned());
        }
        Ok(labels)
    }
}

async fn read_parameters(env: &Env, body: &mut BodyDataStream) -> ApiResult<Vec<u8>> {
    read_all(env, body, PARAMETER_BYTES_MAX).await?.ok_or_else(|| {
        ApiError::too_large(format!("the body has more than {PARAMETER_BYTES_MAX} bytes"))
    })
}

fn invalid_value(name: &str, text: &str, why: &str) -> ApiError {
    ApiError::invalid(format!("invalid value `{text}` for `{name}`: {why}"))
        .with_hint("see /api/v1/openapi.json")
}

/// The next piece of a body or of one of its parts; `None` at its end.
pub(crate) async fn next_chunk<E: Display>(
    env: &Env,
    body: &mut (impl Stream<Item = Result<Bytes, E>> + Unpin),
) -> ApiResult<Option<Bytes>> {
    let chunk = unless_stalled(env, body.next()).await?;
    chunk.transpose().map_err(|error| ApiError::invalid(format!("cannot read the body: {error}")))
}

/// Runs a read of the body that must not take long.
pub(crate) async fn unless_stalled<T>(env: &Env, read: impl Future<Output = T>) -> ApiResult<T> {
    env.timeout(BODY_IDLE_SPAN, read).await.map_err(|_| {
        ApiError::invalid(format!("no part of the body arrived for {} s", BODY_IDLE_SPAN.0 / 1_000))
    })
}

/// Reads a small body or part; `None` if it has more than `bytes_max`.
pub(crate) async fn read_all<E: Display>(
    env: &Env,
    body: &mut (impl Stream<Item = Result<Bytes, E>> + Unpin),
    bytes_max: usize,
) -> ApiResult<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    while let Some(chunk) = next_chunk(env, body).await? {
        if bytes.len() + chunk.len() > bytes_max {
            return Ok(None);
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(Some(bytes))
}
