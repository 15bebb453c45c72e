//! Messages about the copies that no log records: the caches of nodes, and the folders that a
//! host's stores keep for other homes. `specs/decisions/inputs.md` has the protocol.

use alloc::vec::Vec;

use crate::id::{AccountId, Revision, SiteId};
use crate::job::files::FolderId;
use crate::unit::Millis;

/// The pause between two checks of a store, and of a node at a small site.
pub const CHECK_INTERVAL: Millis = Millis(5_000);
/// How long copies are kept for a home that answers no check.
pub const UNANSWERED_KEPT: Millis = Millis(24 * 3_600_000);

crate::message! {
    /// Copies that a node or a store has. A list has at most
    /// [`PAGE_FOLDERS_MAX`](super::store::PAGE_FOLDERS_MAX) entries.
    #[derive(Default)]
    pub struct CachedCopies {
        1 => folders: Vec<FolderId>,
        /// The Unix user ids of the accounts that have a cache folder.
        2 => pool_uids: Vec<u32>,
    }

    /// The [`CachedCopies`] that their holder has to delete.
    #[derive(Default)]
    pub struct ObsoleteCopies {
        1 => folders: Vec<FolderId>,
        2 => pool_uids: Vec<u32>,
        /// The homes that have checked their copies.
        3 => answered: Vec<SiteId>,
        /// The pause before a node's next check.
        4 => pause: Millis,
    }

    /// An account of a home, as its loans name it.
    pub struct HostedAccount {
        1 => account: AccountId,
        2 => generation: Revision,
        /// Its Unix user id at the host.
        3 => pool_uid: u32,
    }

    /// The copies of one home, which a host asks it to check.
    #[derive(Default)]
    pub struct HostedCopies {
        1 => folders: Vec<FolderId>,
        2 => accounts: Vec<HostedAccount>,
        /// A store has all of these folders, so they need no transfer.
        3 => are_stored: bool,
    }

    /// The copies in a store.
    pub struct StoredCopies {
        1 => folders: Vec<FolderId>,
        /// Their transfers were interrupted.
        2 => are_partial: bool,
    }

    /// How much of a folder the stores of a peer lack.
    pub struct FolderGap {
        1 => folder: FolderId,
        2 => peer: SiteId,
        /// In an order to measure it: the folder's size.
        3 => missing_bytes: u64,
    }
}
