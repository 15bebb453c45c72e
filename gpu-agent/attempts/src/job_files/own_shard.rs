//! What a node gets with `restore: own`: its shard as it was saved, and the first shard's common
//! files at the paths that its own lacks.
//!
//! Such a shard is complete by itself: its node sends all files again and marks no deletion.
//! Otherwise every node would have to read the listings of all others for their marks.

use std::collections::{BTreeMap, BTreeSet};

use fabric_files::manifest::EntryKind;
use fabric_files::path;
use fabric_files::select::{OnConflict, PartListing, SelectedEntry, Selection};
use specs::fault::Fault;
use specs::job::files::OwnRestore;

/// `parts` are the first shard and, last, the node's own.
pub(super) fn select(parts: &[PartListing<'_>], restore: &OwnRestore) -> Result<Selection, Fault> {
    let Some((own, first)) = parts.split_last() else { return Ok(Selection::default()) };
    let mut by_path = BTreeMap::new();
    for mut selected in Selection::of(&[*own], b"", OnConflict::KeepFirst)?.entries {
        selected.part = first.len();
        // Any other node may have its own file at this path.
        selected.is_private = selected.entry.kind != EntryKind::Directory;
        by_path.insert(selected.entry.path.0.clone(), selected);
    }
    for selected in common_entries(first, restore)? {
        let parent = path::parent(&selected.entry.path.0);
        let parent_kind = by_path.get(parent).map(|it| it.entry.kind);
        if parent.is_empty() || parent_kind == Some(EntryKind::Directory) {
            by_path.entry(selected.entry.path.0.clone()).or_insert(selected);
        }
    }
    Ok(Selection { entries: by_path.into_values().collect(), ..Selection::default() })
}

/// The common files and links, and the directories above them, ordered by path.
fn common_entries(
    first: &[PartListing<'_>],
    restore: &OwnRestore,
) -> Result<Vec<SelectedEntry>, Fault> {
    let mut entries = Selection::of(first, b"", OnConflict::KeepFirst)?.entries;
    let mut paths = BTreeSet::new();
    for SelectedEntry { entry, .. } in &entries {
        let path = entry.path.0.as_slice();
        if entry.kind != EntryKind::Directory && restore.is_common(path) {
            paths.extend(path::ancestors(path).chain([path]).map(<[u8]>::to_vec));
        }
    }
    entries.retain(|selected| paths.contains(&selected.entry.path.0));
    Ok(entries)
}
