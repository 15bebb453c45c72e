//! Learns how much of a job's data sets each peer lacks.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::rules::fits;
use federation_state::state::State;
use specs::id::{SiteId, StoreId};
use specs::job::files::FolderId;
use specs::unit::Instant;
use specs::wire::cached_copies::FolderGap;

use crate::leader::Leader;
use crate::leader::placement::file_locations::data_folders;

/// Most comparisons in the orders of a store, and most jobs for which they are made.
const GAPS_MAX: usize = 256;

impl Leader {
    /// Records that a store of an authenticated host has these folders.
    pub fn handle_stored_copies(
        &mut self,
        now: Instant,
        state: &State,
        host: &SiteId,
        folders: &[FolderId],
    ) {
        Arc::make_mut(&mut self.files.at_peers).add(now, state, host, folders);
        self.scheduler.set_file_locations(self.files.locations());
    }

    /// False for a home that is unreachable, or that would refuse a check of its copies.
    #[must_use]
    pub fn checks_copies(&self, state: &State, home: &SiteId) -> bool {
        self.files.in_transit.checks_copies.get(home) == Some(&true)
            && state.peers.get(home).is_some_and(|peer| peer.suspicion.is_none())
    }

    pub(super) fn sweep_peer_copies(&mut self, now: Instant) {
        if self.files.at_peers.is_sweep_due(now) {
            Arc::make_mut(&mut self.files.at_peers).sweep(now);
        }
    }

    /// The comparisons that a store makes for the first waiting jobs. A comparison sends the
    /// digests of blocks, so it needs the same permission as a transfer.
    pub(super) fn gaps_to_measure(&self, state: &State, store: &StoreId) -> Vec<FolderGap> {
        let locations = self.scheduler.file_locations();
        let mut seen = BTreeSet::new();
        let mut gaps = Vec::new();
        let with_data = self.scheduler.waiting_specs().filter(|spec| !spec.data.is_empty());
        let mut specs: Vec<_> = with_data.take(GAPS_MAX).collect();
        specs.dedup_by(|one, other| one.placement == other.placement && one.files == other.files);
        for spec in specs {
            for peer in state.peers.values() {
                if !fits::may_leave(state, spec) || !fits::may_go_to(state, spec, peer) {
                    continue;
                }
                let folders = data_folders(spec).filter(|folder| {
                    locations.at_peers.may_have_part(&peer.site, &folder.id)
                        && locations.holder(state, &folder.id) == Some(store)
                        && seen.insert((&peer.site, folder.id.clone()))
                });
                gaps.extend(folders.map(|folder| FolderGap {
                    folder: folder.id.clone(),
                    peer: peer.site.clone(),
                    missing_bytes: folder.bytes,
                }));
            }
        }
        gaps.truncate(GAPS_MAX);
        gaps
    }
}
