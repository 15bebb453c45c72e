//! The folders that other homes have sent for their jobs, and the space that they use together.

use std::collections::BTreeMap;
use std::sync::Arc;

use fabric_files::manifest::Manifest;
use fabric_files::protocol::scope_of;
use specs::job::files::FolderId;

use crate::catalog::{BlockKey, space_of};

/// A block that several folders share counts once, as on the disk.
#[derive(Default)]
pub(crate) struct GuestInputs {
    folders: BTreeMap<FolderId, CountedFolder>,
    blocks: BTreeMap<BlockKey, CountedBlock>,
    bytes: u64,
}

specs::collections!(GuestInputs: folders, blocks);

struct CountedFolder {
    manifest: Arc<Manifest>,
    bytes: u64,
}

struct CountedBlock {
    bytes: u64,
    references: u32,
}

impl GuestInputs {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The space of the selected folders, as if they shared no block.
    pub(crate) fn bytes_of(&self, is_selected: impl Fn(&FolderId) -> bool) -> u64 {
        let selected = self.folders.iter().filter(|(id, _)| is_selected(id));
        selected.map(|(_, folder)| folder.bytes).sum()
    }

    pub(crate) fn manifest(&self, id: &FolderId) -> Option<&Arc<Manifest>> {
        self.folders.get(id).map(|folder| &folder.manifest)
    }

    pub(crate) fn contains(&self, id: &FolderId) -> bool {
        self.folders.contains_key(id)
    }

    pub(crate) fn insert(&mut self, id: &FolderId, manifest: &Arc<Manifest>) {
        let bytes = manifest.blocks().map(space_of).sum();
        if self
            .folders
            .insert(id.clone(), CountedFolder { manifest: manifest.clone(), bytes })
            .is_some()
        {
            return;
        }
        let scope = scope_of(id);
        for block in manifest.blocks() {
            let key = BlockKey { scope, digest: block.digest };
            let counted = self.blocks.entry(key).or_insert_with(|| {
                self.bytes += space_of(block);
                CountedBlock { bytes: space_of(block), references: 0 }
            });
            counted.references += 1;
        }
    }

    pub(crate) fn remove(&mut self, id: &FolderId) {
        let Some(CountedFolder { manifest, .. }) = self.folders.remove(id) else { return };
        let scope = scope_of(id);
        for key in manifest.blocks().map(|block| BlockKey { scope, digest: block.digest }) {
            let Some(counted) = self.blocks.get_mut(&key) else { continue };
            counted.references -= 1;
            if counted.references == 0 {
                self.bytes -= counted.bytes;
                self.blocks.remove(&key);
            }
        }
    }
}
