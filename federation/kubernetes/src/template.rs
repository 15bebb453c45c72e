//! The input and the result of reading one pod template.

use std::collections::BTreeMap;

use specs::job::pod::gang::GangKind;
use specs::jobfile::{RawPod, RawSpec};

use crate::field::{Field, Location};

/// What the workload says about its pods.
#[derive(Debug, Clone)]
pub(crate) struct PodContext<'a> {
    /// All documents of the file.
    pub(crate) documents: &'a [Field<'a>],
    /// The document of the workload.
    pub(crate) workload: Field<'a>,
    /// The name that the workload's operator expects of the job's container; empty for any.
    pub(crate) container_name: &'a str,
    pub(crate) is_indexed: bool,
    pub(crate) gang: Option<GangKind>,
}

/// The parts of a pod template.
#[derive(Debug, Clone)]
pub(crate) struct Pod<'a> {
    pub(crate) context: PodContext<'a>,
    pub(crate) metadata: Field<'a>,
    pub(crate) spec: Field<'a>,
    /// The container that becomes the job.
    pub(crate) container: Field<'a>,
    /// The init containers and the further containers, which are passed.
    pub(crate) other_containers: Vec<Field<'a>>,
}

/// A pod template as a job. After an error, it has what could be read.
#[derive(Debug, Clone, Default)]
pub(crate) struct Template {
    /// Its `kubernetes` is unset until the job file is made.
    pub(crate) spec: RawSpec,
    /// Becomes `spec.kubernetes`.
    pub(crate) options: RawPod,
    pub(crate) labels: BTreeMap<String, String>,
    /// The field from which a field of the job file comes, by the path of the latter.
    pub(crate) origins: BTreeMap<String, Location>,
}

impl Template {
    /// Has errors at or under `job_path`, such as `spec.array.count`, reported at `field`.
    pub(crate) fn set_origin(&mut self, job_path: &str, field: &Field<'_>) {
        self.origins.insert(job_path.into(), field.location.clone());
    }
}
