//! Requests and views for S3 endpoints, imports and exports.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use crate::id::{AccountId, Country, EndpointName, Revision, SecretName};
use crate::job::files::{Folder, shown, size_text};
use crate::unit::Timestamp;
use crate::wire::bucket::{BucketProgress, BucketServer, BucketTaskId};

crate::enumeration! {
    pub enum BucketTaskState {
        /// It has not begun, or it waits for its next try.
        1 => Waiting = "waiting",
        2 => Running = "running",
        3 => Done = "done",
        /// The site has stopped trying.
        4 => Failed = "failed",
        /// It was cancelled, or its job has not succeeded.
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
        1 => url: String,
        2 => account: AccountId,
        /// The countries in which the files may be; empty for all.
        3 => countries: Vec<Country>,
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
        /// The uploads of a complete import without a job.
        9 => folders: Vec<Folder>,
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
            BucketTaskState::Done => format!("is complete: {total}"),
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
