//! What a node of a gang says about files that it has not written. Every node starts with the whole
//! checkpoint, so its entries alone do not tell which copy is current, or what was deleted.
//!
//! A mark is an empty directory in [`MARKS`], because released stores refuse a listing with an
//! unknown field. Its name is `<kind>-<digest of the path>-<digest of a label>`.

use std::collections::{BTreeMap, BTreeSet};

use specs::codec::Blob;

use crate::block::digest;
use crate::manifest::{Entry, EntryKind};
use crate::path;

/// A reserved name at the top of a folder. It is never selected.
pub const MARKS: &[u8] = b".spillway-marks";
const KEY_DIGITS: usize = 32;
const MARK_MODE: u32 = 0o700;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MarkKind {
    /// The entry is as it was restored.
    Restored,
    /// The same, and other nodes were given other content at this path.
    Private,
    /// A restored file has this path instead of its first one.
    Moved,
    /// The directory has not changed since the checkpoint with the label.
    Saved,
    /// The node has deleted the entry that was restored or, with a label, saved then.
    Deleted,
    /// The file is as it was in the job's inputs.
    Input,
}

/// Where an entry comes from. Of two entries with one path, the first in this order counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    Written,
    Moved,
    Private,
    Restored,
    Input,
    EarlierAttempt,
}

/// What any of some parts has deleted.
pub struct Deletions<'a>(BTreeSet<MarkTarget<'a>>);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct MarkTarget<'a> {
    path: &'a str,
    label: &'a str,
}

struct Mark<'a> {
    kind: MarkKind,
    target: MarkTarget<'a>,
}

impl MarkKind {
    const ALL: [Self; 6] =
        [Self::Restored, Self::Private, Self::Moved, Self::Saved, Self::Deleted, Self::Input];

    /// The entry that marks the path. The label of the restored checkpoint is empty.
    #[must_use]
    pub fn entry(self, path: &[u8], label: &str) -> Entry {
        let name = format!("{}-{}-{}", self.as_str(), key(path), key(label.as_bytes()));
        directory(path::join(MARKS, name.as_bytes()))
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Restored => "restored",
            Self::Private => "private",
            Self::Moved => "moved",
            Self::Saved => "saved",
            Self::Deleted => "deleted",
            Self::Input => "input",
        }
    }
}

/// Adds marks to the entries of a scan, which stay ordered by path.
pub fn add(entries: &mut Vec<Entry>, marks: Vec<Entry>) {
    if marks.is_empty() {
        return;
    }
    entries.retain(|entry| entry.path.0 != MARKS);
    entries.push(directory(MARKS.to_vec()));
    entries.extend(marks);
    entries.sort_by(|one, other| one.path.0.cmp(&other.path.0));
    entries.dedup_by(|one, other| one.path == other.path);
}

impl<'a> Deletions<'a> {
    pub fn of(parts: impl Iterator<Item = &'a [Entry]>) -> Self {
        let deleted = parts.flat_map(marks_in).filter(|mark| mark.kind == MarkKind::Deleted);
        Self(deleted.map(|mark| mark.target).collect())
    }

    /// True if a node has deleted what it had restored at the path, or a directory above it.
    #[must_use]
    pub fn contains(&self, path: &[u8]) -> bool {
        let mut keys = path::ancestors(path).chain([path]).map(key);
        !self.0.is_empty() && keys.any(|key| self.0.contains(&MarkTarget { path: &key, label: "" }))
    }

    /// The origin of each entry of one part; none if another node has deleted it.
    pub(crate) fn origins(&self, entries: &[Entry]) -> Vec<Option<Origin>> {
        let mut marked = BTreeMap::new();
        let mut outdated = BTreeSet::new();
        for Mark { kind, target } in marks_in(entries) {
            let origin = match kind {
                MarkKind::Restored => Origin::Restored,
                MarkKind::Private => Origin::Private,
                MarkKind::Moved => Origin::Moved,
                MarkKind::Input => Origin::Input,
                MarkKind::Saved if self.0.contains(&target) => {
                    outdated.insert(target.path);
                    continue;
                }
                MarkKind::Saved | MarkKind::Deleted => continue,
            };
            marked.insert(target.path, origin);
        }
        let mut origins = vec![Some(Origin::Written); entries.len()];
        if marked.is_empty() && outdated.is_empty() {
            return origins;
        }
        let mut parents = BTreeSet::new();
        for (entry, place) in entries.iter().zip(&mut origins).rev() {
            let path = entry.path.0.as_slice();
            let origin = marked.get(key(path).as_str()).copied().unwrap_or(Origin::Written);
            let is_restored = matches!(origin, Origin::Restored | Origin::Private | Origin::Input);
            let is_deleted = path::ancestors(path).chain([path]).map(key).any(|key| {
                outdated.contains(key.as_str())
                    || (is_restored && self.0.contains(&MarkTarget { path: &key, label: "" }))
            });
            *place = (!is_deleted || parents.contains(path)).then_some(origin);
            if place.is_some() {
                parents.insert(path::parent(path));
            }
        }
        origins
    }
}

fn marks_in(entries: &[Entry]) -> impl Iterator<Item = Mark<'_>> {
    entries.iter().filter_map(|entry| {
        let mut words = std::str::from_utf8(path::below(&entry.path.0, MARKS)?).ok()?.split('-');
        let name = words.next()?;
        let kind = MarkKind::ALL.into_iter().find(|kind| kind.as_str() == name)?;
        Some(Mark { kind, target: MarkTarget { path: words.next()?, label: words.next()? } })
    })
}

fn key(bytes: &[u8]) -> String {
    if bytes.is_empty() {
        return String::new();
    }
    digest(bytes).to_string()[..KEY_DIGITS].to_owned()
}

fn directory(path: Vec<u8>) -> Entry {
    Entry {
        path: Blob(path),
        kind: EntryKind::Directory,
        mode: MARK_MODE,
        bytes: 0,
        digest: None,
        target: Blob::default(),
        modified: 0,
    }
}
