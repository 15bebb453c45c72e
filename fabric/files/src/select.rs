//! Joins the parts that the nodes of a gang have sent, and selects a path from them.

use std::collections::{BTreeMap, BTreeSet, btree_map};

use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::NodeId;

use crate::manifest::{Entry, EntryKind};
use crate::pack::starts;
use crate::path;

/// The checked entries of one node's folder.
#[derive(Debug, Clone, Copy)]
pub struct PartListing<'a> {
    pub node: Option<&'a NodeId>,
    pub entries: &'a [Entry],
}

/// What happens if two parts have different entries with one path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnConflict {
    Fail,
    KeepFirst,
}

#[derive(Debug, Clone)]
pub struct SelectedEntry {
    /// With its path relative to the selected one.
    pub entry: Entry,
    /// The position of its part.
    pub part: usize,
    /// The offset of a file in the content of its part.
    pub(crate) start: u64,
}

#[derive(Debug, Default)]
pub struct Selection {
    /// Ordered by path. The first has the empty path, unless the whole folder is selected.
    pub entries: Vec<SelectedEntry>,
    /// Links that lead outside the selected path, and are left out.
    pub skipped_links: Vec<Vec<u8>>,
}

impl Selection {
    /// The path `from` in the union of the parts. It has no entries if no part has the path.
    ///
    /// # Errors
    /// `conflict`, with the path and both nodes.
    pub fn of(
        parts: &[PartListing<'_>],
        from: &[u8],
        on_conflict: OnConflict,
    ) -> Result<Self, Fault> {
        let mut selected: BTreeMap<&[u8], SelectedEntry> = BTreeMap::new();
        let mut skipped_links = BTreeSet::new();
        for (part, listing) in parts.iter().enumerate() {
            let starts = starts(listing.entries.iter().map(|entry| entry.bytes));
            for (entry, start) in listing.entries.iter().zip(starts) {
                let Some(rest) = path::below(&entry.path.0, from) else { continue };
                // Its directory may have lost a conflict with a file or a link.
                if !rest.is_empty() && !is_directory(&selected, path::parent(rest), from) {
                    continue;
                }
                let Some(moved) = relative_entry(entry, rest, from) else {
                    skipped_links.insert(entry.path.0.clone());
                    continue;
                };
                match selected.entry(rest) {
                    btree_map::Entry::Vacant(place) => {
                        place.insert(SelectedEntry { entry: moved, part, start });
                    }
                    btree_map::Entry::Occupied(first) => {
                        if on_conflict == OnConflict::Fail && !is_same(&first.get().entry, &moved) {
                            return Err(conflict(
                                entry,
                                parts[first.get().part].node,
                                listing.node,
                            ));
                        }
                    }
                }
            }
        }
        let skipped_links = skipped_links.into_iter().collect();
        Ok(Self { entries: selected.into_values().collect(), skipped_links })
    }

    /// True if the selected path is one file.
    #[must_use]
    pub fn is_file(&self) -> bool {
        let first = self.entries.first().map(|first| &first.entry);
        first.is_some_and(|entry| entry.path.0.is_empty() && entry.kind == EntryKind::File)
    }
}

fn is_directory(selected: &BTreeMap<&[u8], SelectedEntry>, rest: &[u8], from: &[u8]) -> bool {
    let is_whole_folder = from.is_empty() && rest.is_empty();
    is_whole_folder || selected.get(rest).is_some_and(|it| it.entry.kind == EntryKind::Directory)
}

/// The entry with its path `rest` below `from`. None for a link that leads outside `from`.
fn relative_entry(entry: &Entry, rest: &[u8], from: &[u8]) -> Option<Entry> {
    let mut moved = Entry { path: Blob(rest.to_vec()), ..entry.clone() };
    if entry.kind != EntryKind::Link {
        return Some(moved);
    }
    if rest.is_empty() {
        return None;
    }
    if !path::is_safe_link(rest, &entry.target.0) {
        // A checked target has no `..` after a name, so other links do not matter.
        let destination = path::resolve_link(from, rest, &entry.target.0, |_| None)?;
        moved.target = Blob(path::relative_target(rest, &destination));
    }
    Some(moved)
}

fn is_same(one: &Entry, other: &Entry) -> bool {
    one.kind == other.kind && one.digest == other.digest && one.target == other.target
}

fn conflict(entry: &Entry, first: Option<&NodeId>, second: Option<&NodeId>) -> Fault {
    let [first, second] = [first, second].map(|node| node.map_or("an upload", NodeId::as_str));
    let path = path::display(&entry.path.0);
    Fault::new(
        FaultCode::Conflict,
        format!("{first} and {second} have written different files at `{path}`"),
    )
}
