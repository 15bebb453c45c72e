//! Commands for stores and the files of jobs.

use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{AccountId, JobId, KeyId, Revision, SiteId, StoreId};
use specs::job::files::FolderId;
use specs::unit::Timestamp;
use specs::wire::client::StoreOwner;
use specs::wire::store::WriteRequest;

use crate::state::FileWait;

specs::enumeration! {
    /// How a folder or a part came to a store of its home.
    pub enum WriteOrigin {
        1 => Upload = "upload",
        /// From a node of the site, or from a store of the attempt's host.
        2 => Attempt = "attempt",
        /// From another store of the site.
        3 => Copy = "copy",
        /// The store had it before the site was restored.
        4 => Restore = "restore",
    }

    pub enum StoreRemoval {
        /// Other stores receive its files.
        1 => Drain = "drain",
        /// Removes it if no folder is only there.
        2 => Complete = "complete",
        3 => Force = "force",
        4 => Undo = "undo",
    }
}

specs::message! {
    pub struct EnrolStore {
        1 => name: StoreId,
        2 => key: KeyId,
        /// Present for a built-in store. Since `ClusterVersion::STORES`.
        3 => owner: Option<StoreOwner>,
    }

    /// Records the settings that a store has reported.
    pub struct UpdateStore {
        1 => name: StoreId,
        2 => address: String,
        3 => max_bytes: u64,
        4 => shared_dir: String,
    }

    pub struct RemoveStore {
        1 => name: StoreId,
        2 => step: StoreRemoval,
    }

    /// Records a folder that a store has synced, a part of an attempt, or both.
    pub struct RecordFolder {
        1 => store: StoreId,
        2 => origin: WriteOrigin,
        /// The site of the sender.
        3 => sender: SiteId,
        4 => write: WriteRequest,
        5 => at: Timestamp,
    }

    /// Records that a store lacks folders. Those recorded after `as_of` stay.
    pub struct LoseFolders {
        1 => store: StoreId,
        2 => folders: Vec<FolderId>,
        3 => as_of: Revision,
    }

    /// Removes a store's copies of those folders that one of `keepers` has too.
    pub struct DropCopies {
        1 => store: StoreId,
        2 => folders: Vec<FolderId>,
        3 => keepers: Vec<StoreId>,
    }

    /// Removes those of the folders that are not protected.
    pub struct EvictFolders {
        1 => folders: Vec<FolderId>,
        2 => at: Timestamp,
    }

    /// Deletes the files of ended jobs, and their uploads unless an active job has them.
    pub struct DeleteJobFiles {
        1 => jobs: Vec<JobId>,
        2 => uploads: Vec<FolderId>,
    }

    #[derive(Copy)]
    pub struct JobFileWait {
        1 => job: JobId,
        2 => wait: FileWait,
    }

    /// Ends waits for inputs that are decided, and waits for files whose holder is silent.
    pub struct EndFileWaits {
        1 => waits: Vec<JobFileWait>,
        2 => at: Timestamp,
    }

    /// Deletes the recovered results of a job.
    pub struct DeleteRecovered {
        1 => job: JobId,
    }

    /// Requests a copy of the outputs of running jobs.
    pub struct RequestSnapshots {
        1 => jobs: Vec<JobId>,
    }

    pub struct SetStorageLimit {
        1 => account: AccountId,
        /// None removes the limit.
        2 => max_bytes: Option<u64>,
    }
}
