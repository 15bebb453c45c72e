//! Requests and views for S3 endpoints, imports and exports.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::net::Ipv4Addr;

use crate::address;
use crate::id::{AccountId, Country, DataName, EndpointName, Revision, SecretName};
use crate::job::buckets::{BucketUrl, check_bucket_name};
use crate::job::files::{Folder, shown, size_text};
use crate::unit::Timestamp;
use crate::wire::bucket::{BucketProgress, BucketServer, BucketTaskId};

/// Most bytes of the certificates of an endpoint's authorities.
pub const ENDPOINT_CA_BYTES_MAX: usize = 16 << 10;
/// Most entries of [`BucketEndpoint::buckets`].
const PATTERNS_MAX: usize = 256;

crate::enumeration! {
    pub enum BucketTaskState {
        /// It has not begun, or it waits for its next try.
        1 => Waiting = "waiting",
        2 => Running = "running",
        3 => Done = "done",
        /// The site has stopped trying, or a user has cancelled it.
        4 => Failed = "failed",
        /// An export's job has not succeeded, or nothing waits for an import.
        5 => Skipped = "skipped",
    }
}

crate::message! {
    /// An S3 server that an admin has registered.
    pub struct BucketEndpoint {
        1 => name: EndpointName,
        2 => server: BucketServer,
        3 => country: Country,
        /// Names of buckets. A final `*` matches any rest.
        4 => buckets: Vec<String>,
        /// None for unsigned requests.
        5 => keys: Option<BucketKeyNames>,
    }

    /// The secrets in which each account has its keys for an endpoint.
    pub struct BucketKeyNames {
        1 => access_key_id: SecretName,
        2 => secret_access_key: SecretName,
        /// An account need not have this secret.
        3 => session_token: Option<SecretName>,
    }

    pub struct EndpointAdd {
        1 => endpoint: BucketEndpoint,
        /// A different endpoint of that name is replaced. Otherwise the request is refused.
        2 => replaces: bool,
    }

    pub struct EndpointRemove {
        1 => name: EndpointName,
    }

    pub struct BucketEndpoints {
        1 => revision: Revision,
        2 => endpoints: Vec<BucketEndpoint>,
    }

    /// Starts an import without a job. The site cancels it if nobody asks for its state.
    pub struct ImportStart {
        1 => url: BucketUrl,
        2 => account: AccountId,
        /// The account's data set, whose current version the files replace in the quota.
        3 => data_set: DataName,
    }

    /// Exports the results of ended jobs again, or cancels their exports.
    pub struct ExportRequest {
        /// As [`JobSelector::text`](super::job::JobSelector::text).
        1 => text: String,
        2 => cancels: bool,
        /// Complete exports are repeated too, and jobs that have not succeeded are exported.
        3 => force: bool,
    }

    /// An import, or the export of a job.
    pub struct BucketTaskView {
        1 => id: BucketTaskId,
        2 => url: String,
        /// The path in the work folder.
        3 => path: String,
        4 => state: BucketTaskState,
        5 => progress: BucketProgress,
        /// The number of tries that have failed.
        6 => failures: u32,
        /// What it waits for, or why its last try has failed.
        7 => note: String,
        8 => retry_at: Option<Timestamp>,
        /// The uploads of a complete import.
        9 => folders: Vec<Folder>,
    }
}

impl BucketEndpoint {
    /// Checks the rules that the types do not enforce.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn check(&self) -> Result<(), String> {
        let BucketServer { url, region, ca, is_virtual_hosted } = &self.server;
        check_url(url)?;
        let has_ip =
            url.contains('[') || url.split(['/', ':']).any(|it| it.parse::<Ipv4Addr>().is_ok());
        if *is_virtual_hosted && has_ip {
            return Err("`--virtual-hosted` needs a host name, not an IP address".into());
        }
        let is_plain = region.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it));
        if !is_plain || !(1..=63).contains(&region.len()) {
            return Err("a region has 1 to 63 letters, digits, `.`, `-` or `_`".into());
        }
        if ca.len() > ENDPOINT_CA_BYTES_MAX || ca.contains("PRIVATE KEY") {
            return Err(format!(
                "a CA file has at most {ENDPOINT_CA_BYTES_MAX} bytes, and no private key"
            ));
        }
        if !ca.is_empty() && url.starts_with("http:") {
            return Err("a CA needs an `https://` URL".into());
        }
        if !(1..=PATTERNS_MAX).contains(&self.buckets.len()) {
            return Err(format!(
                "an endpoint has 1 to {PATTERNS_MAX} names or prefixes of buckets"
            ));
        }
        for pattern in &self.buckets {
            let shortest_match = pattern.strip_suffix('*').map(|prefix| {
                let width = prefix.find(':').map_or(0, |colon| colon + 1) + 3;
                format!("{prefix:a<width$}")
            });
            check_bucket_name(shortest_match.as_ref().unwrap_or(pattern))
                .map_err(|rule| format!("{rule}; a final `*` makes it a prefix"))?;
        }
        Ok(())
    }
}

impl BucketKeyNames {
    pub fn all(&self) -> impl Iterator<Item = &SecretName> {
        [&self.access_key_id, &self.secret_access_key].into_iter().chain(&self.session_token)
    }
}

impl BucketTaskState {
    /// True until the task has ended.
    #[must_use]
    pub fn is_open(self) -> bool {
        matches!(self, Self::Waiting | Self::Running)
    }
}

impl BucketTaskView {
    #[must_use]
    pub fn is_export(&self) -> bool {
        self.id.job.is_some()
    }

    /// Its state for people, as in `is running: 1.0 GiB of 2.0 GiB`.
    #[must_use]
    pub fn status(&self) -> String {
        let Self { progress, failures, note, .. } = self;
        let total = size_text(progress.total_bytes);
        match self.state {
            BucketTaskState::Waiting if self.retry_at.is_some() => {
                format!("will be retried; try {failures} failed: {note}")
            }
            BucketTaskState::Waiting => format!("waits for {note}"),
            BucketTaskState::Running if progress.done_bytes == 0 && *failures > 0 => {
                format!("is being retried; try {failures} failed: {note}")
            }
            BucketTaskState::Running if progress.total_bytes == 0 => "is running".into(),
            BucketTaskState::Running => {
                format!("is running: {} of {total}", size_text(progress.done_bytes))
            }
            BucketTaskState::Done if note.is_empty() => format!("is complete: {total}"),
            BucketTaskState::Done => format!("is complete: {total}; but {note}"),
            BucketTaskState::Failed => format!("has failed: {note}"),
            BucketTaskState::Skipped => format!("was skipped: {note}"),
        }
    }
}

impl fmt::Display for BucketTaskView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_export() {
            write!(f, "the export of `{}` to {} {}", shown(&self.path), self.url, self.status())
        } else {
            write!(f, "the import of {} {}", self.url, self.status())
        }
    }
}

/// The error does not repeat a URL that may contain a password.
fn check_url(url: &str) -> Result<(), String> {
    let authority = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    let Some(authority) = authority.filter(|it| !it.contains(['/', '@', '?', '#'])) else {
        return Err("an endpoint's URL is `https://HOST[:PORT]` or `http://HOST[:PORT]`".into());
    };
    let has_port = authority.contains(':') && !authority.ends_with(']');
    let default_port = if has_port { "" } else { ":443" };
    address::check(&format!("{authority}{default_port}")).map_err(|error| format!("{url}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_url_has_only_a_scheme_a_host_and_a_port() {
        for url in ["https://s3.example", "http://10.0.0.5:9000", "https://[fd00::1]"] {
            assert_eq!(check_url(url), Ok(()));
        }
        for url in
            ["s3.example", "s3://a", "https://", "https://a/b", "https://id:pw@a", "http://a:b"]
        {
            assert!(check_url(url).is_err_and(|error| !error.contains("pw")), "{url}");
        }
    }
}
