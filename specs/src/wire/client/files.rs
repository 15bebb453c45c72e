//! Requests and views for stores and for the files of jobs.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use super::bucket::BucketTaskView;
use super::gap::Gap;
use crate::codec::Blob;
use crate::id::{AccountId, ControllerId, DataName, Epoch, JobId, Revision, StoreId};
use crate::job::files::{Folder, size_text};
use crate::job::{JobSpec, PlacementSpec};
use crate::unit::{Millis, Timestamp};
use crate::wire::parts::{EarlierOutputs, NodeFolder, StoreAddress};
use crate::wire::store::StoreSpace;

crate::enumeration! {
    /// Where the results of a job are.
    pub enum ResultState {
        /// The job has no outputs, or it ended without an attempt whose end counts.
        1 => Absent = "absent",
        /// The job has not ended.
        2 => Expected = "expected",
        3 => InTransit = "in-transit",
        4 => WaitsForSpace = "waits-for-space",
        5 => AtHome = "at-home",
        /// Some or all of them cannot arrive.
        6 => Lost = "lost",
        /// They were deleted or evicted.
        7 => Gone = "gone",
    }
}

crate::message! {
    /// Admits a store, and requests its certificate. It may be repeated with the same key.
    pub struct StoreEnrol {
        1 => name: StoreId,
        2 => csr: Blob,
    }

    /// A controller admits its built-in store.
    pub struct BuiltInStoreEnrol {
        1 => enrol: StoreEnrol,
        /// The absolute path on the controller's machine.
        2 => directory: String,
        /// Where the store will listen.
        3 => address: String,
    }

    /// The controller that runs a store.
    pub struct StoreOwner {
        1 => controller: ControllerId,
        /// The store's directory on that controller's machine.
        2 => directory: String,
    }

    /// The files that no other store has.
    pub struct SoleFiles {
        1 => store: StoreId,
        2 => bytes: u64,
        3 => folders: u64,
        /// Descriptions for people, such as `job-7 (train): results, 1.2 GiB`.
        4 => entries: Vec<String>,
        /// The number of entries that were left out.
        5 => further: u64,
        6 => owner: Option<StoreOwner>,
    }

    pub struct StoreEnrolled {
        1 => certificate: Blob,
        2 => controllers: Vec<String>,
    }

    /// Begins or continues the removal of a store.
    pub struct StoreRemove {
        1 => name: StoreId,
        /// Removes it at once. Files that no other store has are lost.
        2 => force: bool,
        /// Cancels a removal that is not complete.
        3 => undo: bool,
    }

    pub struct StoreRemoved {
        1 => is_done: bool,
        /// The files that only this store has, or had.
        2 => sole_bytes: u64,
        3 => sole_folders: u64,
        /// Why the last move failed; usually empty.
        4 => obstacle: String,
        /// The files that a forced removal has given up.
        5 => lost: Option<SoleFiles>,
        6 => is_down: bool,
    }

    pub struct StoreView {
        1 => store: StoreAddress,
        2 => is_up: bool,
        3 => max_bytes: u64,
        /// Zero until the store has reported to this leader.
        4 => used_bytes: u64,
        /// The time since its last report.
        5 => heard: Option<Millis>,
        /// Attempts of guests whose files it has yet to send home.
        6 => pending: u64,
        /// Present for a built-in store.
        7 => owner: Option<StoreOwner>,
        /// A built-in store that takes no new files, because the site has a separate store.
        8 => is_standby: bool,
        /// None until the store has reported to this leader, and for a store of an earlier release.
        9 => space: Option<StoreSpace>,
        /// The store takes new files, but little of it is free or evictable. False from a leader of
        /// an earlier release.
        10 => is_full: bool,
        /// Its files that lack a second copy; none if there are none, or if the site keeps only one.
        300 => single_copies: Option<SingleCopies>,
    }

    #[derive(Default)]
    pub struct SingleCopies {
        1 => folders: u64,
        2 => bytes: u64,
        /// Why they are not being copied; empty if they are.
        3 => obstacle: String,
    }

    pub struct StoreViews {
        1 => revision: Revision,
        2 => stores: Vec<StoreView>,
    }

    /// Asks where the inputs of a job may be uploaded.
    pub struct UploadPrepare {
        1 => spec: Arc<JobSpec>,
    }

    pub struct UploadTarget {
        1 => account: AccountId,
        /// The stores that take new files. If none of them is up, those that are down.
        2 => stores: Vec<StoreAddress>,
        /// The job's policy, with the restrictions of its inputs.
        3 => placement: PlacementSpec,
        /// The site has several stores, so the sender waits for the second copy.
        300 => awaits_copies: bool,
    }

    pub struct JobFilesQuery {
        /// As [`JobSelector::text`](super::job::JobSelector::text).
        1 => text: String,
        /// Skips the elements of an array below this index.
        2 => first_index: u32,
        /// Wait this long while files of the first job are in transit.
        3 => wait: Millis,
    }

    pub struct CheckpointView {
        1 => epoch: Epoch,
        2 => label: String,
        3 => saved_at: Timestamp,
        /// By rank.
        4 => parts: Vec<NodeFolder>,
        /// What was left out.
        5 => note: String,
        /// The job's checkpoints are numbered from 1. Zero from a site of an earlier release.
        2000 => number: u64,
    }

    pub struct DiscardedCheckpoint {
        1 => epoch: Epoch,
        /// When the job announced it, by its node's clock.
        2 => saved_at: Timestamp,
        3 => reason: String,
    }

    pub struct JobFilesView {
        1 => job: JobId,
        2 => array_index: u32,
        /// The uploads that are still stored.
        3 => uploads: Vec<Folder>,
        4 => result_state: ResultState,
        5 => results: Vec<NodeFolder>,
        /// What the results wait for, or what is missing from them.
        6 => result_note: String,
        /// Complete checkpoints, the newest last.
        7 => checkpoints: Vec<CheckpointView>,
        /// Why the newest checkpoint was discarded or is not at home; usually empty.
        8 => checkpoint_note: String,
        /// The last requested snapshot, once all nodes have sent it.
        9 => snapshot: Vec<NodeFolder>,
        10 => awaits_snapshot: bool,
        11 => snapshot_note: String,
        /// The job has ended, and its last checkpoint may still be in transit.
        12 => awaits_checkpoint: bool,
        /// The last checkpoint that was discarded, even if a later one has arrived.
        13 => last_discard: Option<DiscardedCheckpoint>,
        /// The stores that the job's files are in or wait for, if none of them is up.
        14 => down_stores: Vec<StoreAddress>,
        200 => earlier: Option<EarlierOutputs>,
        /// A checkpoint that was the newest when its last copy was lost.
        300 => lost_checkpoint: Option<DiscardedCheckpoint>,
        /// Its imports, and then its exports.
        980 => buckets: Vec<BucketTaskView>,
        /// The successful rerun that takes the place of this element of an array.
        1050 => rerun: Option<JobId>,
        2000 => gaps: Vec<Gap>,
        /// The job names no outputs, and its new and changed files are its results.
        2001 => has_default_results: bool,
        /// The job whose checkpoint it starts from, until it has its own.
        2002 => continues: Option<JobId>,
        /// The job that writes the results into the submission folder, until it has ended.
        2003 => write_back: Option<JobId>,
    }

    pub struct JobFilesViews {
        1 => revision: Revision,
        2 => jobs: Vec<JobFilesView>,
        /// The stores that are up.
        3 => stores: Vec<StoreAddress>,
        /// The `first_index` of the next page.
        4 => next_index: Option<u32>,
    }

    pub struct StorageQuery {
        /// Includes its subaccounts. None for all accounts that the user sees.
        1 => account: Option<AccountId>,
    }

    /// Stored files that are deleted together: those of a job, or of a data set.
    pub struct StorageItem {
        1 => account: AccountId,
        /// None for a data set, and for uploads whose job is archived or was never submitted.
        2 => job: Option<JobId>,
        3 => data_set: Option<DataName>,
        /// The job's name; empty if the job is archived.
        4 => name: String,
        5 => bytes: u64,
        /// The job has not ended.
        6 => is_active: bool,
        /// The job is a start of a notebook.
        7 => is_notebook: bool,
    }

    pub struct StorageItems {
        /// The largest first.
        1 => items: Vec<StorageItem>,
        /// The size of the items that are left out.
        2 => further_bytes: u64,
    }

    /// The limit for the stored files of an account and its subaccounts.
    #[derive(Copy)]
    pub struct StorageLimit {
        /// None removes the limit.
        1 => max_bytes: Option<u64>,
    }
}

impl fmt::Display for SingleCopies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = if self.obstacle.is_empty() { "they are being copied" } else { &self.obstacle };
        write!(f, "{} of files without a second copy: {why}", size_text(self.bytes))
    }
}

impl JobFilesView {
    /// The results, and then the outputs of earlier attempts.
    pub fn all_results(&self) -> impl Iterator<Item = &NodeFolder> + Clone {
        self.results.iter().chain(self.earlier.iter().flat_map(|earlier| &earlier.parts))
    }

    pub fn imports(&self) -> impl Iterator<Item = &BucketTaskView> {
        self.buckets.iter().filter(|task| !task.is_export())
    }

    /// A job has none until it has ended.
    pub fn exports(&self) -> impl Iterator<Item = &BucketTaskView> {
        self.buckets.iter().filter(|task| task.is_export())
    }

    /// True if files that a user waits for are on their way.
    #[must_use]
    pub fn is_in_transit(&self) -> bool {
        self.result_state == ResultState::InTransit
            || self.awaits_snapshot
            || self.awaits_checkpoint
    }
}
