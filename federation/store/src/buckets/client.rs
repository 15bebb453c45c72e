//! The S3 client of one order, and its errors. An error never has the text of a response, in which
//! servers repeat access keys and tokens.

use std::error::Error;
use std::iter::successors;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential, Checksum};
use object_store::path::Path;
use object_store::{BackoffConfig, RetryConfig, RetryError, StaticCredentialProvider};
use reqwest::StatusCode;
use specs::fault::{Fault, FaultCode};
use specs::job::buckets::{BucketUrl, check_key};
use specs::wire::bucket::{BucketKeys, BucketOrder};
use specs::wire::secret::AttemptSecret;

use super::http::{BucketHttp, elements};

/// How long the server may be silent during an import.
const READ_PATIENCE: Duration = Duration::from_secs(60);
/// How long one request of an export may take.
const WRITE_PATIENCE: Duration = Duration::from_secs(600);
/// A request is repeated for a few seconds. The leader reports a longer outage, and orders the next try.
const RETRY: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(200),
        max_backoff: Duration::from_secs(2),
        base: 3.0,
    },
    max_retries: 5,
    retry_timeout: Duration::from_secs(30),
};
/// Servers send these codes with a status that otherwise means a permanent failure.
const TRANSIENT_CODES: [&str; 5] =
    ["RequestTimeout", "RequestTimeTooSkewed", "IncompleteBody", "NoSuchUpload", "InvalidPart"];
const KEYS_HINT: &str = " (check the secrets that `federation store s3 ls` names)";
/// Most characters of a key in a message, so that the reason fits too.
const SHOWN_CHARS_MAX: usize = 100;

pub(super) struct BucketClient {
    pub(super) s3: AmazonS3,
    pub(super) url: BucketUrl,
    builder: AmazonS3Builder,
}

impl BucketClient {
    /// Blocks on the disk.
    pub(super) fn new(order: &BucketOrder) -> Result<Self, Fault> {
        let url = BucketUrl { bucket: order.bucket.clone(), key: order.key.clone() };
        url.check().map_err(refusal)?;
        let server = &order.server;
        let patience = if order.export.is_some() { WRITE_PATIENCE } else { READ_PATIENCE };
        let http = BucketHttp::new(server, patience).map_err(|error| unusable(&*error))?;
        // A host name cannot have the colon after a tenant of Ceph.
        let is_virtual_hosted = server.is_virtual_hosted && !url.bucket.contains(':');
        let endpoint = if is_virtual_hosted {
            server.url.trim_end_matches('/').replacen("://", &format!("://{}.", url.bucket), 1)
        } else {
            server.url.clone()
        };
        // Unsigned requests get a provider too, because the default one asks the machine's metadata service.
        let provider = StaticCredentialProvider::new(credential(order.keys.as_ref())?);
        let builder = AmazonS3Builder::new()
            .with_credentials(Arc::new(provider))
            .with_skip_signature(order.keys.is_none())
            .with_endpoint(endpoint)
            .with_virtual_hosted_style_request(is_virtual_hosted)
            .with_region(&server.region)
            // The signature covers the path as it is sent, and servers verify its encoded form.
            .with_bucket_name(url.bucket.replace(':', "%3A"))
            .with_disable_bulk_delete(true)
            .with_retry(RETRY)
            .with_http_connector(http);
        Self::build(builder, url)
    }

    /// A bucket with a default retention takes only writes with a checksum. Older servers refuse one.
    pub(super) fn with_checksums(&self) -> Result<Self, Fault> {
        Self::build(
            self.builder.clone().with_checksum_algorithm(Checksum::SHA256),
            self.url.clone(),
        )
    }

    fn build(builder: AmazonS3Builder, url: BucketUrl) -> Result<Self, Fault> {
        let s3 = builder.clone().build().map_err(|error| unusable(&error))?;
        Ok(Self { s3, url, builder })
    }
}

/// The location of exactly this key. `Path::from` would percent-encode some of its characters.
pub(super) fn location(key: &str) -> Result<Path, Fault> {
    check_key(key).map_err(|problem| refused_key(key, &problem))?;
    Path::parse(key).map_err(|_| refused_key(key, "is not a path"))
}

/// A failure that another try would have too.
pub(super) fn refusal(message: String) -> Fault {
    Fault::new(FaultCode::InvalidArgument, message)
}

pub(super) fn refused_key(key: &str, problem: &str) -> Fault {
    refusal(format!("the key `{}` {problem}", shown_key(key)))
}

pub(super) fn shown_key(key: &str) -> String {
    let start: String = key.chars().take(SHOWN_CHARS_MAX).collect();
    let ellipsis = if start.len() < key.len() { "…" } else { "" };
    format!("{}{ellipsis}", start.escape_debug())
}

/// True if the server has answered with one of these statuses.
pub(super) fn has_status(error: &object_store::Error, statuses: &[StatusCode]) -> bool {
    response_of(error).and_then(RetryError::status).is_some_and(|it| statuses.contains(&it))
}

pub(super) fn request_fault(action: &str, key: &str, error: &object_store::Error) -> Fault {
    let attempt =
        format!("cannot {action} `{}`", shown_key(if key.is_empty() { "/" } else { key }));
    let response = response_of(error);
    let Some(status) = response.and_then(RetryError::status) else {
        return Fault::new(FaultCode::Unreachable, format!("{attempt}: {}", root_cause(error)));
    };
    if status == StatusCode::MISDIRECTED_REQUEST {
        return refusal(format!(
            "{attempt}: the server redirects the request; check the endpoint's URL and region"
        ));
    }
    let codes = elements(response.and_then(RetryError::body).unwrap_or_default(), "Code");
    let code = codes.first().filter(|it| it.bytes().all(|byte| byte.is_ascii_alphanumeric()));
    let reason = code.map(String::as_str).or(status.canonical_reason()).unwrap_or_default();
    let message = format!("{attempt}: the server answers {} {reason}", status.as_u16());
    let busy = [StatusCode::REQUEST_TIMEOUT, StatusCode::CONFLICT, StatusCode::TOO_MANY_REQUESTS];
    if status.is_client_error() && !busy.contains(&status) && !TRANSIENT_CODES.contains(&reason) {
        let hint = if status == StatusCode::FORBIDDEN { KEYS_HINT } else { "" };
        return refusal(message + hint);
    }
    Fault::new(FaultCode::Unreachable, message)
}

/// Each server has its own code for a missing checksum, but all have this status.
pub(super) fn may_lack_checksum(fault: &Fault) -> bool {
    fault.code == FaultCode::InvalidArgument && fault.message.contains("the server answers 400")
}

fn credential(keys: Option<&BucketKeys>) -> Result<AwsCredential, Fault> {
    let Some(keys) = keys else {
        return Ok(AwsCredential { key_id: String::new(), secret_key: String::new(), token: None });
    };
    Ok(AwsCredential {
        key_id: text_of(&keys.access_key_id)?,
        secret_key: text_of(&keys.secret_access_key)?,
        token: keys.session_token.as_ref().map(text_of).transpose()?,
    })
}

/// The value becomes part of a header.
fn text_of(secret: &AttemptSecret) -> Result<String, Fault> {
    let value = secret.value.as_variable().trim_ascii();
    if value.is_empty() || !value.iter().all(|byte| matches!(byte, b' '..=b'~')) {
        return Err(refusal(format!("the secret {} is not one line of ASCII text", secret.name)));
    }
    Ok(String::from_utf8_lossy(value).into_owned())
}

fn unusable(error: &(dyn Error + 'static)) -> Fault {
    let message = format!("the store cannot use the endpoint: {}", root_cause(error));
    Fault::new(FaultCode::Internal, message)
}

fn response_of<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a RetryError> {
    successors(Some(error), |&it| it.source()).find_map(|it| it.downcast_ref())
}

fn root_cause(error: &(dyn Error + 'static)) -> String {
    successors(Some(error), |&it| it.source()).last().unwrap_or(error).to_string()
}
