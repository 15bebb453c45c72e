//! The headers that a proxy removes and adds.

use axum::http::header::{self, HeaderName};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, Uri};

/// These headers describe one connection. Trailers are not passed on.
const HOP_BY_HOP: [&str; 10] = [
    "connection",
    "expect",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// Other upgrades are ignored: with `h2c`, further requests would pass unchecked.
pub(super) fn asks_for_web_socket(parts: &Parts) -> bool {
    let protocol = parts.headers.get(header::UPGRADE);
    parts.method == Method::GET
        && protocol.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// The job sees the visitor's `Host`, so that its redirects and its checks of `Origin` work.
pub(super) fn prepare_request(parts: &mut Parts, visitor_address: &str, is_https: bool) {
    let is_web_socket = asks_for_web_socket(parts);
    parts.uri = parts.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    let headers = &mut parts.headers;
    let host = headers.get(header::HOST).cloned();
    remove_hop_by_hop(headers, is_web_socket);
    // WSGI servers read `_` as `-`.
    remove_where(headers, |name| {
        let name = name.replace('_', "-");
        name.starts_with("x-forwarded-")
            || matches!(name.as_str(), "forwarded" | "x-real-ip" | "x-scheme")
    });
    if let Some(host) = host {
        headers.insert("x-forwarded-host", host.clone());
        headers.insert(header::HOST, host);
    }
    if let Ok(address) = HeaderValue::from_str(visitor_address) {
        headers.insert("x-forwarded-for", address);
    }
    let scheme = if is_https { "https" } else { "http" };
    headers.insert("x-forwarded-proto", HeaderValue::from_static(scheme));
}

pub(super) fn prepare_response(headers: &mut HeaderMap, is_web_socket: bool) {
    remove_hop_by_hop(headers, is_web_socket);
    // A proxy in front obeys these headers, and would serve its own files for a job.
    remove_where(headers, |name| name.starts_with("x-accel-") || name == "x-sendfile");
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
}

fn remove_hop_by_hop(headers: &mut HeaderMap, is_web_socket: bool) {
    if headers.contains_key(header::TRANSFER_ENCODING) {
        headers.remove(header::CONTENT_LENGTH);
    }
    let lines = headers.get_all(header::CONNECTION).iter().filter_map(|line| line.to_str().ok());
    let named: Vec<String> = lines
        .flat_map(|line| line.split(','))
        .map(|name| name.trim().to_ascii_lowercase())
        .collect();
    remove_where(headers, |name| HOP_BY_HOP.contains(&name) || named.iter().any(|it| it == name));
    if is_web_socket {
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    }
}

fn remove_where(headers: &mut HeaderMap, is_removed: impl Fn(&str) -> bool) {
    let names: Vec<HeaderName> =
        headers.keys().filter(|name| is_removed(name.as_str())).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    fn parts(lines: &[&str]) -> Parts {
        let mut request = Request::get("http://other.example/a?b");
        for (name, value) in lines.iter().filter_map(|line| line.split_once(": ")) {
            request = request.header(name, value);
        }
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn a_visitor_cannot_set_the_headers_of_the_gateway() {
        let mut sent = parts(&[
            "host: a.localhost",
            "connection: Host, X-Private, upgrade",
            "upgrade: h2c",
            "x-private: 1",
            "x_forwarded_for: 192.0.2.9",
            "x-forwarded-user: root",
            "accept: */*",
        ]);
        prepare_request(&mut sent, "192.0.2.1", true);
        let expected = parts(&[
            "host: a.localhost",
            "accept: */*",
            "x-forwarded-host: a.localhost",
            "x-forwarded-for: 192.0.2.1",
            "x-forwarded-proto: https",
        ]);
        assert_eq!(sent.headers, expected.headers);
        assert_eq!(sent.uri.to_string(), "/a?b");
    }

    #[test]
    fn a_job_cannot_direct_a_proxy_in_front() {
        let lines = ["x-accel-redirect: /a", "transfer-encoding: chunked", "content-length: 1"];
        let mut headers = parts(&lines).headers;
        prepare_response(&mut headers, false);
        assert_eq!(headers, parts(&["x-accel-buffering: no"]).headers);
    }
}
