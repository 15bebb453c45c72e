//! The catalog's operations on the folders that it keeps for other homes.

use std::collections::BTreeSet;

use fabric_files::manifest::Manifest;
use fabric_files::protocol::scope_of;
use specs::id::SiteId;
use specs::job::files::FolderId;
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
        self.interrupted.retain(|id, manifest| {
            !self.folders.contains_key(id)
                && keys_of(id, manifest).any(|key| self.orphans.contains_key(&key))
        });
        self.interrupted.keys().cloned().collect()
    }

    /// Call this before the input of a guest loses its record or its last write.
    pub(super) fn note_interruption(&mut self, id: &FolderId) {
        if let Some(manifest) = self.guest_inputs.manifest(id) {
            self.interrupted.insert(id.clone(), manifest.clone());
        }
    }

    /// Deletes the blocks that the folder's interrupted transfer has left.
    pub(crate) fn delete_interrupted(&mut self, id: &FolderId) {
        let Some(manifest) = self.interrupted.remove(id) else { return };
        for key in keys_of(id, &manifest) {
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

fn keys_of(id: &FolderId, manifest: &Manifest) -> impl Iterator<Item = BlockKey> {
    let scope = scope_of(id);
    manifest.blocks().map(move |block| BlockKey { scope, digest: block.digest })
}

/// A confirmation keeps only an upload. Checkpoints and results are rarely read after a day.
fn age(held: &HeldFolder, now: Instant) -> Millis {
    let is_upload = held.folder.id.job.is_none();
    now.since(if is_upload { held.used_at.max(held.confirmed_at) } else { held.used_at })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use specs::id::JobId;
    use specs::job::files::{Digest, Folder};

    use super::*;

    #[test]
    fn a_confirmation_renews_an_upload_and_no_checkpoint() {
        for (job, expected) in [(None, Millis(1)), (Some(JobId(1)), Millis(100))] {
            let home = "berlin".parse().unwrap();
            let id =
                FolderId { home, account: "ada".parse().unwrap(), job, digest: Digest::default() };
            let held = HeldFolder {
                folder: Folder { id, bytes: 0, files: 0 },
                manifest: Arc::new(Manifest { listing: Vec::new(), content: Vec::new() }),
                parts: Vec::new(),
                used_at: Instant::ZERO,
                confirmed_at: Instant(99),
                keep_until: Instant::ZERO,
            };
            assert_eq!(age(&held, Instant(100)), expected);
        }
    }
}
