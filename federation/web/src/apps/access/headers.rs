//! Removes Spillway's credentials from requests, and effects on other hosts from responses.

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use fabric_quic::token::{ENDPOINT_KEY_PREFIX, hide_tokens};

use crate::access::bearer_token;
use crate::browser::cookies;
use crate::replicas::CREDENTIAL_HEADERS;

/// The clients of Anthropic and Azure send their key in these.
const KEY_HEADERS: [&str; 2] = ["x-api-key", "api-key"];
/// These act on other hosts, or on later sign-ins at this address.
const REMOVED_FROM_RESPONSES: [&str; 7] = [
    "access-control-allow-credentials",
    "access-control-allow-origin",
    "alt-svc",
    "clear-site-data",
    "nel",
    "service-worker-allowed",
    "strict-transport-security",
];

#[derive(Clone, Copy)]
pub(super) enum CredentialKind {
    Key,
    Pass,
}

/// Any other value of these headers is ignored: a job's own page may send one along with the pass.
pub(super) fn endpoint_key(request: &HeaderMap) -> Option<&str> {
    let others = KEY_HEADERS.into_iter().filter_map(|name| request.get(name)?.to_str().ok());
    bearer_token(request).into_iter().chain(others).find(|it| it.starts_with(ENDPOINT_KEY_PREFIX))
}

pub(super) fn clean_request(request: &mut HeaderMap, origin: &str) {
    for name in CREDENTIAL_HEADERS {
        if request.get_all(name).iter().any(has_own_credential) {
            request.remove(name);
        }
    }
    let kept: Vec<&[u8]> = cookies(request).filter(|pair| !is_reserved(pair)).collect();
    let line = HeaderValue::from_bytes(&kept.join(b"; ".as_slice()));
    request.remove(header::COOKIE);
    if let Ok(line) = line
        && !line.is_empty()
    {
        request.insert(header::COOKIE, line);
    }
    let referrer = request.get(header::REFERER).and_then(|url| url.to_str().ok());
    if !referrer.and_then(|url| url.strip_prefix(origin)).is_some_and(|it| it.starts_with('/')) {
        request.remove(header::REFERER);
    }
}

pub(super) fn clean_response(response: &mut HeaderMap, kind: CredentialKind) {
    for name in REMOVED_FROM_RESPONSES {
        response.remove(name);
    }
    let lines: Vec<_> = response.get_all(header::SET_COOKIE).iter().filter_map(host_only).collect();
    response.remove(header::SET_COOKIE);
    for line in lines {
        response.append(header::SET_COOKIE, line);
    }
    // A shared cache would answer strangers.
    response.append(header::CACHE_CONTROL, HeaderValue::from_static("private"));
    // A browser's cache serves all endpoints, so the checks of requests are not enough.
    response.append(
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static("frame-ancestors 'self'"),
    );
    response.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
    response.insert("origin-agent-cluster", HeaderValue::from_static("?1"));
    if matches!(kind, CredentialKind::Key) {
        response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
        response
            .append(header::VARY, HeaderValue::from_static("authorization, x-api-key, api-key"));
    }
}

/// Lets any page send a key. The wildcards do not apply to a request with cookies.
pub(super) fn preflight_response() -> Response {
    let headers = [
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
        (header::ACCESS_CONTROL_ALLOW_METHODS, "*"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "authorization, *"),
        (header::ACCESS_CONTROL_MAX_AGE, "7200"),
    ];
    (StatusCode::NO_CONTENT, headers).into_response()
}

/// True if the value has a key or a token of Spillway, also as the password of `Basic`.
fn has_own_credential(value: &HeaderValue) -> bool {
    let text = String::from_utf8_lossy(value.as_bytes());
    let decoded = STANDARD.decode(text.rsplit(' ').next().unwrap_or_default()).unwrap_or_default();
    let texts = [text, String::from_utf8_lossy(&decoded)];
    texts.iter().any(|text| text.contains(ENDPOINT_KEY_PREFIX) || hide_tokens(text) != *text)
}

/// True for a cookie of any Spillway server. A browser sends `=NAME=VALUE` back as `NAME=VALUE`.
fn is_reserved(cookie: &[u8]) -> bool {
    let name = cookie.strip_prefix(b"=").unwrap_or(cookie).trim_ascii_start();
    name.strip_prefix(b"__Host-").unwrap_or(name).starts_with(b"spillway-")
}

/// A `Set-Cookie` line without its `Domain`; none for a reserved name.
fn host_only(line: &HeaderValue) -> Option<HeaderValue> {
    let mut fields = line.as_bytes().split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
    let mut kept = vec![fields.next().filter(|cookie| !is_reserved(cookie))?];
    kept.extend(fields.filter(|field| !field.to_ascii_lowercase().starts_with(b"domain")));
    HeaderValue::from_bytes(&kept.join(b"; ".as_slice())).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(lines: &[&str]) -> HeaderMap {
        let pairs = lines.iter().filter_map(|line| line.split_once(": "));
        pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn a_job_receives_only_its_own_cookies() {
        let mut request = parse(&[
            "authorization: token own",
            "x-api-key: spk1.secret",
            "cookie: a=1; __Host-spillway-pass-443=secret",
            "cookie: spillway-session-7170=secret;b=2",
            "referer: https://a.example.org/login",
        ]);
        assert_eq!(endpoint_key(&request), Some("spk1.secret"));
        clean_request(&mut request, "https://a.example");
        assert_eq!(request, parse(&["authorization: token own", "cookie: a=1; b=2"]));
    }

    #[test]
    fn no_scheme_hides_a_key() {
        let basic = format!("Basic {}", STANDARD.encode("user:spk1.secret"));
        for value in ["Bearer spk1.secret", "token  spk1.secret", &basic] {
            assert!(has_own_credential(&value.parse().unwrap()), "{value}");
        }
    }

    #[test]
    fn a_job_sets_only_its_own_cookies_on_its_own_host() {
        let mut response = parse(&[
            "set-cookie: domain=1;  DOMAIN = example; Path=/",
            "set-cookie: __Host-spillway-pass-443=planted; Secure",
            "set-cookie: = spillway-pass-7170=planted",
            "access-control-allow-origin: *",
        ]);
        clean_response(&mut response, CredentialKind::Pass);
        assert_eq!(Vec::from_iter(response.get_all(header::SET_COOKIE)), ["domain=1; Path=/"]);
        assert!(!response.contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN));
    }
}
