//! `spec.expose`: the endpoint that a job serves, and the DNS label of its address.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{JobSpec, JobSpecError};
use crate::id::{AccountId, EndpointLabel, ExposedName, UserId};

/// Longest readiness path, in bytes.
pub const READY_BYTES_MAX: usize = 256;
/// The part of a digest that ends a label. Another tenant would have to find a second preimage.
const DIGEST_BYTES: usize = 12;
/// The room for names before that digest.
const READABLE_BYTES_MAX: usize = 38;

crate::message! {
    /// A request to publish the `MASTER_PORT` of task 0.
    pub struct ExposeSpec {
        1 => name: ExposedName,
        /// The path that the gateway probes. If it is empty, a replica is ready once it listens.
        2 => ready: String,
        /// The endpoint belongs to the submitter, so no job of another user has its address.
        3 => is_personal: bool,
        /// The gateway sends `Host: localhost`, which some servers on loopback require.
        2000 => wants_local_host: bool,
        /// The gateway passes the visitor's `Authorization`, in place of the attempt's secret.
        2001 => has_own_login: bool,
    }

    /// The identity of an endpoint. Jobs with the same one are replicas.
    #[derive(PartialOrd, Ord)]
    pub struct EndpointId {
        1 => account: AccountId,
        2 => name: ExposedName,
        /// The owner of a personal endpoint.
        3 => user: Option<UserId>,
    }
}

impl ExposeSpec {
    /// An endpoint of the job's account, without a readiness path.
    #[must_use]
    pub fn named(name: ExposedName) -> Self {
        Self {
            name,
            ready: String::new(),
            is_personal: false,
            wants_local_host: false,
            has_own_login: false,
        }
    }

    /// The endpoint of a job. None if it is personal and the submitter is no user.
    #[must_use]
    pub fn endpoint(&self, account: AccountId, submitter: &str) -> Option<EndpointId> {
        let user = if self.is_personal { Some(submitter.parse().ok()?) } else { None };
        Some(EndpointId { account, name: self.name.clone(), user })
    }

    pub(super) fn check(&self, spec: &JobSpec) -> Result<(), JobSpecError> {
        if self.is_personal && spec.array > 1 {
            let reason = "a personal endpoint has no replicas".into();
            return Err(JobSpecError { path: "spec.array.count", reason });
        }
        if self.is_personal {
            spec.check_notebook()?;
        }
        let path = "spec.expose.ready";
        if self.ready.len() > READY_BYTES_MAX {
            let reason = format!("longer than {READY_BYTES_MAX} bytes");
            return Err(JobSpecError { path, reason });
        }
        let is_path = self.ready.starts_with('/') && self.ready.bytes().all(is_path_byte);
        if !self.ready.is_empty() && !is_path {
            let written = self.ready.escape_debug();
            let reason = format!("`{written}` is not the path of a URL, such as `/health`");
            return Err(JobSpecError { path, reason });
        }
        Ok(())
    }
}

impl JobSpec {
    /// True if the job is useless where no session reaches it.
    #[must_use]
    pub fn needs_sessions(&self) -> bool {
        self.launch.is_interactive || self.expose.is_some()
    }
}

impl EndpointId {
    /// The label under the apps domain: `chat--acme--vision`, or `notebook--acme---ada` for a
    /// personal endpoint. If that is ambiguous or invalid, the label ends with a digest instead.
    /// Such a label has no `--`, so the two forms never collide.
    #[must_use]
    pub fn label(&self) -> EndpointLabel {
        self.plain_label().unwrap_or_else(|| self.digest_label())
    }

    fn plain_label(&self) -> Option<EndpointLabel> {
        // IDNA reserves hyphens at the third and fourth position, as in `xn--`.
        if self.name.as_str().len() == 2 || self.path().contains("--") {
            return None;
        }
        EndpointLabel::new(&self.path().replace('/', "--").replace('@', "---")).ok()
    }

    fn digest_label(&self) -> EndpointLabel {
        let path = self.path();
        let words = path.split(['/', '@', '.', '-']).filter(|word| !word.is_empty());
        let mut readable = words.collect::<Vec<_>>().join("-");
        readable.truncate(READABLE_BYTES_MAX);
        let digest = hex::encode(&blake3::hash(path.as_bytes()).as_bytes()[..DIGEST_BYTES]);
        EndpointLabel::new(&format!("{}-{digest}", readable.trim_end_matches('-')))
            .expect("the text has at most 63 letters, digits and inner hyphens")
    }

    /// A text that no other endpoint has.
    fn path(&self) -> String {
        let user = self.user.as_ref().map(|user| format!("@{user}")).unwrap_or_default();
        format!("{}/{}{user}", self.name, self.account)
    }
}

/// The characters of a path and a query in RFC 3986.
fn is_path_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~%!$&'()*+,;=:@/?".contains(&byte)
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;

    fn label(name: &str, account: &str, user: &str) -> EndpointLabel {
        let account = account.parse().unwrap();
        EndpointId { account, name: name.parse().unwrap(), user: user.parse().ok() }.label()
    }

    #[test]
    fn usual_names_have_a_readable_label() {
        assert_eq!(label("chat", "acme/my-lab", "").as_str(), "chat--acme--my-lab");
        assert_eq!(label("notebook", "acme", "ada").as_str(), "notebook--acme---ada");
        assert!(label("chat", "acme.de", "").as_str().starts_with("chat-acme-de-"));
        assert!(label("xn", "acme", "").as_str().starts_with("xn-acme-"));
    }

    #[test]
    fn no_two_endpoints_share_a_label() {
        let long = "a".repeat(63);
        let names = ["a", "aa", "a-a", "a--a", "a---a", &long[..37], &long[..62], &long];
        let mut labels = BTreeSet::new();
        for name in names {
            for account in names.into_iter().chain(["a.a", "a/a", "a/a/a", "a-a/a", "a/a-a"]) {
                for user in names.into_iter().chain(["", "a.a"]) {
                    assert!(labels.insert(label(name, account, user)), "{name} {account} {user}");
                }
            }
        }
    }

    #[test]
    fn the_readiness_path_fits_into_a_request_line() {
        let cases = [("", true), ("/v1?a=b", true), ("up", false), ("/a b", false), ("/\n", false)];
        for (ready, is_valid) in cases {
            let named = ExposeSpec::named("chat".parse().unwrap());
            let expose = ExposeSpec { ready: ready.into(), ..named };
            assert_eq!(expose.check(&JobSpec::sample()).is_ok(), is_valid, "{ready}");
        }
    }
}
