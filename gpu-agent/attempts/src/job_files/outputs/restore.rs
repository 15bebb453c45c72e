//! Selects the outputs of earlier attempts that a new one starts with. They replace the inputs at
//! their paths, and an input that the job has deleted from its outputs stays deleted.

use std::collections::BTreeSet;

use fabric_files::fetch::RemoteFolder;
use fabric_files::manifest::{Entry, EntryKind};
use fabric_files::marks::Deletions;
use fabric_files::path;
use fabric_files::select::{OnConflict, PartListing, SelectedEntry, Selection};
use specs::codec::Blob;
use specs::fault::Fault;
use specs::wire::parts::EarlierOutputs;

use crate::job_files::outbox::OutboxRecord;

#[derive(Default)]
pub(in super::super) struct RestoredOutputs {
    pub(in super::super) parts: Vec<RemoteFolder>,
    pub(in super::super) selection: Selection,
    /// The entries of the inputs that are unpacked, at their paths in the work folder.
    inputs: Vec<SelectedEntry>,
    /// The paths of the inputs that are not, because the job has deleted them.
    pub(in super::super) deleted: BTreeSet<Vec<u8>>,
}

impl RestoredOutputs {
    /// `parts` are the opened folders of `earlier`.
    pub(in super::super) fn select(
        record: &OutboxRecord,
        earlier: &EarlierOutputs,
        parts: Vec<RemoteFolder>,
    ) -> Result<Self, Fault> {
        let listings =
            Vec::from_iter(parts.iter().map(|it| PartListing { node: None, entries: &it.entries }));
        // A file for standard output is newer than the checkpoint, also inside it.
        let whole = EarlierOutputs { checkpoint_path: None, ..earlier.clone() };
        let on_conflict = OnConflict::KeepOwn(record.rank as usize);
        let mut selection = Selection::with_earlier(&listings, Some(&whole), b"", on_conflict)?;
        let checkpoint = earlier.checkpoint_path.as_deref().map(str::as_bytes);
        selection.entries.retain(|SelectedEntry { entry, is_input, .. }| {
            let path = entry.path.0.as_slice();
            let is_saved = checkpoint.is_some_and(|it| path::below(path, it).is_some());
            let mut streams = record.stream_paths.iter();
            streams.any(|stream| path::below(stream.as_bytes(), path).is_some())
                || (record.rules.restores_outputs && !is_saved && !is_input)
        });
        Ok(Self { parts, selection, ..Self::default() })
    }

    /// Removes what the outputs replace from an input that goes to `to`.
    pub(in super::super) fn reduce_input(
        &mut self,
        record: &OutboxRecord,
        input: &mut Selection,
        to: &[u8],
    ) {
        let rules = record.rules;
        if !rules.restores_outputs && !rules.has_default_results {
            return;
        }
        let marked = self.parts.iter().filter(|_| rules.restores_outputs);
        let deletions = Deletions::of(marked.map(|part| part.entries.as_slice()));
        let checkpoint = record.checkpoint.as_ref().map(|it| it.path.as_bytes());
        input.entries.retain(|selected| {
            let path = path::join(to, &selected.entry.path.0);
            if path.is_empty() || checkpoint.is_some_and(|it| path::below(&path, it).is_some()) {
                return true;
            }
            if let Some(kind) = kind_at(&self.selection, &path) {
                return kind == EntryKind::Directory && selected.entry.kind == kind;
            }
            if deletions.contains(&path) || is_below_file(&self.selection, &path) {
                self.deleted.insert(path);
                return false;
            }
            let entry = Entry { path: Blob(path), ..selected.entry.clone() };
            self.inputs.push(SelectedEntry {
                entry,
                part: 0,
                is_private: false,
                is_input: true,
                start: 0,
            });
            true
        });
    }

    /// Removes the restored files for standard output from the checkpoint.
    pub(in super::super) fn reduce_checkpoint(&self, checkpoint: &mut Selection) {
        checkpoint
            .entries
            .retain(|it| kind_at(&self.selection, &it.entry.path.0) != Some(EntryKind::File));
    }

    /// All entries that are unpacked, ordered by path. An input replaces those before it.
    pub(in super::super) fn unpacked(&mut self) -> Vec<SelectedEntry> {
        let mut entries = self.selection.entries.clone();
        entries.extend(self.inputs.drain(..).rev());
        entries.sort_by(|one, other| one.entry.path.0.cmp(&other.entry.path.0));
        entries.dedup_by(|one, other| one.entry.path == other.entry.path);
        entries
    }

    /// Each node keeps its own version of a file that several have written, so that the results
    /// have the conflict. Fewer nodes cannot.
    pub(in super::super) fn lost_version(&self, nodes: usize) -> Option<String> {
        let mut private = self.selection.entries.iter().filter(|it| it.is_private);
        let file = private.next().filter(|_| self.parts.len() > nodes)?;
        Some(format!(
            "several nodes wrote different files at `{}`, and a later attempt did not get all of them",
            path::display(&file.entry.path.0)
        ))
    }
}

fn kind_at(selection: &Selection, path: &[u8]) -> Option<EntryKind> {
    let position = selection.entries.binary_search_by(|it| it.entry.path.0.as_slice().cmp(path));
    Some(selection.entries[position.ok()?].entry.kind)
}

fn is_below_file(selection: &Selection, path: &[u8]) -> bool {
    let mut above = path::ancestors(path).filter_map(|it| kind_at(selection, it));
    above.any(|kind| kind != EntryKind::Directory)
}
