//! The catalog's operations on the folders that it keeps for other homes.

use std::collections::BTreeSet;

use fabric_files::protocol::scope_of;
use specs::id::SiteId;
use specs::job::files::{Digest, FolderId};
use specs::unit::{Instant, Millis};

use super::{BlockKey, Catalog, HeldFolder};

impl Catalog {
    /// The folders of other homes, except for those that are being written or sent home.
    pub(crate) fn guest_copies(&self, own: &SiteId) -> Vec<FolderId> {
        let foreign = self.folders.keys().filter(|id| id.home != *own);
        foreign.filter(|id| !self.pins.contains_key(id)).cloned().collect()
    }

    /// The inputs of guests whose transfers have left blocks since the store's start.
    pub(crate) fn interrupted_inputs(&mut self) -> Vec<FolderId> {
        self.interrupted.retain(|id| {
            let scope = scope_of(id);
            let first = self.orphans.range(BlockKey { scope, digest: Digest::default() }..).next();
            !self.folders.contains_key(id) && first.is_some_and(|(key, _)| key.scope == scope)
        });
        self.interrupted.iter().cloned().collect()
    }

    /// Deletes the rests of all interrupted transfers that may share blocks with this one.
    pub(crate) fn delete_interrupted(&mut self, id: &FolderId) {
        let scope = scope_of(id);
        let from_scope = self.orphans.range(BlockKey { scope, digest: Digest::default() }..);
        let keys = from_scope.map(|(key, _)| *key).take_while(|key| key.scope == scope);
        for key in keys.collect::<Vec<_>>() {
            self.remove_orphan(key);
        }
    }

    /// A lower bound of the space that deleting the unneeded inputs of guests would free.
    pub(crate) fn idle_guest_bytes(&self) -> u64 {
        self.idle_guest_bytes.min(self.guest_bytes())
    }

    pub(crate) fn count_idle_guest_bytes(&mut self, now: Instant) {
        let needed = self.guest_inputs.bytes_of(|id| {
            self.pins.contains_key(id) || self.get(id).is_none_or(|held| held.keep_until >= now)
        });
        self.idle_guest_bytes = self.guest_bytes().saturating_sub(needed);
    }

    /// Records that the homes of these folders still have them.
    pub(crate) fn confirm<'a>(&mut self, ids: impl Iterator<Item = &'a FolderId>, now: Instant) {
        for id in ids {
            if let Some(held) = self.folders.get_mut(id) {
                held.confirmed_at = now;
            }
        }
    }

    /// Deletes the folders of homes that are not in `homes`. Deletes those of other homes, and the
    /// rests of interrupted writes, if they were neither used nor confirmed for `span`.
    pub(crate) fn expire(
        &mut self,
        own: &SiteId,
        homes: &BTreeSet<SiteId>,
        span: Millis,
        now: Instant,
    ) {
        let foreign = self.folders.iter().filter(|(id, _)| id.home != *own);
        let old = foreign.filter(|(id, held)| age(held, now) >= span || !homes.contains(&id.home));
        for id in old.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.delete(&id, now);
        }
        let old = self.orphans.iter().filter(|(_, since)| now.since(**since) >= span);
        for key in old.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.remove_orphan(key);
        }
    }
}

/// A confirmation keeps only an upload. Checkpoints and results are rarely read after a day.
fn age(held: &HeldFolder, now: Instant) -> Millis {
    let is_upload = held.folder.id.job.is_none();
    now.since(if is_upload { held.used_at.max(held.confirmed_at) } else { held.used_at })
}
