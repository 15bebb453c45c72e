//! Cookies, and the checks of a browser's origin.

pub(crate) mod apps_domain;
pub(crate) mod pass;

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, Uri, header};
use federation_oidc::http::is_loopback;
use specs::fault::FaultCode;
use specs::unit::Millis;

use crate::error::{ApiError, ApiResult};

#[derive(Clone, Copy)]
pub(crate) enum Cookie {
    /// Holds the user's token, so that a restart of the server signs nobody out.
    Session,
    /// Holds a sign-in while the browser is at the provider.
    SignIn,
    /// Enters one endpoint, and exists only on that endpoint's host, like the next one.
    Pass,
    /// Holds the first half of a pass while the browser is at the page.
    Nonce,
    /// Names the job that has answered the browser at that host.
    Replica,
}

/// How browsers reach this server.
pub(crate) struct BrowserPolicy {
    /// The scheme and the authority of `--public-url`.
    pub(crate) public_origin: Option<String>,
    pub(crate) is_https: bool,
    /// A cookie reaches every port of its host, so the port is part of its name.
    pub(crate) port: u16,
    pub(crate) is_personal: bool,
}

impl BrowserPolicy {
    fn name(&self, cookie: Cookie) -> String {
        // With the prefix, no other host of the domain can set the cookie.
        let prefix = if self.is_https { "__Host-" } else { "" };
        let purpose = match cookie {
            Cookie::Session => "session",
            Cookie::SignIn => "sign-in",
            Cookie::Pass => "pass",
            Cookie::Nonce => "nonce",
            Cookie::Replica => "replica",
        };
        format!("{prefix}spillway-{purpose}-{}", self.port)
    }

    pub(crate) fn read<'a>(&self, headers: &'a HeaderMap, cookie: Cookie) -> Option<&'a str> {
        let name = self.name(cookie);
        // Another program of this host may have set a cookie that is not UTF-8.
        let pairs = cookies(headers).filter_map(|pair| str::from_utf8(pair).ok()?.split_once('='));
        let mut values = pairs.filter(|(found, _)| *found == name).map(|(_, value)| value);
        // Without HTTPS, a sibling host can plant a second cookie of the name.
        values.next().filter(|_| values.next().is_none())
    }

    /// A lifetime of zero deletes the cookie.
    pub(crate) fn write(&self, headers: &mut HeaderMap, cookie: Cookie, value: &str, span: Millis) {
        let secure = if self.is_https { "; Secure" } else { "" };
        let name = self.name(cookie);
        let seconds = span.0 / 1_000;
        let line =
            format!("{name}={value}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}");
        if let Ok(line) = HeaderValue::try_from(line) {
            headers.append(header::SET_COOKIE, line);
        }
    }

    /// Refuses a change that a page of another origin has requested. A program that is no browser
    /// sends neither of the headers.
    pub(crate) fn check_origin(&self, headers: &HeaderMap) -> ApiResult<()> {
        if is_same_origin(headers, |origin| self.is_own_origin(origin, headers)) {
            return Ok(());
        }
        Err(ApiError::new(FaultCode::Forbidden, "the request comes from a page of another origin")
            .with_hint("use this server's own page; behind a proxy, the server needs --public-url"))
    }

    fn is_own_origin(&self, origin: &str, headers: &HeaderMap) -> bool {
        let scheme = if self.is_https { "https://" } else { "http://" };
        self.public_origin.as_deref() == Some(origin)
            || origin.strip_prefix(scheme).is_some_and(|authority| Some(authority) == host(headers))
    }

    /// Refuses a name that somebody else has pointed at this machine.
    pub(crate) fn check_host(&self, headers: &HeaderMap) -> ApiResult<()> {
        let uri = host(headers).and_then(|authority| authority.parse::<Uri>().ok());
        if !self.is_personal
            || self.is_https
            || uri.is_some_and(|it| it.host().is_some_and(is_loopback))
        {
            return Ok(());
        }
        Err(ApiError::new(FaultCode::Forbidden, "a personal server answers only as localhost")
            .with_hint("open the link that `federation web` printed"))
    }
}

/// Each `NAME=VALUE` of a request. Only ASCII spaces are trimmed: a sibling host may set a cookie
/// whose name has a Unicode space before `__Host-`.
pub(crate) fn cookies(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(header::COOKIE).iter();
    lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';')).map(<[u8]>::trim_ascii)
}

/// False if a page of another origin has caused the request. A WebSocket may have only `Origin`.
pub(crate) fn is_same_origin(headers: &HeaderMap, is_own: impl FnOnce(&str) -> bool) -> bool {
    match (headers.get("sec-fetch-site"), headers.get(header::ORIGIN)) {
        (Some(site), _) => site == "same-origin" || site == "none",
        (None, Some(origin)) => origin.to_str().is_ok_and(is_own),
        (None, None) => true,
    }
}

pub(crate) fn accepts_html(headers: &HeaderMap) -> bool {
    let accepted = headers.get(header::ACCEPT).and_then(|types| types.to_str().ok());
    accepted.is_some_and(|types| types.contains("text/html"))
}

/// True if a tab follows a link, as opposed to a frame, a script or a form that changes something.
pub(crate) fn is_navigation(Parts { method, headers, .. }: &Parts) -> bool {
    let is_document = match headers.get("sec-fetch-dest") {
        Some(destination) => destination == "document",
        None => accepts_html(headers) && !headers.contains_key(header::ORIGIN),
    };
    method == Method::GET && is_document
}

/// The text if it is a path on the same host, and otherwise `/`.
pub(crate) fn local_path(text: &str) -> &str {
    let is_local = text.starts_with('/')
        && !text.starts_with("//")
        && text.len() <= 1_024
        && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_local { text } else { "/" }
}

fn host(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::HOST)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy() -> BrowserPolicy {
        let public_origin = Some("https://gpu.example".to_owned());
        BrowserPolicy { public_origin, is_https: true, port: 443, is_personal: false }
    }

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let lines = pairs.iter().map(|(name, value)| {
            (name.parse().unwrap(), HeaderValue::from_bytes(value.as_bytes()).unwrap())
        });
        lines.collect()
    }

    #[test]
    fn only_the_own_origin_changes_something() {
        let cases: [(&[(&str, &str)], bool); 8] = [
            (&[], true),
            (&[("sec-fetch-site", "same-origin"), ("origin", "https://alias.example")], true),
            (&[("sec-fetch-site", "same-site"), ("origin", "https://a.gpu.example")], false),
            (&[("origin", "https://gpu.example"), ("host", "127.0.0.1:7170")], true),
            (&[("origin", "https://alias.example"), ("host", "alias.example")], true),
            (&[("origin", "http://gpu.example"), ("host", "gpu.example")], false),
            (&[("origin", "https://gpu.example:8443"), ("host", "gpu.example")], false),
            (&[("origin", "null")], false),
        ];
        for (pairs, is_accepted) in cases {
            let checked = policy().check_origin(&headers(pairs));
            assert_eq!(checked.is_ok(), is_accepted, "{pairs:?}");
        }
    }

    #[test]
    fn a_cookie_that_a_sibling_host_has_planted_is_not_read() {
        let padded = headers(&[("cookie", "a=b; \u{2000}__Host-spillway-session-443=planted")]);
        assert_eq!(policy().read(&padded, Cookie::Session), None);
        let both = headers(&[("cookie", "spillway-session-443=planted; spillway-session-443=own")]);
        assert_eq!(
            BrowserPolicy { is_https: false, ..policy() }.read(&both, Cookie::Session),
            None
        );
    }

    #[test]
    fn a_cookie_without_the_prefix_is_not_read_over_https() {
        let line = "a=b; spillway-session-443=planted; __Host-spillway-session-443=own";
        assert_eq!(policy().read(&headers(&[("cookie", line)]), Cookie::Session), Some("own"));
    }
}
