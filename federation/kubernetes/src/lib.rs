//! Reads Kubernetes workloads as jobs.

mod field;
mod findings;
mod pod;
mod template;

use specs::job::JobSpec;
use specs::jobfile::JobFileError;

/// The job in a file, and everything that there is to say about the file.
#[derive(Debug, Clone, Default)]
pub struct ManifestReading {
    /// None if there is an error of either kind.
    pub spec: Option<JobSpec>,
    /// In the order of their lines.
    pub errors: Vec<JobFileError>,
    /// An error of the caller's conversion that the file's own values do not cause.
    pub flag_error: Option<JobFileError>,
    pub warnings: Vec<JobFileError>,
    /// The fields that have no effect.
    pub ignored: Vec<String>,
    /// Sentences in lower case, such as the one that names the documents that are not needed.
    pub notes: Vec<String>,
    /// Filled even if there are errors.
    pub home_fields: Vec<HomeField>,
}

/// A field that keeps the job on a Kubernetes engine of its home.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HomeField {
    pub path: String,
    pub line: usize,
    /// What the operator must allow; none if the field is passed by default.
    pub permission: Option<String>,
    /// True for a reference to a Secret, for which a secret of the account can stand in.
    pub is_secret: bool,
}
