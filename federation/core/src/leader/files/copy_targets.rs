//! Which copies of a folder count, which store gets the next one, and which one is surplus.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use federation_state::rules::files::copies::{COPIES, wanted_copies};
use federation_state::rules::files::stores::{is_orphaned, is_standby};
use federation_state::state::{State, Store, StoredFolder};
use specs::id::StoreId;
use specs::job::files::FolderId;
use specs::random::Rng;
use specs::site::each_address;
use specs::unit::{Instant, Millis};
use specs::wire::store::StoreSpace;

use super::stores::{SILENCE_MAX, TrackedStore, TrackedStores};

/// A store is given up after a node lease of silence, but not sooner than this.
const LOST_AFTER_MIN: Millis = Millis(10_000);
/// Copies of files that may be evicted leave this part of a store free.
const HEADROOM_DIVISOR: u64 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Liveness {
    Up,
    /// It has not had the time to report to this leader, or to record its folders after a restore.
    Awaited,
    /// It may return soon, so its copies are not all replaced yet.
    Down,
    /// It is down, and its controller was removed.
    Orphaned,
    Lost,
}

/// How unlikely it is that two stores fail together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Separation {
    None,
    Address,
    Machine,
}

/// The site's stores at one moment.
pub(super) struct CopyTargets<'a> {
    pub(super) state: &'a State,
    pub(super) now: Instant,
    pub(super) wanted: usize,
    pub(super) stores: BTreeMap<&'a StoreId, StoreStatus<'a>>,
}

#[derive(Clone, Copy)]
pub(super) struct StoreStatus<'a> {
    pub(super) name: &'a StoreId,
    pub(super) record: &'a Store,
    pub(super) tracked: Option<&'a TrackedStore>,
    pub(super) liveness: Liveness,
    is_standby: bool,
}

impl<'a> CopyTargets<'a> {
    /// `reign` is when the leader began to lead.
    pub(super) fn new(
        state: &'a State,
        all: &'a TrackedStores,
        reign: Instant,
        now: Instant,
    ) -> Self {
        let lost_after = state.terms().node_lease.max(LOST_AFTER_MIN);
        let stores = state.stores.iter().map(|(name, record)| {
            let tracked = all.get(name);
            let silence = now.since(tracked.map_or(reign, |it| it.heard_at));
            let liveness = if silence < SILENCE_MAX {
                if tracked.is_some_and(|it| it.is_in_era) {
                    Liveness::Up
                } else {
                    Liveness::Awaited
                }
            } else if silence >= lost_after {
                Liveness::Lost
            } else if is_orphaned(state, name) {
                Liveness::Orphaned
            } else {
                Liveness::Down
            };
            let is_standby = is_standby(state, record);
            (name, StoreStatus { name, record, tracked, liveness, is_standby })
        });
        Self { state, now, wanted: wanted_copies(state), stores: stores.collect() }
    }

    /// The stores that have the folder, and whose liveness is `worst` or better.
    pub(super) fn holders(
        &self,
        folder: &StoredFolder,
        worst: Liveness,
    ) -> impl Iterator<Item = StoreStatus<'a>> + Clone {
        let all = folder.stores.iter().filter_map(|name| self.stores.get(name).copied());
        all.filter(move |store| store.liveness <= worst)
    }

    /// A restored log may name copies that were dropped after the backup.
    pub(super) fn are_copies_confirmed(&self, folder: &StoredFolder) -> bool {
        let mut holders = self.holders(folder, Liveness::Up).filter_map(|store| store.tracked);
        self.state.last_restore.is_none() || holders.all(TrackedStore::has_full_inventory)
    }

    /// The [`CopyTargets::holders`] that are not being removed.
    pub(super) fn keepers(&self, folder: &StoredFolder, worst: Liveness) -> Vec<StoreStatus<'a>> {
        self.holders(folder, worst).filter(|store| !store.record.is_draining).collect()
    }

    /// The stores in which another copy would make the folder safer, the best one last. The folders
    /// of one job or account prefer the same store, because they share blocks.
    pub(super) fn candidates(
        &self,
        id: &FolderId,
        folder: &StoredFolder,
        keepers: &[StoreStatus<'a>],
    ) -> Vec<StoreStatus<'a>> {
        let is_short = keepers.len() < self.wanted;
        let present = widest_separation(keepers);
        let may_move = self.wanted == COPIES
            && present < Some(Separation::Machine)
            && keepers
                .iter()
                .all(|store| store.liveness == Liveness::Up && store.boot_id().is_some());
        if !is_short && !may_move {
            return Vec::new();
        }
        let mut candidates: Vec<_> = self.stores.values().copied().collect();
        candidates.retain(|store| {
            store.is_receiving()
                && !folder.stores.contains(store.name)
                && (is_short || store.separation_from(keepers) > present)
        });
        candidates.sort_by_cached_key(|store| {
            let pairing = format!("{} {:?} {:?} {}", id.account, id.job, folder.stores, store.name);
            Preference {
                separation: store.separation_from(keepers),
                has_free_space: store.has_free_space(folder.bytes),
                is_active: !store.is_standby,
                hash: Rng::of(0, &pairing).draw(),
            }
        });
        candidates
    }
}

/// Greater is better.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Preference {
    separation: Option<Separation>,
    has_free_space: bool,
    is_active: bool,
    hash: u64,
}

impl StoreStatus<'_> {
    pub(super) fn is_receiving(&self) -> bool {
        self.liveness == Liveness::Up && !self.record.is_draining
    }

    pub(super) fn has_free_space(&self, bytes: u64) -> bool {
        self.tracked.is_some_and(|it| has_free_space(it.used_bytes, it.space, bytes))
    }

    fn separation_from(&self, others: &[Self]) -> Option<Separation> {
        others.iter().map(|other| self.separation(other)).max()
    }

    fn separation(&self, other: &Self) -> Separation {
        if self.boot_id().zip(other.boot_id()).is_some_and(|(own, other)| own != other) {
            return Separation::Machine;
        }
        if self.host() == other.host() { Separation::None } else { Separation::Address }
    }

    fn boot_id(&self) -> Option<&str> {
        self.tracked.map(|it| it.boot_id.as_str()).filter(|id| !id.is_empty())
    }

    fn host(&self) -> Option<&str> {
        each_address(&self.record.address).next()?.rsplit_once(':').map(|(host, _)| host)
    }
}

/// True if a store takes that much without evicting anything, and stays well below its limit.
pub(crate) fn has_free_space(used_bytes: u64, space: Option<StoreSpace>, bytes: u64) -> bool {
    space.is_none_or(|space| {
        let headroom = used_bytes.saturating_add(space.available_bytes) / HEADROOM_DIVISOR;
        space.available_bytes >= bytes.saturating_add(headroom)
    })
}

/// The position of the copy that is needed least, if there are too many.
pub(super) fn surplus_copy(keepers: &[StoreStatus<'_>]) -> Option<usize> {
    if keepers.len() <= COPIES {
        return None;
    }
    (0..keepers.len()).max_by_key(|position| {
        let mut rest = keepers.to_vec();
        let dropped = rest.remove(*position);
        (widest_separation(&rest), dropped.is_standby)
    })
}

fn widest_separation(stores: &[StoreStatus<'_>]) -> Option<Separation> {
    stores.iter().filter_map(|store| store.separation_from(stores)).max()
}
