//! Messages about the large inputs in the caches of nodes. `specs/decisions/inputs.md` has the
//! reasons.
//!
//! ```text
//!   node ─▶ leader   the keys of its large entries, and the progress of its copies
//!   leader ─▶ node   the folders to fetch and to keep
//!   host ─▶ home     the home's keys on nodes with idle granted GPUs
//!   home ─▶ host     inputs and nodes; the host accepts only the home's folders and granted nodes
//! ```
//!
//! Nodes and hosts report without being asked, so a hit costs no round trip.

use alloc::vec::Vec;

use crate::codec::Message;
use crate::id::{NodeId, SiteId};
use crate::job::files::Folder;

/// An input of this size is large.
pub const LARGE_BYTES: u64 = 64 << 20;
/// An input with this many files is large.
pub const LARGE_FILES: u64 = 5_000;
/// Most entries in each list of a [`CacheReport`], and in the orders for one node.
pub const LISTED_INPUTS_MAX: usize = 64;

crate::message! {
    /// An upload or a version of a data set that is worth a prefetch: one entry of a node's cache.
    pub struct LargeInput {
        1 => folders: Vec<Folder>,
    }

    /// A short hash of a [`LargeInput`]. It guides placement and gives no access.
    #[derive(Copy, PartialOrd, Ord)]
    pub struct InputKey {
        1 => home: u64,
        2 => folders: u64,
    }

    /// The progress of a copy into a node's cache.
    #[derive(Copy)]
    pub struct FillStatus {
        1 => key: InputKey,
        2 => done_bytes: u64,
        /// Zero until it is known.
        3 => bytes_per_second: u64,
        /// The input does not fit or cannot be read, so no job waits for it.
        4 => has_failed: bool,
    }

    /// The large inputs in a node's cache.
    #[derive(Default)]
    pub struct CacheReport {
        /// The ordered ones come first, and then the largest.
        1 => complete: Vec<InputKey>,
        2 => fills: Vec<FillStatus>,
    }

    /// What a host's node has of one home's inputs.
    pub struct HostCache {
        1 => node: NodeId,
        2 => cache: CacheReport,
    }

    /// A home's order to copy an input to nodes on which it has grants.
    pub struct PrefetchOrder {
        1 => input: LargeInput,
        2 => nodes: Vec<NodeId>,
    }
}

impl LargeInput {
    /// None for a small input, and for the results of jobs, which no cache holds.
    #[must_use]
    pub fn of(folders: Vec<Folder>) -> Option<Self> {
        let files = folders.iter().map(|folder| folder.files).fold(0, u64::saturating_add);
        let is_upload = folders.iter().all(|folder| folder.id.job.is_none());
        let input = Self { folders };
        (is_upload && (input.bytes() >= LARGE_BYTES || files >= LARGE_FILES)).then_some(input)
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.folders.iter().map(|folder| folder.bytes).fold(0, u64::saturating_add)
    }

    #[must_use]
    pub fn key(&self) -> InputKey {
        InputKey {
            home: self.folders.first().map_or(0, |folder| hash(folder.id.home.as_str().bytes())),
            folders: hash(self.folders.iter().flat_map(|folder| folder.id.encode())),
        }
    }
}

impl InputKey {
    #[must_use]
    pub fn is_from(self, home: &SiteId) -> bool {
        self.home == hash(home.as_str().bytes())
    }
}

/// FNV-1a. Agents and controllers of all releases have to compute the same value.
fn hash(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(0xcbf2_9ce4_8422_2325, |state, byte| {
        (state ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
