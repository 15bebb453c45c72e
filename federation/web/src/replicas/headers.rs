//! The headers that depend on a job's options. A probe gets the same as a visitor's request.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use specs::wire::endpoint::EndpointReplica;

pub(crate) const CREDENTIAL_HEADERS: [&str; 3] = ["authorization", "x-api-key", "api-key"];
const LOCAL_ORIGIN: &str = "http://localhost";

pub(super) struct ReplicaHeaders {
    /// That of the endpoint's address.
    origin: String,
    wants_local_host: bool,
    has_own_login: bool,
    /// Has the attempt's secret.
    authorization: Option<HeaderValue>,
}

impl ReplicaHeaders {
    /// `origin` is empty while no gateway publishes the endpoint.
    pub(super) fn new(origin: &str, attempt: &EndpointReplica, secret: &str) -> Self {
        Self {
            origin: if origin.is_empty() { LOCAL_ORIGIN } else { origin }.into(),
            wants_local_host: attempt.wants_local_host,
            has_own_login: attempt.has_own_login,
            authorization: HeaderValue::try_from(format!("Bearer {secret}")).ok(),
        }
    }

    pub(super) fn of_probe(&self) -> HeaderMap {
        let (scheme, host) = self.origin.split_once("://").unwrap_or_default();
        let lines = [
            ("host", host),
            ("x-forwarded-host", host),
            ("x-forwarded-proto", scheme),
            ("user-agent", "spillway-probe"),
        ];
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.extend(value.parse().map(|value| (HeaderName::from_static(name), value)));
        }
        self.adapt_request(&mut headers);
        headers
    }

    pub(super) fn adapt_request(&self, headers: &mut HeaderMap) {
        if !self.has_own_login {
            for name in CREDENTIAL_HEADERS {
                headers.remove(name);
            }
            headers.extend(self.authorization.clone().map(|value| (header::AUTHORIZATION, value)));
        }
        if !self.wants_local_host {
            return;
        }
        // Such a server compares these with `Host`. A foreign origin stays, so that it is refused.
        headers.insert(header::HOST, HeaderValue::from_static("localhost"));
        headers.insert("x-forwarded-proto", HeaderValue::from_static("http"));
        headers.remove("x-forwarded-host");
        for name in [header::ORIGIN, header::REFERER] {
            replace_origin(headers, name, &self.origin, LOCAL_ORIGIN);
        }
    }

    pub(super) fn adapt_response(&self, headers: &mut HeaderMap) {
        if self.wants_local_host {
            replace_origin(headers, header::LOCATION, LOCAL_ORIGIN, &self.origin);
        }
    }

    /// The usual cause if a server refuses the probe.
    pub(super) fn refusal_advice(&self) -> &'static str {
        if self.wants_local_host {
            return "";
        }
        "; a server that accepts only `Host: localhost` needs --expose-local-host"
    }
}

fn replace_origin(headers: &mut HeaderMap, name: HeaderName, old: &str, new: &str) {
    let path = headers.get(&name).and_then(|url| url.to_str().ok()?.strip_prefix(old));
    let path = path.filter(|path| path.is_empty() || path.starts_with('/'));
    if let Some(url) = path.and_then(|path| format!("{new}{path}").parse().ok()) {
        headers.insert(name, url);
    }
}
