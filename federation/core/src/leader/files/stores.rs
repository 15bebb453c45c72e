//! The stores of this site: which are up, and which folders each has to delete.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use federation_state::apply::era::store_era;
use federation_state::command::{Command, LoseFolders, UpdateStore};
use federation_state::rules::files::copies::takes_copies;
use federation_state::rules::files::stores::takes_new_files;
use federation_state::state::table::Table;
use federation_state::state::{State, StoredFolder};
use specs::id::StoreId;
use specs::job::files::FolderId;
use specs::unit::{Instant, Millis};
use specs::version::ClusterVersion;
use specs::wire::bucket::BucketStatus;
use specs::wire::cached_copies::FolderGap;
use specs::wire::parts::{PendingFiles, StoreAddress};
use specs::wire::store::{
    InventoryPage, PAGE_FOLDERS_MAX, StoreReport, StoreSpace, TransferStatus,
};

use crate::leader::placement::file_locations::FileLocations;

/// A store is down after this long without a report.
pub(super) const SILENCE_MAX: Millis = Millis(5_000);

#[derive(Debug, Clone, Default)]
pub(crate) struct TrackedStores {
    tracked: BTreeMap<StoreId, TrackedStore>,
    /// The folders as of the last report of any store; none before the first.
    seen: Option<Table<FolderId, StoredFolder>>,
}

specs::collections!(TrackedStores: tracked; each tracked);

#[derive(Debug, Clone, Default)]
pub(crate) struct TrackedStore {
    pub heard_at: Instant,
    pub is_up: bool,
    /// False after a restore, until it has recorded what it holds.
    pub is_in_era: bool,
    /// How often it has sent the last page of its inventory since then.
    inventory_ends: u8,
    pub boot_id: String,
    pub used_bytes: u64,
    pub space: Option<StoreSpace>,
    pub transfers: Vec<TransferStatus>,
    gaps: Vec<FolderGap>,
    pub pending: Vec<PendingFiles>,
    pub serves_buckets: bool,
    pub buckets: Vec<BucketStatus>,
    /// Folders that have left the log since its last orders. Its inventory reveals those that a
    /// leader misses.
    removed: BTreeSet<FolderId>,
}

specs::collections!(TrackedStore: removed);

impl TrackedStore {
    /// True once this leader has compared its whole inventory with the log.
    pub(super) fn has_full_inventory(&self) -> bool {
        self.inventory_ends >= 2
    }
}

impl TrackedStores {
    /// Returns the commands to commit before the report is answered.
    pub(crate) fn handle_report(
        &mut self,
        now: Instant,
        state: &State,
        name: &StoreId,
        report: &StoreReport,
    ) -> Vec<Command> {
        let Some(store) = state.stores.get(name) else { return Vec::new() };
        let tracked = self.tracked.entry(name.clone()).or_default();
        tracked.heard_at = now;
        tracked.is_up = true;
        tracked.used_bytes = report.used_bytes;
        tracked.is_in_era = is_in_era(state, report);
        let is_end = report.page.as_ref().is_some_and(|page| page.is_last);
        let ends = tracked.inventory_ends.saturating_add(u8::from(is_end));
        tracked.inventory_ends = if tracked.is_in_era { ends } else { 0 };
        tracked.boot_id.clone_from(&report.boot_id);
        tracked.space = report.space;
        tracked.serves_buckets = report.serves_buckets;
        tracked.buckets.clone_from(&report.buckets);
        tracked.transfers.clone_from(&report.transfers);
        tracked.gaps.clone_from(&report.gaps);
        tracked.pending.clone_from(&report.pending);
        let mut commands = Vec::new();
        let StoreReport { address, max_bytes, shared_dir, .. } = report;
        if store.address != *address
            || store.max_bytes != *max_bytes
            || store.shared_dir != *shared_dir
        {
            commands.push(Command::UpdateStore(UpdateStore {
                name: name.clone(),
                address: address.clone(),
                max_bytes: *max_bytes,
                shared_dir: shared_dir.clone(),
            }));
        }
        if let Some(page) = report.page.as_ref().filter(|_| is_in_era(state, report)) {
            commands.extend(lost_folders(state, name, page).map(Command::LoseFolders));
        }
        commands
    }

    /// The folders that the log has removed from the store. After a restore there are none until
    /// the store has recorded what it holds.
    pub(crate) fn take_removed(
        &mut self,
        state: &State,
        name: &StoreId,
        report: &StoreReport,
    ) -> Vec<FolderId> {
        self.follow(state);
        let Some(tracked) = self.tracked.get_mut(name).filter(|_| is_in_era(state, report)) else {
            return Vec::new();
        };
        let removed = core::iter::from_fn(|| tracked.removed.pop_first()).take(PAGE_FOLDERS_MAX);
        removed.filter(|id| !is_recorded(state, name, id)).collect()
    }

    fn follow(&mut self, state: &State) {
        let changes = state.folders.changes(self.seen.get_or_insert_with(|| state.folders.clone()));
        for id in &changes.keys {
            let holders = state.folders.get(id).map_or(&[][..], |folder| &folder.stores);
            let before = changes.before.get(id).into_iter().flat_map(|folder| &folder.stores);
            for name in before.filter(|name| !holders.contains(name)) {
                if let Some(tracked) = self.tracked.get_mut(name).filter(|it| it.is_up) {
                    tracked.removed.insert(id.clone());
                }
            }
        }
    }

    /// Marks silent stores as down, and forgets removed ones. Returns true if there were any.
    pub(crate) fn poll_liveness(&mut self, now: Instant, state: &State) -> bool {
        let before = self.up().count();
        self.tracked.retain(|name, _| state.stores.contains(name));
        for tracked in self.tracked.values_mut() {
            tracked.is_up &= now.since(tracked.heard_at) < SILENCE_MAX;
        }
        self.up().count() != before
    }

    pub(crate) fn get(&self, name: &StoreId) -> Option<&TrackedStore> {
        self.tracked.get(name)
    }

    pub(crate) fn up(&self) -> impl Iterator<Item = (&StoreId, &TrackedStore)> {
        self.tracked.iter().filter(|(_, tracked)| tracked.is_up)
    }

    pub(crate) fn addresses(&self, state: &State) -> Vec<StoreAddress> {
        let all = self.up().filter_map(|(name, _)| self.address_of(state, name));
        all.filter(|store| !store.address.is_empty()).collect()
    }

    /// The stores that take new files. If none of them is up, those that are down.
    pub(crate) fn writable(&self, state: &State) -> Vec<StoreAddress> {
        let all = state.stores.keys().filter_map(|name| self.address_of(state, name));
        let mut writable: Vec<_> = all.filter(|store| !store.is_read_only).collect();
        if writable.iter().any(|store| self.is_up(&store.name)) {
            writable.retain(|store| self.is_up(&store.name));
        }
        writable
    }

    /// A store on standby takes over while no separate store is up.
    pub(crate) fn takes_new_files(&self, state: &State, name: &StoreId) -> bool {
        takes_new_files(state, name)
            || (state.version >= ClusterVersion::COPIES
                && takes_copies(state, name)
                && !self.up().any(|(other, _)| takes_new_files(state, other)))
    }

    pub(crate) fn is_up(&self, name: &StoreId) -> bool {
        self.tracked.get(name).is_some_and(|tracked| tracked.is_up)
    }

    pub(crate) fn address_of(&self, state: &State, name: &StoreId) -> Option<StoreAddress> {
        let store = state.stores.get(name)?;
        let space = self.tracked.get(name).and_then(|tracked| tracked.space);
        Some(StoreAddress {
            name: name.clone(),
            address: store.address.clone(),
            key: store.key,
            shared_dir: store.shared_dir.clone(),
            is_read_only: !self.takes_new_files(state, name),
            guest_bytes_max: space.map(|space| space.guest_bytes_max),
        })
    }

    pub(crate) fn locations(&self) -> FileLocations {
        let mut locations = FileLocations::default();
        for (name, tracked) in self.up() {
            locations.stores.insert(name.clone());
            for gap in &tracked.gaps {
                let at_peer = locations.gaps.entry(gap.peer.clone()).or_default();
                at_peer.insert(gap.folder.clone(), gap.missing_bytes);
            }
            for transfer in &tracked.transfers {
                let at_site = locations.transfers.entry(transfer.to.clone()).or_default();
                at_site.insert(transfer.folder.clone(), transfer.clone());
            }
        }
        locations
    }
}

/// The folders in the store's inventory that the log does not have there.
pub(super) fn unrecorded_folders(
    state: &State,
    name: &StoreId,
    report: &StoreReport,
) -> Vec<FolderId> {
    let page =
        report.page.iter().filter(|_| is_in_era(state, report) && state.stores.contains(name));
    let listed = page.flat_map(|page| &page.folders);
    listed.filter(|id| !is_recorded(state, name, id)).cloned().collect()
}

fn is_recorded(state: &State, name: &StoreId, id: &FolderId) -> bool {
    state.folders.get(id).is_some_and(|folder| folder.stores.contains(name))
}

fn is_in_era(state: &State, report: &StoreReport) -> bool {
    report.era == store_era(state)
}

/// The folders in the page's range that the log has in the store, and the page does not.
fn lost_folders(state: &State, name: &StoreId, page: &InventoryPage) -> Option<LoseFolders> {
    let first = page.after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
    let range = state.folders.range::<FolderId, _>((first, Bound::Unbounded));
    let range = range.take_while(|(id, _)| page.is_last || Some(*id) <= page.folders.last());
    let expected = range.filter(|(_, it)| it.stores.contains(name) && it.recorded_in <= page.as_of);
    let lost = expected.map(|(id, _)| id).filter(|id| page.folders.binary_search(id).is_err());
    let folders: Vec<FolderId> = lost.take(PAGE_FOLDERS_MAX).cloned().collect();
    (!folders.is_empty()).then(|| LoseFolders { store: name.clone(), folders, as_of: page.as_of })
}
