//! The folders of a node's earlier shards. Many trainers delete an old checkpoint's folder on their
//! first node only, and the shards that other nodes have in it must not come back.
//!
//! Nodes identify a folder by its path, and by the label of the checkpoint that last changed it.
//! If they disagree, as after a restart of an agent, the folder stays.

use std::collections::{BTreeMap, VecDeque};

use fabric_files::manifest::{Entry, EntryKind};
use fabric_files::marks::MarkKind;
use fabric_files::path;
use fabric_files::scan::ScannedEntry;

/// Most deletions that a shard repeats.
const DELETIONS_MAX: usize = 256;

#[derive(Default)]
pub(super) struct SavedFolders {
    present: BTreeMap<Vec<u8>, SavedFolder>,
    /// The oldest first.
    deletions: VecDeque<DeletedFolder>,
}

struct DeletedFolder {
    path: Vec<u8>,
    label: String,
}

#[derive(Default)]
struct SavedFolder {
    /// The sum of the change times of the folder and of all below it.
    fingerprint: u64,
    label: String,
}

impl SavedFolders {
    /// Returns the marks of the shard with these entries.
    pub(super) fn handle_shard(&mut self, label: &str, entries: &[ScannedEntry]) -> Vec<Entry> {
        let before = std::mem::replace(&mut self.present, folders_of(entries));
        let mut marks = Vec::new();
        for (path, folder) in &mut self.present {
            let unchanged = before.get(path).filter(|it| it.fingerprint == folder.fingerprint);
            unchanged.map_or(label, |it| &it.label).clone_into(&mut folder.label);
            if folder.label != label {
                marks.push(MarkKind::Saved.entry(path, &folder.label));
            }
        }
        for (path, folder) in before {
            if !self.present.contains_key(&path) && self.present.contains_key(path::parent(&path)) {
                self.deletions.push_back(DeletedFolder { path, label: folder.label });
            }
        }
        // A job may use a label again.
        self.deletions.retain(|deletion| deletion.label != label);
        self.deletions.drain(..self.deletions.len().saturating_sub(DELETIONS_MAX));
        marks.extend(self.deletions.iter().map(|it| MarkKind::Deleted.entry(&it.path, &it.label)));
        marks
    }
}

fn folders_of(entries: &[ScannedEntry]) -> BTreeMap<Vec<u8>, SavedFolder> {
    let mut folders: BTreeMap<Vec<u8>, SavedFolder> = BTreeMap::new();
    for ScannedEntry { entry, changed, .. } in entries {
        let path = entry.path.0.as_slice();
        if entry.kind == EntryKind::Directory {
            folders.insert(path.to_vec(), SavedFolder::default());
        }
        for above in path::ancestors(path).chain([path]) {
            if let Some(folder) = folders.get_mut(above) {
                folder.fingerprint = folder.fingerprint.wrapping_add(*changed);
            }
        }
    }
    folders
}
