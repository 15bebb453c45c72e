//! The files that have too few copies. These functions read every folder of the site, and need no
//! lock on the leader.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cell::LazyCell;

use federation_state::rules::files::copies::{COPIES, is_kept_by, wanted_copies};
use federation_state::rules::files::logs::is_recent_log;
use federation_state::rules::files::space::FoldersInUse;
use federation_state::state::State;
use specs::id::StoreId;
use specs::unit::Timestamp;
use specs::wire::client::{SingleCopies, StoreView};

use crate::leader::files::copy_targets::has_free_space;

/// Counts each folder with fewer than two copies in stores that are up. A busy store fills up with
/// files that it may evict, so these count only while there is space for their second copy.
pub fn mark_single_copies(state: &State, views: &mut [StoreView], at: Timestamp) {
    let up: Vec<StoreView> = views.iter().filter(|view| view.is_up).cloned().collect();
    let mut counts = count_single_copies(state, &up, at);
    for view in views {
        let failure = view.single_copies.take().map(|it| it.obstacle);
        let Some(mut copies) = counts.remove(&view.store.name) else { continue };
        if !view.is_up {
            copies.obstacle = "the store is down".into();
        } else if up.len() < COPIES {
            copies.obstacle = "no other store is up".into();
        } else if let Some(failure) = failure {
            copies.obstacle = failure;
        }
        view.single_copies = Some(copies);
    }
}

fn count_single_copies<'a>(
    state: &'a State,
    up: &[StoreView],
    at: Timestamp,
) -> BTreeMap<&'a StoreId, SingleCopies> {
    let mut counts: BTreeMap<&StoreId, SingleCopies> = BTreeMap::new();
    if wanted_copies(state) < COPIES {
        return counts;
    }
    let in_use = LazyCell::new(|| FoldersInUse::of(state));
    for (id, folder) in state.folders.iter() {
        // A store with a new disk is up before its inventory has corrected the log.
        let filled = up.iter().filter(|view| view.used_bytes > 0 || folder.bytes == 0);
        let mut live =
            folder.stores.iter().filter(|name| filled.clone().any(|it| it.store.name == **name));
        let holder = live.next().or(folder.stores.first());
        let Some(holder) = holder.filter(|_| live.next().is_none()) else { continue };
        let mut others = up.iter().filter(|view| view.store.name != *holder);
        let lacks_space = up.len() >= COPIES
            && !others.any(|view| has_free_space(view.used_bytes, view.space, folder.bytes));
        if lacks_space && !in_use.protects(id, folder, at) && !is_recent_log(state, folder, at) {
            continue;
        }
        let count = counts.entry(holder).or_default();
        count.folders += 1;
        count.bytes = count.bytes.saturating_add(folder.bytes);
        if count.obstacle.is_empty() && folder.stores.len() >= COPIES {
            count.obstacle = "the store with the other copy is down".into();
        } else if count.obstacle.is_empty() && lacks_space {
            count.obstacle = "the other stores lack the space".into();
        }
    }
    counts
}

/// The files of a store that none of `keepers` has. They prevent its removal.
#[must_use]
pub fn last_live_copies(state: &State, keepers: &[StoreId], name: &StoreId) -> SingleCopies {
    let held = state.folders.values().filter(|folder| folder.stores.contains(name));
    let mut count = SingleCopies::default();
    for folder in held.filter(|folder| !is_kept_by(folder, keepers)) {
        count.folders += 1;
        count.bytes = count.bytes.saturating_add(folder.bytes);
    }
    count
}
