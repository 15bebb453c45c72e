//! The HTTP client below `object_store`. It follows no redirect, and bounds every response.

use std::error::Error;
use std::io;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::BoxFuture;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientOptions, HeaderMap};
use reqwest::StatusCode;
use reqwest::redirect::Policy;
use specs::wire::bucket::BucketServer;

use super::tls;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A page of 1,000 long keys fits, even if all their characters are escaped.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

#[derive(Debug, Clone)]
pub(super) struct BucketHttp(reqwest::Client);

/// The parts of a listing's page that `object_store` does not report.
#[derive(Clone, Default)]
pub(super) struct RawPage {
    /// The keys, still escaped for XML. `object_store` drops the slashes at both ends of a key, which
    /// would turn a folder marker into a file, and `/a` into `a`.
    pub(super) keys: Vec<String>,
    pub(super) is_truncated: bool,
}

impl BucketHttp {
    /// Blocks on the disk, to read the machine's certificates.
    pub(super) fn new(server: &BucketServer, patience: Duration) -> Result<Self, Box<dyn Error>> {
        let builder = reqwest::Client::builder()
            .user_agent("spillway")
            .redirect(Policy::none())
            .http1_only()
            .no_gzip()
            .no_brotli()
            .no_zstd()
            .no_deflate()
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(patience);
        // Plain HTTP has to work on a machine without certificates.
        if server.url.starts_with("http://") {
            return Ok(Self(builder.tls_certs_only([]).build()?));
        }
        Ok(Self(builder.tls_backend_preconfigured(tls::client_config(&server.ca)?).build()?))
    }

    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing = request.uri().query().is_some_and(|it| it.contains("list-type=2"));
        let (mut head, body) = HttpService::call(&self.0, request).await?.into_parts();
        remove_non_ascii(&mut head.headers);
        // The error about a redirect has a status only if the response has a location.
        if head.status.is_redirection() {
            head.status = StatusCode::MISDIRECTED_REQUEST;
        }
        let mut content = Vec::new();
        let mut chunks = body.bytes_stream();
        while let Some(chunk) = chunks.try_next().await.map_err(interrupted)? {
            if content.len() + chunk.len() > RESPONSE_BYTES_MAX {
                let error = io::Error::other("the response is too large");
                return Err(HttpError::new(HttpErrorKind::Decode, error));
            }
            content.extend_from_slice(&chunk);
        }
        if is_listing {
            let xml = String::from_utf8_lossy(&content);
            let is_truncated = xml.contains("<IsTruncated>true<");
            head.extensions.insert(RawPage { keys: elements(&xml, "Key"), is_truncated });
        }
        Ok(HttpResponse::from_parts(head, content.into()))
    }
}

impl HttpConnector for BucketHttp {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for BucketHttp {
    fn call<'a, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(self.exchange(request))
    }
}

/// The text of each element with this name.
pub(super) fn elements(xml: &str, name: &str) -> Vec<String> {
    let tag = format!("<{name}>");
    xml.split(&tag).skip(1).filter_map(|rest| Some(rest.split_once('<')?.0.to_owned())).collect()
}

/// `object_store` refuses an object whose `Content-Disposition` or metadata has an umlaut.
fn remove_non_ascii(headers: &mut HeaderMap) {
    let unreadable = headers.iter().filter(|(_, value)| value.to_str().is_err());
    for name in Vec::from_iter(unreadable.map(|(name, _)| name.clone())) {
        headers.remove(name);
    }
}

/// `object_store` repeats a request after an error of this kind.
fn interrupted(error: HttpError) -> HttpError {
    HttpError::new(HttpErrorKind::Interrupted, error)
}
