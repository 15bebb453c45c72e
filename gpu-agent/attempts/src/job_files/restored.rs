//! What an attempt found at its checkpoint's path and in its outputs when it started. Such a file
//! does not count as written: one node of a gang sends it again, with a [mark](fabric_files::marks).

use std::collections::{BTreeMap, BTreeSet};

use fabric_files::directory::Directory;
use fabric_files::manifest::{Entry, EntryKind};
use fabric_files::marks::{self, MarkKind};
use fabric_files::path;
use fabric_files::scan::{Scan, ScannedEntry};
use fabric_files::select::SelectedEntry;
use fabric_files::unpack::digest_of;
use specs::codec::Blob;
use specs::fault::Fault;
use specs::job::files::{CheckpointSpec, OwnRestore};

use super::mappings::is_in_memory;

specs::message! {
    /// The default is that of an attempt that started without such files.
    #[derive(Default)]
    pub struct RestoredFiles {
        /// Ordered by path.
        1 => entries: Vec<RestoredEntry>,
        2 => is_gang: bool,
        /// The node has only its own shard, so what it deletes says nothing about the others.
        360 => restores_own: bool,
        /// The inputs that an earlier attempt has deleted from the outputs.
        2000 => deleted_inputs: Vec<Blob>,
    }

    pub struct RestoredEntry {
        /// At the checkpoint's path, a file of an input has no digest.
        1 => entry: Entry,
        /// The time of its inode's last change; zero where a write may leave it as it is.
        2 => changed: u64,
        /// This node sends it again.
        3 => is_own: bool,
        /// Other nodes have other content at its path.
        4 => is_private: bool,
        /// It is an input, and not at the checkpoint's path.
        2000 => is_input: bool,
    }
}

/// An attempt has one list for each.
#[derive(Debug, Clone, Copy)]
pub(super) enum RestoredList {
    Checkpoint,
    Outputs,
}

impl RestoredList {
    pub(super) fn file_name(self) -> &'static str {
        match self {
            Self::Checkpoint => "restored",
            Self::Outputs => "restored-outputs",
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct GangPosition {
    pub(super) rank: usize,
    pub(super) nodes: usize,
}

/// An entry of the work folder, and the restored one that it still is.
pub(super) struct ComparedEntry<'a> {
    pub(super) entry: Entry,
    pub(super) restored: Option<&'a RestoredEntry>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FileStamp {
    modified: u64,
    bytes: u64,
}

impl RestoredFiles {
    /// Lists the checkpoint's path before the job starts. `unpacked` are the restored entries.
    pub(super) fn scan(
        work: &Directory,
        spec: CheckpointSpec,
        unpacked: &[SelectedEntry],
        position: GangPosition,
    ) -> Result<Self, Fault> {
        Self::scan_roots(work, &[spec.path], spec.own_restore.as_ref(), unpacked, position)
    }

    /// Lists the outputs before the job starts. `unpacked` are the restored entries and those of the
    /// inputs, ordered by path. `deleted` are the paths of the other inputs.
    pub(super) fn scan_outputs(
        work: &Directory,
        roots: &[String],
        unpacked: &[SelectedEntry],
        deleted: &BTreeSet<Vec<u8>>,
        position: GangPosition,
    ) -> Result<Self, Fault> {
        let topmost = deleted.iter().filter(|it| !deleted.contains(path::parent(it)));
        let deleted_inputs = topmost.cloned().map(Blob).collect();
        Ok(Self { deleted_inputs, ..Self::scan_roots(work, roots, None, unpacked, position)? })
    }

    fn scan_roots(
        work: &Directory,
        roots: &[String],
        own_restore: Option<&OwnRestore>,
        unpacked: &[SelectedEntry],
        position: GangPosition,
    ) -> Result<Self, Fault> {
        let has_times = work.open_directory(b"").is_ok_and(|top| !is_in_memory(top));
        let entries = Scan::of_roots(work, roots)?.entries.into_iter().map(|scanned| {
            let found = unpacked.binary_search_by(|it| it.entry.path.0.cmp(&scanned.entry.path.0));
            let source = found.ok().map(|index| &unpacked[index]);
            let is_own = if let Some(own) = own_restore {
                // The shard replaces an input at its path, so it has to contain that input. A copy
                // of a common file would hide the first node's later versions.
                let is_common = scanned.entry.kind != EntryKind::Directory
                    && own.is_common(&scanned.entry.path.0);
                position.rank == 0 || source.map_or(!is_common, |it| it.part > 0)
            } else {
                // A job may continue one that had more nodes.
                source.map_or(0, |it| it.part) % position.nodes.max(1) == position.rank
            };
            RestoredEntry {
                entry: Entry { digest: source.and_then(|it| it.entry.digest), ..scanned.entry },
                changed: if has_times { scanned.changed } else { 0 },
                is_own,
                is_private: source.is_some_and(|it| it.is_private),
                is_input: source.is_some_and(|it| it.is_input),
            }
        });
        Ok(Self {
            entries: entries.collect(),
            is_gang: position.nodes > 1,
            restores_own: own_restore.is_some(),
            deleted_inputs: Vec::new(),
        })
    }

    /// Reads a file only if it has the size and time of a restored one, and its inode has changed.
    pub(super) fn compare(
        &self,
        work: &Directory,
        entries: Vec<ScannedEntry>,
    ) -> Vec<ComparedEntry<'_>> {
        let mut by_stamp: BTreeMap<FileStamp, Vec<&RestoredEntry>> = BTreeMap::new();
        for restored in self.entries.iter().filter(|it| it.entry.digest.is_some()) {
            by_stamp.entry(FileStamp::of(&restored.entry)).or_default().push(restored);
        }
        let compared = entries.into_iter().map(|ScannedEntry { entry, changed, .. }| {
            let found = self.entries.binary_search_by(|it| it.entry.path.0.cmp(&entry.path.0));
            let at_path = found.ok().map(|index| &self.entries[index]);
            let restored = at_path.filter(|it| it.is_untouched(&entry, changed)).or_else(|| {
                let alike = by_stamp.get(&FileStamp::of(&entry))?;
                let digest = digest_of(&work.open_file(&entry.path.0).ok()?).ok()?;
                let at_path = at_path.filter(|it| it.entry.modified == entry.modified);
                let mut candidates = at_path.into_iter().chain(alike.iter().copied());
                candidates.find(|it| it.entry.digest == Some(digest))
            });
            ComparedEntry { entry, restored }
        });
        compared.collect()
    }

    /// True if something was restored, and nothing was written, renamed or deleted since.
    pub(super) fn equals(&self, compared: &[ComparedEntry<'_>]) -> bool {
        !compared.is_empty()
            && compared.len() == self.entries.len()
            && compared
                .iter()
                .all(|it| it.restored.is_some_and(|old| old.entry.path == it.entry.path))
    }

    /// This node's share of a scan of `roots`: what it has written, the restored entries that it
    /// sends again, and the marks.
    pub(super) fn share(
        &self,
        work: &Directory,
        roots: &[String],
        scanned: Vec<ScannedEntry>,
    ) -> Vec<Entry> {
        if !self.is_gang || self.entries.is_empty() {
            return scanned.into_iter().map(|it| it.entry).collect();
        }
        let deletions =
            if self.restores_own { Vec::new() } else { self.deletions(roots, &scanned) };
        self.marked_share(work, scanned, deletions, RestoredEntry::mark_at)
    }

    /// The same for outputs. A single node marks its deletions too, because they apply to the inputs.
    pub(super) fn output_share(&self, work: &Directory, scanned: Vec<ScannedEntry>) -> Vec<Entry> {
        let mut deletions = self.deletions(&[String::new()], &scanned);
        deletions.extend(self.deleted_inputs.iter().map(|it| MarkKind::Deleted.entry(&it.0, "")));
        self.marked_share(work, scanned, deletions, |restored, path| {
            let entry = &restored.entry;
            if restored.is_input && entry.path.0 == path && entry.kind != EntryKind::Directory {
                return Some(MarkKind::Input);
            }
            // Without a mark, the versions of several nodes remain a conflict.
            restored.mark_at(path).filter(|mark| self.is_gang && *mark != MarkKind::Private)
        })
    }

    fn marked_share(
        &self,
        work: &Directory,
        scanned: Vec<ScannedEntry>,
        mut new_marks: Vec<Entry>,
        mark_of: impl Fn(&RestoredEntry, &[u8]) -> Option<MarkKind>,
    ) -> Vec<Entry> {
        let mut parents = BTreeSet::new();
        let mut entries = Vec::new();
        for ComparedEntry { entry, restored } in self.compare(work, scanned).into_iter().rev() {
            let path = &entry.path.0;
            let is_foreign = restored.is_some_and(|it| {
                !it.is_own && it.entry.path == entry.path && it.entry.modified == entry.modified
            });
            if is_foreign && !parents.contains(path) {
                continue;
            }
            new_marks
                .extend(restored.and_then(|it| mark_of(it, path)).map(|it| it.entry(path, "")));
            parents.insert(path::parent(path).to_vec());
            entries.push(entry);
        }
        entries.reverse();
        marks::add(&mut entries, new_marks);
        entries
    }

    /// One mark stands for a directory and all below it.
    fn deletions(&self, roots: &[String], scanned: &[ScannedEntry]) -> Vec<Entry> {
        let restored = self.entries.iter().map(|it| it.entry.path.0.as_slice());
        let mut missing: BTreeSet<&[u8]> = restored
            .filter(|it| roots.iter().any(|root| path::below(it, root.as_bytes()).is_some()))
            .collect();
        for present in scanned {
            missing.remove(present.entry.path.0.as_slice());
        }
        let topmost = missing.iter().filter(|it| !missing.contains(path::parent(it)));
        topmost.map(|path| MarkKind::Deleted.entry(path, "")).collect()
    }
}

impl ComparedEntry<'_> {
    /// True if the job has neither changed nor moved it since it was unpacked from an input.
    pub(super) fn is_input(&self) -> bool {
        self.restored.is_some_and(|it| it.is_input && it.entry.path == self.entry.path)
    }
}

impl RestoredEntry {
    /// A directory stays the restored one when its entries change.
    fn is_untouched(&self, entry: &Entry, changed: u64) -> bool {
        let has_stamp = FileStamp::of(&self.entry) == FileStamp::of(entry);
        let is_same = match entry.kind {
            EntryKind::Directory => true,
            EntryKind::Link => has_stamp && self.entry.target == entry.target,
            EntryKind::File => has_stamp && self.changed == changed,
        };
        is_same && self.entry.kind == entry.kind
    }

    fn mark_at(&self, path: &[u8]) -> Option<MarkKind> {
        if self.entry.path.0 != path {
            return (!self.is_private).then_some(MarkKind::Moved);
        }
        Some(if self.is_private { MarkKind::Private } else { MarkKind::Restored })
    }
}

impl FileStamp {
    fn of(entry: &Entry) -> Self {
        Self { modified: entry.modified, bytes: entry.bytes }
    }
}
