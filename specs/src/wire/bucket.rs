//! Imports from buckets and exports to them, between a home's leader and its stores.
//! `specs/decisions/inputs.md` describes the protocol.

use alloc::string::String;
use alloc::vec::Vec;

use super::parts::InputFiles;
use super::secret::AttemptSecret;
use crate::id::{AccountId, JobId, Revision};
use crate::job::files::Folder;

/// Most folders of one import.
pub const IMPORT_FOLDERS_MAX: usize = 256;

crate::message! {
    /// Identifies an import or an export.
    #[derive(Copy, PartialOrd, Ord)]
    pub struct BucketTaskId {
        /// The revision at which its jobs were admitted, or at which its push was requested.
        1 => admission: Revision,
        /// The job of an export. All elements of an array share an import.
        2 => job: Option<JobId>,
        /// Its position among the job's imports, or among its exports.
        3 => position: u32,
    }

    /// Identifies one try of a task on one store.
    #[derive(Copy, PartialOrd, Ord)]
    pub struct BucketTryId {
        1 => task: BucketTaskId,
        2 => started_in: Revision,
    }

    /// Where an S3 server is reached.
    pub struct BucketServer {
        /// `https://HOST[:PORT]` or `http://HOST[:PORT]`. Requests have the bucket in their path.
        1 => url: String,
        2 => region: String,
        /// Further trusted authorities, PEM; usually empty.
        3 => ca: String,
        /// Requests have the bucket in their host name instead.
        4 => is_virtual_hosted: bool,
    }

    /// Secrets of the task's account. Only their `value` travels to a store.
    pub struct BucketKeys {
        1 => access_key_id: AttemptSecret,
        2 => secret_access_key: AttemptSecret,
        3 => session_token: Option<AttemptSecret>,
    }

    /// A store starts each try once, and abandons a try that its orders lack.
    pub struct BucketOrder {
        1 => id: BucketTryId,
        /// The owner of the folders.
        2 => account: AccountId,
        3 => server: BucketServer,
        /// None for unsigned requests.
        4 => keys: Option<BucketKeys>,
        5 => bucket: String,
        /// The key or the prefix as in the URL, with its final slash if it has one.
        6 => key: String,
        /// The results to export, which other stores of the site may hold. None for an import.
        7 => export: Option<InputFiles>,
        /// The job has lost files, so the export gets no completion marker.
        2000 => is_incomplete: bool,
    }

    /// The totals are zero until they are known.
    #[derive(Copy, Default)]
    pub struct BucketProgress {
        1 => done_bytes: u64,
        2 => total_bytes: u64,
        3 => done_files: u64,
        4 => total_files: u64,
    }

    /// A store repeats it until its orders lack the try.
    pub struct BucketStatus {
        1 => id: BucketTryId,
        2 => progress: BucketProgress,
        3 => outcome: Option<BucketOutcome>,
    }

    /// What an import has stored. It is empty for an export.
    #[derive(Default)]
    pub struct ImportedFiles {
        /// Uploads that the try has recorded. No two have the same file.
        1 => folders: Vec<Folder>,
        /// The only entry of the only folder if the URL names one object; otherwise empty.
        2 => file_name: String,
    }

    pub struct BucketFailure {
        /// The reason, for people. It contains no key.
        1 => message: String,
        /// Another try would fail too, unless somebody changes the bucket, the keys or the files.
        2 => is_permanent: bool,
    }
}

crate::choice! {
    pub enum BucketOutcome {
        1 => Done(ImportedFiles),
        2 => Failed(BucketFailure),
    }
}
