//! Messages between a store and the leader of its site. As for an agent, the store reports its
//! state and the leader responds with orders.

use alloc::string::String;
use alloc::vec::Vec;

use super::bucket::{BucketOrder, BucketStatus, BucketTryId};
use super::cached_copies::FolderGap;
use super::parts::{Part, PartKind, PendingFiles, StoreAddress};
use crate::codec::Blob;
use crate::fault::Fault;
use crate::id::{KeyId, Revision, SiteId, StoreId};
use crate::job::PlacementSpec;
use crate::job::files::{Folder, FolderId};

/// Most folders in one page of an inventory, and in one order to delete.
pub const PAGE_FOLDERS_MAX: usize = 2_000;

crate::enumeration! {
    /// How many copies a home has of a folder that was sent to it.
    pub enum CopyState {
        /// No store that is up has it. The sender sends it again.
        1 => Missing = "missing",
        /// The second copy is being made. The sender waits for it.
        2 => Copying = "copying",
        /// The second copy is delayed. The sender continues, and keeps its files if it can.
        3 => Single = "single",
        /// It has two copies, or the home has no store or no space for a second one.
        4 => Complete = "complete",
    }
}

crate::message! {
    /// The folders of the store's own site in a range of ids.
    pub struct InventoryPage {
        /// The range begins after this id; none for the beginning.
        1 => after: Option<FolderId>,
        /// The range ends with the last of `folders`, unless this is set.
        2 => is_last: bool,
        3 => folders: Vec<FolderId>,
        /// The revision of orders that the store had received before it read the page.
        4 => as_of: Revision,
    }

    /// The order to copy a folder to a peer, and to keep it there.
    pub struct TransferOrder {
        1 => folder: Folder,
        /// The store's own site means another store of that site.
        2 => to: SiteId,
        /// The policy of the job that needs it. The receiver checks it.
        3 => placement: Option<PlacementSpec>,
        /// The receiver within the store's own site. Stores of earlier releases choose one.
        300 => store: Option<StoreId>,
    }

    pub struct TransferStatus {
        1 => folder: FolderId,
        2 => to: SiteId,
        /// The receiver has confirmed within the last seconds that it has all of it.
        3 => is_done: bool,
        4 => missing_bytes: u64,
        /// Zero until it is measured.
        5 => bytes_per_second: u64,
        /// Why the last try failed; usually empty.
        6 => obstacle: String,
        /// The obstacle is a full store, or its limit for guests.
        7 => waits_for_space: bool,
    }

    /// The space of a store besides its limit and its use.
    #[derive(Copy, Default)]
    pub struct StoreSpace {
        /// What it can still write, within its limit and on its disk.
        1 => available_bytes: u64,
        /// The inputs of guests.
        2 => guest_bytes: u64,
        3 => guest_bytes_max: u64,
        /// The part of `guest_bytes` that it deletes when it needs space.
        960 => idle_guest_bytes: u64,
    }

    pub struct StoreReport {
        /// `host:port`. For an empty host the leader uses the address of the connection.
        1 => address: String,
        2 => max_bytes: u64,
        3 => used_bytes: u64,
        4 => shared_dir: String,
        /// The last era of the site in which the store has recorded all its folders.
        5 => era: u64,
        6 => page: Option<InventoryPage>,
        7 => transfers: Vec<TransferStatus>,
        /// The [`StoreOrders::gaps`] that it has measured.
        960 => gaps: Vec<FolderGap>,
        /// What it holds for other homes.
        8 => pending: Vec<PendingFiles>,
        /// None from earlier releases.
        9 => space: Option<StoreSpace>,
        /// The boot id of its machine; empty if it is unknown.
        300 => boot_id: String,
        980 => buckets: Vec<BucketStatus>,
        /// False from earlier releases, which ignore [`StoreOrders::buckets`].
        981 => serves_buckets: bool,
        /// The hash of the site's next key, as the store has it.
        1400 => next_key: Option<Blob>,
    }

    /// A site and its stores that are up.
    pub struct SiteStores {
        1 => site: SiteId,
        /// The certificate of its authority, DER.
        2 => ca: Blob,
        3 => stores: Vec<StoreAddress>,
        1400 => chain: Option<super::rotation::KeyChain>,
    }

    pub struct StoreOrders {
        1 => revision: Revision,
        /// Each restore begins a later era.
        2 => era: u64,
        3 => controllers: Vec<String>,
        /// The other stores of the site.
        4 => siblings: Vec<StoreAddress>,
        5 => peers: Vec<SiteStores>,
        6 => transfers: Vec<TransferOrder>,
        /// Folders to compare with the blocks that a peer has.
        960 => gaps: Vec<FolderGap>,
        /// Folders that the site's log does not have in this store.
        7 => delete: Vec<FolderId>,
        980 => buckets: Vec<BucketOrder>,
    }

    /// What a sender offers to a store. It has a folder, a part or both.
    pub struct WriteRequest {
        /// Equal to the part's folder, if there is a part.
        1 => folder: Option<Folder>,
        2 => part: Option<Part>,
        /// The policy of the job, for an upload and for a copy to a peer.
        3 => placement: Option<PlacementSpec>,
        /// Present if the store itself has read the folder from a bucket. Since `ClusterVersion::DATA`.
        980 => import: Option<BucketTryId>,
    }

    /// A user, an agent or a store, as the certificate of its connection to a store names it.
    pub struct StoreCaller {
        /// Its SPIFFE id.
        1 => identity: String,
        2 => key: KeyId,
    }

    /// Asks whether a caller may read or write a folder.
    pub struct AccessQuery {
        1 => caller: StoreCaller,
        2 => access: FolderAccess,
        /// The space that the store lacks for the write.
        3 => short_bytes: u64,
        /// The store obeys [`AccessGranted::content_refusal`].
        4 => limits_reads: bool,
    }

    pub struct AccessGranted {
        /// The store's folders that were evicted for the write.
        1 => evicted: Vec<FolderId>,
        /// Present if the caller may read only the folder's list of files.
        2 => content_refusal: Option<Fault>,
    }

    /// Asks what has become of a caller's write.
    pub struct CopyQuery {
        1 => caller: StoreCaller,
        2 => write: WriteRequest,
    }

    #[derive(Copy)]
    pub struct FolderCopies {
        1 => state: CopyState,
    }

    /// Asks the leader to record what a store has synced.
    pub struct StoreRecord {
        /// None if the store repeats a record after a restore.
        1 => caller: Option<StoreCaller>,
        2 => write: WriteRequest,
    }
}

crate::choice! {
    pub enum FolderAccess {
        1 => Read(FolderId),
        2 => Write(alloc::boxed::Box<WriteRequest>),
    }
}

impl WriteRequest {
    /// Its part, if that is a segment of a log.
    #[must_use]
    pub fn log_part(&self) -> Option<&Part> {
        self.part.as_ref().filter(|part| part.kind == PartKind::Log)
    }

    /// The request for a part and its folder.
    #[must_use]
    pub fn of_part(part: Part) -> Self {
        Self { folder: part.folder.clone(), part: Some(part), placement: None, import: None }
    }
}
