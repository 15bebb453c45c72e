//! The state of the world with data sets, input caches, buckets and setup steps.

use std::collections::{BTreeMap, BTreeSet};

use federation_core::CacheCheck;
use specs::id::{CallId, JobId, LeaseId, Revision, SiteId};
use specs::job::files::{Digest, Folder, FolderId};
use specs::job::setup::SetupPhase;
use specs::random::Rng;
use specs::unit::Millis;
use specs::wire::bucket::{BucketOrder, BucketOutcome, BucketTaskId, BucketTryId};
use specs::wire::client::DataPush;
use specs::wire::prefetch::{InputKey, LargeInput};

use super::ctl_ref::CtlRef;
use super::network::MachineId;
use super::node_ref::NodeRef;
use crate::machine::clock::Time;

/// The value of each key for a bucket is this text, followed by its account.
pub(crate) const KEY_PREFIX: &str = "bucket key of ";

#[derive(Debug)]
pub(crate) struct DataWorld {
    pub(crate) rng: Rng,
    /// The sites of version `DATA`. Empty in other worlds.
    pub(crate) sites: BTreeSet<usize>,
    pub(crate) pushes: Vec<PendingPush>,
    pub(crate) caches: BTreeMap<NodeRef, InputCache>,
    /// The checks that wait for homes, by the holder's call.
    pub(crate) checks: BTreeMap<CallId, PendingCheck>,
    /// The imports and exports in the memory of each store.
    pub(crate) tries: BTreeMap<usize, BTreeMap<BucketTryId, StoreTry>>,
    pub(crate) setups: BTreeMap<(NodeRef, LeaseId), SetupRun>,
    /// Each call with a [`DataCall`], so that a late answer is not taken for orders.
    pub(crate) calls: BTreeSet<(MachineId, CallId)>,
    pub(crate) oracle: DataOracle,
}

#[derive(Debug, Default)]
pub(crate) struct DataOracle {
    /// The folders of each job's mounts and imports, by path. Empty until an import is done.
    pub(crate) inputs: BTreeMap<JobId, BTreeMap<String, Vec<Folder>>>,
    /// The sites that the rules of each pushed folder have ever allowed.
    pub(crate) allowed_sites: BTreeMap<FolderId, BTreeSet<usize>>,
    /// The jobs whose data set was removed or restricted after their admission.
    pub(crate) revoked_jobs: BTreeSet<JobId>,
    /// What the complete imports have read.
    pub(crate) listings: Vec<Vec<Folder>>,
    pub(crate) exports_opened_in: BTreeMap<BucketTaskId, Revision>,
    /// What the last complete export of each job has written.
    pub(crate) exported: BTreeMap<JobId, BTreeSet<Digest>>,
    /// The number of nodes on which the setup step of each lease has succeeded, by site.
    pub(crate) set_up_nodes: BTreeMap<(usize, LeaseId), u32>,
}

#[derive(Debug, Clone)]
pub(crate) struct PendingPush {
    pub(crate) site: usize,
    pub(crate) push: DataPush,
    pub(crate) unsent: Vec<Folder>,
}

#[derive(Debug, Default)]
pub(crate) struct InputCache {
    /// On disk.
    pub(crate) folders: BTreeSet<FolderId>,
    /// The large inputs that orders or launches have named.
    pub(crate) inputs: BTreeMap<InputKey, LargeInput>,
    /// In the agent's memory.
    pub(crate) ordered: BTreeMap<InputKey, FillState>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FillState {
    Reading,
    /// No byte arrives while the order lasts, even after faults stop.
    Stalled,
    Failed,
}

#[derive(Debug)]
pub(crate) struct PendingCheck {
    pub(crate) at: CtlRef,
    pub(crate) generation: u64,
    pub(crate) holder: MachineId,
    pub(crate) check: CacheCheck,
    pub(crate) awaited: BTreeSet<SiteId>,
}

#[derive(Debug, Clone)]
pub(crate) struct StoreTry {
    pub(crate) order: BucketOrder,
    /// The bucket's content. It differs for each try of an import.
    pub(crate) listing: Vec<Folder>,
    pub(crate) unsent: Vec<Folder>,
    pub(crate) ends_at: Time,
    pub(crate) outcome: Option<BucketOutcome>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct SetupRun {
    pub(crate) phase: SetupPhase,
    pub(crate) ends_at: Time,
    pub(crate) may_start_tasks: bool,
    pub(crate) tasks_run_for: Millis,
}

/// What the caller does with the answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DataCall {
    Push(FolderId),
    Import { store: usize, folder: FolderId },
    Prefetch { at: NodeRef, folder: FolderId },
    NodeCheck(NodeRef),
    StoreCheck(usize),
    HomeCheck { check: CallId, home: SiteId },
}

impl DataWorld {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            rng: Rng::of(seed, "data sets and buckets"),
            sites: BTreeSet::new(),
            pushes: Vec::new(),
            caches: BTreeMap::new(),
            checks: BTreeMap::new(),
            tries: BTreeMap::new(),
            setups: BTreeMap::new(),
            calls: BTreeSet::new(),
            oracle: DataOracle::default(),
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        !self.sites.is_empty()
    }
}

impl InputCache {
    pub(crate) fn missing<'a>(&self, input: &'a LargeInput) -> Vec<&'a Folder> {
        input.folders.iter().filter(|folder| !self.folders.contains(&folder.id)).collect()
    }
}
