//! Where the folders of jobs are, as far as the leader knows. A job takes GPUs only at a site whose
//! stores have all that it starts with.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::rules::files::inputs::start_files;
use federation_state::rules::files::stores::takes_new_files;
use federation_state::state::{Job, State};
use specs::id::{JobId, SiteId, StoreId};
use specs::job::JobSpec;
use specs::job::files::{Folder, FolderId};
use specs::wire::parts::StartFiles;
use specs::wire::store::TransferStatus;

use super::peer_copies::PeerCopies;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FileLocations {
    /// The stores of this site that are up.
    pub stores: BTreeSet<StoreId>,
    /// The transfers that those stores have reported, by receiver.
    pub transfers: BTreeMap<SiteId, BTreeMap<FolderId, TransferStatus>>,
    pub at_peers: Arc<PeerCopies>,
    /// The bytes of folders that each peer lacks, as far as those stores have compared them.
    pub gaps: BTreeMap<SiteId, BTreeMap<FolderId, u64>>,
    /// The most space that the stores of each peer give to the inputs of guests, if it is known.
    pub guest_limits: BTreeMap<SiteId, u64>,
    /// The jobs whose next attempt would wait for a checkpoint that no store takes.
    pub unstored: BTreeSet<JobId>,
}

impl FileLocations {
    /// The store that sends the folder: the first that has it and is up. The uploads of an account
    /// all arrive in one store, so half of them leave from the store with their second copy.
    pub(crate) fn holder<'a>(&self, state: &'a State, id: &FolderId) -> Option<&'a StoreId> {
        let mut up = state.folders.get(id)?.stores.iter().filter(|name| self.stores.contains(name));
        let first = up.next();
        let uses_second = id.job.is_none() && id.digest.0[0] % 2 == 1;
        up.find(|name| uses_second && takes_new_files(state, name)).or(first)
    }

    /// True if the job has no files, or if the stores that have them are up.
    pub(crate) fn are_at_home(&self, state: &State, job: &Job) -> bool {
        let Some(files) = start_files(state, job) else { return true };
        !self.stores.is_empty() && files.folders().all(|it| self.holder(state, &it.id).is_some())
    }

    /// True if the job has no files, or if the peer has them.
    pub(crate) fn are_at_peer(&self, state: &State, job: &Job, peer: &SiteId) -> bool {
        start_files(state, job).is_none_or(|files| self.are_staged(&files, peer))
    }

    pub(crate) fn are_staged(&self, files: &StartFiles, peer: &SiteId) -> bool {
        files.folders().all(|folder| self.transfer(peer, &folder.id).is_some_and(|it| it.is_done))
    }

    /// The peer's limit for the inputs of guests, if these files alone exceed it.
    pub(crate) fn exceeded_limit(&self, files: &StartFiles, peer: &SiteId) -> Option<u64> {
        self.guest_limits.get(peer).copied().filter(|limit| files.bytes() > *limit)
    }

    /// The folders of a waiting job that the peer is to have. While the peer has no space for one
    /// of them, the job holds none of the others there: two jobs could wait for each other's space.
    pub(crate) fn folders_to_stage<'a>(
        &self,
        files: &'a StartFiles,
        peer: &SiteId,
    ) -> Vec<&'a Folder> {
        if self.exceeded_limit(files, peer).is_some() {
            return Vec::new();
        }
        let refused = files.folders().find(|folder| {
            self.transfer(peer, &folder.id).is_some_and(|transfer| transfer.waits_for_space)
        });
        refused.map_or_else(|| files.folders().collect(), |folder| Vec::from([folder]))
    }

    /// The bytes that have to cross the link to the peer. A folder counts once.
    pub(crate) fn missing_bytes<'a>(
        &self,
        folders: impl Iterator<Item = &'a Folder>,
        peer: &SiteId,
    ) -> u64 {
        let missing: BTreeMap<_, _> = folders.map(|it| (&it.id, self.gap(it, peer))).collect();
        missing.into_values().fold(0, u64::saturating_add)
    }

    /// A transfer reports the whole folder as missing until its receiver has answered.
    fn gap(&self, folder: &Folder, peer: &SiteId) -> u64 {
        let transfer = self.transfer(peer, &folder.id);
        let reported = transfer.map_or(folder.bytes, |it| it.missing_bytes.min(folder.bytes));
        if reported < folder.bytes || transfer.is_some_and(|it| it.waits_for_space) {
            return reported;
        }
        if self.at_peers.contains(peer, &folder.id) {
            return 0;
        }
        let compared = self.gaps.get(peer).and_then(|gaps| gaps.get(&folder.id));
        compared.map_or(reported, |bytes| reported.min(*bytes))
    }

    /// Why a transfer of the files to the peer has failed.
    pub(crate) fn obstacle(&self, files: &StartFiles, peer: &SiteId) -> Option<&str> {
        let transfers = files.folders().filter_map(|folder| self.transfer(peer, &folder.id));
        transfers.map(|it| it.obstacle.as_str()).find(|obstacle| !obstacle.is_empty())
    }

    pub(crate) fn transfer(&self, to: &SiteId, id: &FolderId) -> Option<&TransferStatus> {
        self.transfers.get(to)?.get(id)
    }

    /// The number of folders that peers have.
    pub(crate) fn staged(&self) -> usize {
        self.transfers.values().flat_map(BTreeMap::values).filter(|it| it.is_done).count()
    }
}

/// The folders of the data sets that the job sees in its work folder.
pub(crate) fn data_folders(spec: &JobSpec) -> impl Iterator<Item = &Folder> {
    let mounts = spec.files.iter().flat_map(|files| &files.data);
    mounts.flat_map(|mount| &mount.version).flat_map(|version| &version.folders)
}
