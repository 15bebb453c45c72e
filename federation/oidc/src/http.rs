//! Small HTTP requests with JSON answers. They use the system's certificate authorities, and the
//! proxy that `HTTPS_PROXY` names.

use std::time::Duration;

pub use fabric_daemon::http_client::is_loopback;
use fabric_daemon::{beside, http_client};
use serde::de::DeserializeOwned;
use specs::fault::{Fault, FaultCode};
use ureq::http::{HeaderValue, Request, Uri, header};

const REQUEST_SPAN: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: u64 = 1 << 20;

pub struct HttpAnswer {
    url: String,
    pub status: u16,
    pub body: Vec<u8>,
}

impl HttpAnswer {
    /// # Errors
    /// The body is not the expected JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Fault> {
        serde_json::from_slice(&self.body).map_err(|error| {
            if self.status != 200 {
                return self.status_fault();
            }
            let message = format!("the answer of {} is not the expected JSON: {error}", self.url);
            Fault::new(FaultCode::Conflict, message)
        })
    }

    pub(crate) fn status_fault(&self) -> Fault {
        let Self { url, status, .. } = self;
        let is_transient = matches!(*status, 408 | 429 | 500..);
        let code = if is_transient { FaultCode::Unreachable } else { FaultCode::Conflict };
        Fault::new(code, format!("{url} answers with the status {status}"))
    }
}

/// Parses a URL that secrets may be sent to.
///
/// # Errors
/// It is invalid, or has neither HTTPS nor an address of this machine.
pub fn parse_url(url: &str) -> Result<Uri, Fault> {
    let uri = url.parse::<Uri>().ok().filter(|uri| uri.host().is_some_and(|it| !it.is_empty()));
    let is_usable = uri.as_ref().is_some_and(|uri| match uri.scheme_str() {
        Some("https") => true,
        Some("http") => uri.host().is_some_and(is_loopback),
        Some(_) | None => false,
    });
    uri.filter(|_| is_usable && !url.contains('#')).ok_or_else(|| {
        Fault::new(FaultCode::InvalidArgument, format!("`{url}` is not an HTTPS URL"))
            .with_hint("write it as https://HOST; http:// is accepted only for localhost")
    })
}

/// # Errors
/// The URL is refused, or the server does not answer.
pub async fn get(url: &str) -> Result<HttpAnswer, Fault> {
    send(url, Request::get(parse_url(url)?), String::new()).await
}

/// Reads a resource with an access token: RFC 6750, section 2.1.
pub(crate) async fn get_with_token(url: &str, token: &str) -> Result<HttpAnswer, Fault> {
    let request = Request::get(parse_url(url)?)
        .header(header::AUTHORIZATION, format!("Bearer {token}"))
        .header(header::ACCEPT, "application/json, application/jwt");
    send(url, request, String::new()).await
}

/// Sends a form, with the value of `Authorization` if there is one.
///
/// # Errors
/// The URL is refused, or the server does not answer.
pub async fn post(
    url: &str,
    fields: &[(&str, &str)],
    authorization: Option<String>,
) -> Result<HttpAnswer, Fault> {
    let mut request = Request::post(parse_url(url)?)
        .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
    if let Some(value) = authorization {
        request = request.header(header::AUTHORIZATION, value);
    }
    send(url, request, encode_form(fields)).await
}

/// The fields as a form, or as the query of a URL.
#[must_use]
pub fn encode_form(fields: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish()
}

async fn send(
    url: &str,
    request: ureq::http::request::Builder,
    body: String,
) -> Result<HttpAnswer, Fault> {
    let owned_url = url.to_owned();
    let sending = beside::run("http", move || {
        let mut request = request.body(body)?;
        let json = HeaderValue::from_static("application/json");
        request.headers_mut().entry(header::ACCEPT).or_insert(json);
        let agent = http_client::agent(request.uri(), REQUEST_SPAN);
        let mut response = if request.body().is_empty() {
            agent.run(request.map(drop))?
        } else {
            agent.run(request)?
        };
        let body = response.body_mut().with_config().limit(ANSWER_BYTES_MAX).read_to_vec()?;
        Ok(HttpAnswer { url: owned_url, status: response.status().as_u16(), body })
    });
    let outcome = sending.await.unwrap_or_else(|error| Err(ureq::Error::Io(error)));
    outcome.map_err(|error| {
        Fault::new(FaultCode::Unreachable, format!("cannot reach {url}: {error}")).with_hint(
            "check the address; SSL_CERT_FILE names a private certificate authority, and HTTPS_PROXY a proxy",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_accepted_only_for_this_machine() {
        for url in ["https://id.example/realms/a", "http://localhost:9", "http://[::1]:9/a"] {
            assert!(parse_url(url).is_ok(), "{url}");
        }
        let refused = [
            "http://id.example",
            "http://localhost.example",
            "http://localhost@id.example",
            "id.example",
            "file:///etc/passwd",
            "https://id.example/#a",
            "",
        ];
        for url in refused {
            assert!(parse_url(url).is_err(), "{url}");
        }
    }
}
