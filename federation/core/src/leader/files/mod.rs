//! The leader's view of stores and of files in transit. See decision 0063.

pub(crate) mod copy_targets;
pub(super) mod pending;
mod replication;
pub(crate) mod stores;
pub(super) mod transfers;

use self::pending::FilesInTransit;
use self::replication::Replication;
use self::stores::TrackedStores;

/// All that the leader knows of files besides the replicated state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Files {
    pub stores: TrackedStores,
    pub in_transit: FilesInTransit,
    replication: Replication,
}

specs::collections!(Files: stores, in_transit, replication);
