//! The leader's view of stores and of files in transit. See `specs/decisions/files.md`.

pub(crate) mod buckets;
pub(crate) mod copy_targets;
pub(super) mod folder_sync;
mod gaps;
pub(super) mod pending;
mod prefetch_orders;
mod replication;
pub(crate) mod stores;
pub(super) mod transfers;

use alloc::sync::Arc;

use self::buckets::BucketWatch;
use self::pending::FilesInTransit;
use self::prefetch_orders::PrefetchOrders;
use self::replication::Replication;
use self::stores::TrackedStores;
use crate::leader::placement::peer_copies::PeerCopies;

/// All that the leader knows of files besides the replicated state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Files {
    pub buckets: BucketWatch,
    pub stores: TrackedStores,
    at_peers: Arc<PeerCopies>,
    pub in_transit: FilesInTransit,
    pub prefetch_orders: PrefetchOrders,
    replication: Replication,
}

specs::collections!(Files: buckets, stores, at_peers, in_transit, prefetch_orders, replication);
