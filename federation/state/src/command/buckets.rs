//! Commands for imports and exports.

use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{JobId, Revision, StoreId};
use specs::unit::Timestamp;
use specs::wire::bucket::{BucketStatus, BucketTaskId};
use specs::wire::client::ImportStart;

specs::message! {
    /// Opens an import without a job. Its id has the revision of this command.
    pub struct OpenImport {
        1 => import: ImportStart,
        2 => requester: String,
    }

    /// Repeats or cancels the exports of jobs of one admission.
    pub struct ChangeExports {
        1 => admission: Revision,
        2 => jobs: Vec<JobId>,
        3 => cancels: bool,
        /// See [`ExportRequest::force`](specs::wire::client::ExportRequest::force).
        4 => force: bool,
        5 => requester: String,
        6 => at: Timestamp,
    }

    pub struct BucketAssignment {
        1 => task: BucketTaskId,
        2 => store: StoreId,
    }

    /// The leader's decisions about imports and exports.
    #[derive(Default)]
    pub struct UpdateBucketTasks {
        /// Tries with an outcome.
        1 => ended: Vec<BucketStatus>,
        2 => started: Vec<BucketAssignment>,
        /// Open imports that nobody waits for.
        3 => abandoned: Vec<BucketTaskId>,
        /// Ended tasks that nobody can ask for.
        4 => expired: Vec<BucketTaskId>,
        5 => at: Timestamp,
    }
}
