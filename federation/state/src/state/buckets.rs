//! The records of imports from buckets and exports to them. Absent below `ClusterVersion::DATA`.

mod lookup;

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use specs::id::{AccountId, Country, DataName, EndpointName, JobId, Revision, StoreId};
use specs::job::JobSpec;
use specs::job::buckets::BucketUrl;
use specs::unit::Timestamp;
use specs::wire::bucket::{BucketProgress, BucketTaskId, ImportedFiles};
use specs::wire::client::BucketTaskState;

use super::few::Few;

specs::message! {
    /// An import or an export.
    pub struct BucketTask {
        1 => account: AccountId,
        /// The user in whose name the audit log records the use of the keys.
        2 => requester: String,
        3 => url: BucketUrl,
        /// The path in the work folder.
        4 => path: String,
        /// The jobs that read the import, or the job of the export. Empty for `data push`.
        5 => jobs: Few<JobId>,
        6 => residency: JobResidency,
        /// The admissions whose exports an import may read.
        7 => producers: Vec<Revision>,
        /// The last open export to the same place that was opened before this one.
        8 => predecessor: Option<BucketTaskId>,
        /// It is above that of each open export of another admission that was opened earlier.
        9 => turn: u64,
        /// Results are exported although outputs of earlier attempts are missing.
        10 => is_forced: bool,
        11 => state: BucketTaskState,
        /// Invariant: present while the task is running.
        12 => last_try: Option<BucketTry>,
        /// The number of failed tries since the last progress.
        13 => failures: u32,
        /// Why the last try has failed, why the task was skipped, or what a complete import may lack.
        14 => note: String,
        /// When the task or its last try has ended.
        15 => ended_at: Timestamp,
        /// The progress of the ended try that got furthest.
        16 => size: BucketProgress,
        /// The folders that the running try has recorded, or the result of a complete import.
        17 => imported: ImportedFiles,
        /// Present for `data push`.
        18 => data_set: Option<DataName>,
    }

    pub struct BucketTry {
        1 => started_in: Revision,
        2 => store: StoreId,
        3 => endpoint: EndpointName,
    }

    /// What restricts the endpoints of a job. An export may outlive the job's record.
    #[derive(Default)]
    pub struct JobResidency {
        1 => countries: Vec<Country>,
        2 => data_sets: Vec<DataName>,
    }
}

impl JobResidency {
    pub(crate) fn of(spec: &JobSpec) -> Self {
        let data_sets = spec.data.iter().map(|need| need.name.clone()).collect();
        Self { countries: spec.placement.residency.clone(), data_sets }
    }
}

impl BucketTask {
    pub(crate) fn new(account: AccountId, requester: &str, url: BucketUrl, jobs: &[JobId]) -> Self {
        Self {
            account,
            requester: requester.into(),
            url,
            path: String::new(),
            jobs: jobs.into(),
            residency: JobResidency::default(),
            producers: Vec::new(),
            predecessor: None,
            turn: 0,
            is_forced: false,
            state: BucketTaskState::Waiting,
            last_try: None,
            failures: 0,
            note: String::new(),
            ended_at: Timestamp::ZERO,
            size: BucketProgress::default(),
            imported: ImportedFiles::default(),
            data_set: None,
        }
    }

    pub fn running_try(&self) -> Option<&BucketTry> {
        self.last_try.as_ref().filter(|_| self.state == BucketTaskState::Running)
    }

    /// True for an import without a job.
    pub fn is_push(&self) -> bool {
        self.data_set.is_some()
    }
}

/// The ids of the exports of all jobs of an admission.
pub(crate) fn export_ids(admission: Revision) -> RangeInclusive<BucketTaskId> {
    let first = BucketTaskId { admission, job: Some(JobId(0)), position: 0 };
    first..=BucketTaskId { admission, job: Some(JobId(u128::MAX)), position: u32::MAX }
}
