//! Copies a checkpoint as it was when the job announced it, or finds out that it is not there any
//! more. The job does not wait for the copy.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::sync::Arc;

use fabric_files::directory::Directory;
use fabric_files::manifest::{Entry, EntryKind};
use fabric_files::scan::{Scan, ScannedEntry, SkipReason};
use fabric_files::{marks, path};
use parking_lot::Mutex;
use specs::id::LeaseId;
use specs::job::checkpoint_logs;
use specs::job::files::CheckpointSpec;
use specs::wire::parts::LABEL_BYTES_MAX;

use super::copy::{Copied, await_truncation, copy_entry, modified, skipped_note};
use super::history::{AnnouncedFiles, Damage};
use super::mappings::find_unflushed;
use super::restored::RestoredFiles;
use super::saved_folders::SavedFolders;
use super::watcher::CheckpointWatcher;
use crate::files::Attempts;

/// The time that earlier releases give the restored shards of other nodes, in nanoseconds since
/// 1970. An adopted attempt may have such files.
const FOREIGN_SHARD_TIME: u64 = 1_000_000_000;

/// The state of the file that a job touches.
#[derive(Debug, Clone)]
pub(super) struct Announcement {
    /// In nanoseconds since 1970.
    pub(super) touched: u64,
    content: Vec<u8>,
}

impl Announcement {
    /// Blocks on the disk. Links and special files do not count.
    pub(super) fn read(attempts: &Attempts, lease: LeaseId) -> Option<Self> {
        let directory = Directory::open(&attempts.path(lease)).ok()?;
        let mut paths = Attempts::checkpoint_names().into_iter();
        let mut file = paths.find_map(|path| directory.open_file(path.as_bytes()).ok())?;
        let touched = modified(&file.metadata().ok()?);
        let mut content = Vec::new();
        (&mut file).take(2 * LABEL_BYTES_MAX as u64).read_to_end(&mut content).ok()?;
        // Otherwise the content belongs to a later announcement, which the next call finds.
        (modified(&file.metadata().ok()?) == touched).then_some(Self { touched, content })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.content.trim_ascii().is_empty()
    }

    /// The label of a shard.
    pub(super) fn label(&self) -> Result<String, String> {
        let label = std::str::from_utf8(self.content.trim_ascii()).unwrap_or_default();
        if (1..=LABEL_BYTES_MAX).contains(&label.len()) && !label.contains(char::is_control) {
            return Ok(label.to_owned());
        }
        Err(format!(
            "a sharded checkpoint needs a label: write one line of at most {LABEL_BYTES_MAX} bytes, \
             such as the step, to $SPILLWAY_CHECKPOINT_FILE"
        ))
    }
}

/// A checkpoint whose path is a file is never a log, whatever its name.
pub(super) fn is_log(spec: &CheckpointSpec, path: &[u8]) -> bool {
    path != spec.path.as_bytes() && checkpoint_logs::is_log(path, &spec.logs)
}

/// An announced checkpoint, before its copy.
pub(super) struct AnnouncedCheckpoint {
    pub(super) spec: CheckpointSpec,
    /// See [`Announcement::touched`].
    pub(super) touched: u64,
    /// Empty unless it is a shard.
    pub(super) label: String,
    pub(super) rank: u32,
    pub(super) known: AnnouncedFiles,
    pub(super) restored: RestoredFiles,
    pub(super) saved: Arc<Mutex<SavedFolders>>,
    pub(super) watcher: Option<Arc<CheckpointWatcher>>,
}

/// A complete copy.
pub(super) struct CopiedCheckpoint {
    pub(super) is_unchanged: bool,
    pub(super) bytes: u64,
    /// What was left out.
    pub(super) note: String,
}

impl AnnouncedCheckpoint {
    /// Call this before the copy, with the agent's rights. Blocks on the disk.
    ///
    /// # Errors
    /// Why the checkpoint is discarded.
    pub(super) fn check_mappings(&self, work: &Directory) -> Result<(), String> {
        let roots = std::slice::from_ref(&self.spec.path);
        let entries = Scan::of_roots(work, roots).map_err(|fault| fault.message)?.into_entries();
        let mut later: BTreeSet<&[u8]> = BTreeSet::new();
        let announced = entries.iter().filter(|entry| {
            let is_later = self.is_new(entry) || later.contains(path::parent(&entry.path.0));
            if is_later {
                later.insert(&entry.path.0);
            }
            !is_later && entry.bytes > 0 && !self.is_log(entry)
        });
        let unflushed = find_unflushed(work, announced, self.watcher.as_deref());
        unflushed.map_or(Ok(()), |entry| Err(Damage::Mapped(entry.path.0.clone()).to_string()))
    }

    /// None if it is the checkpoint that was restored. Blocks on the disk.
    ///
    /// # Errors
    /// Why the checkpoint is discarded.
    pub(super) fn copy(
        &self,
        work: &Directory,
        to: &Directory,
    ) -> Result<Option<CopiedCheckpoint>, String> {
        let roots = std::slice::from_ref(&self.spec.path);
        let mut scan = Scan::of_roots(work, roots).map_err(|fault| fault.message)?;
        scan.skipped.retain(|skipped| {
            matches!(skipped.reason, SkipReason::Unreadable(_))
                || !is_log(&self.spec, &skipped.path)
        });
        for entry in scan.entries.iter().map(|scanned| &scanned.entry) {
            if entry.kind == EntryKind::File && !self.is_log(entry) && !self.is_new(entry) {
                await_truncation(work, entry);
            }
        }
        let selected = self.as_announced(work, &self.select(&scan)?);
        let is_unchanged = self.has_only_restored_state(work, &selected);
        let Some(mut entries) = self.entries_to_send(work, selected, is_unchanged)? else {
            return Ok(None);
        };
        // Logs come last: any other file may be overwritten while they are copied.
        entries.sort_by_cached_key(|entry| self.is_log(entry));
        let mut bytes = 0;
        for entry in &entries {
            let path = &entry.path.0;
            let copied = copy_entry(work, to, entry)
                .map_err(|error| format!("cannot copy `{}`: {error}", path::display(path)))?;
            match copied {
                Copied::Unchanged => bytes += entry.bytes,
                Copied::Changed if self.is_log(entry) => bytes += entry.bytes,
                Copied::Changed => return Err(Damage::Changed(path.clone()).to_string()),
                Copied::Missing if self.is_log(entry) || self.is_superseded(path) => {}
                Copied::Missing => return Err(Damage::Deleted(path.clone()).to_string()),
            }
        }
        to.set_times(&entries).map_err(|fault| fault.message)?;
        Ok(Some(CopiedCheckpoint { is_unchanged, bytes, note: skipped_note(&scan.skipped) }))
    }

    /// A directory that has changed since the announcement gets the time of its newest entry.
    /// Otherwise an old checkpoint that is being deleted would look like the latest.
    fn as_announced(&self, work: &Directory, selected: &[&ScannedEntry]) -> Vec<ScannedEntry> {
        let mut newest: BTreeMap<&[u8], u64> = BTreeMap::new();
        let mut entries = Vec::new();
        for scanned in selected.iter().rev() {
            let path = scanned.entry.path.0.as_slice();
            let mut entry = with_restorable_mode(work, scanned);
            if entry.kind == EntryKind::Directory
                && scanned.changed.min(entry.modified) > self.touched
            {
                entry.modified =
                    newest.get(path).copied().or(scanned.created).unwrap_or(self.touched);
            }
            if !self.is_log(&entry) {
                let of_parent = newest.entry(path::parent(path)).or_default();
                *of_parent = entry.modified.max(*of_parent);
            }
            entries.push(ScannedEntry { entry, ..**scanned });
        }
        entries.reverse();
        entries
    }

    /// True if it has files other than logs, and the job has written none of them.
    fn has_only_restored_state(&self, work: &Directory, selected: &[ScannedEntry]) -> bool {
        let compared = self.restored.compare(work, selected.to_vec());
        let files = compared.iter().filter(|it| it.entry.kind != EntryKind::Directory);
        let mut state = files.filter(|it| !self.is_log(&it.entry)).peekable();
        state.peek().is_some() && state.all(|it| it.restored.is_some())
    }

    fn entries_to_send(
        &self,
        work: &Directory,
        mut selected: Vec<ScannedEntry>,
        is_unchanged: bool,
    ) -> Result<Option<Vec<Entry>>, String> {
        let restored = &self.restored;
        if self.spec.is_sharded {
            if !restored.is_gang {
                selected.retain(|it| {
                    it.entry.kind != EntryKind::File || it.entry.modified != FOREIGN_SHARD_TIME
                });
            }
            let of_folders = self.saved.lock().handle_shard(&self.label, &selected);
            let mut entries = restored.share(work, std::slice::from_ref(&self.spec.path), selected);
            if !restored.restores_own {
                marks::add(&mut entries, of_folders);
            }
            return Ok(Some(entries));
        }
        let compared = restored.compare(work, selected);
        if restored.equals(&compared) {
            return Ok(None);
        }
        // Another node may have saved a later step.
        if restored.is_gang && is_unchanged {
            return Err(format!(
                "`{}` had only restored files and logs on this node; announce a checkpoint on the \
                 node that writes it",
                self.spec.path
            ));
        }
        Ok(Some(compared.into_iter().map(|it| it.entry).collect()))
    }

    /// The entries that the checkpoint had when it was announced, and its logs.
    fn select<'a>(&self, scan: &'a Scan) -> Result<Vec<&'a ScannedEntry>, String> {
        let spec = &self.spec;
        let fatal = scan.skipped.iter().find(|skipped| {
            matches!(skipped.reason, SkipReason::Unreadable(_))
                || skipped.path == spec.path.as_bytes()
        });
        if let Some(skipped) = fatal {
            return Err(skipped.to_string());
        }
        let later = self.watcher.as_ref().and_then(|watcher| watcher.damage_of(&self.known));
        if let Some(damage) = self.known.damage.clone().or(later).or_else(|| self.deletion(scan)) {
            return Err(damage.to_string());
        }
        let mut directories: BTreeSet<&[u8]> = BTreeSet::from([&b""[..]]);
        let mut selected = Vec::new();
        for scanned in &scan.entries {
            let entry = &scanned.entry;
            if !directories.contains(path::parent(&entry.path.0)) || self.is_new(entry) {
                continue;
            }
            if self.has_changed(scanned) {
                return Err(Damage::Changed(entry.path.0.clone()).to_string());
            }
            if entry.kind == EntryKind::Directory {
                directories.insert(&entry.path.0);
            }
            selected.push(scanned);
        }
        // A node of a gang need not have a shard.
        if !spec.is_sharded {
            self.check_content(scan, &selected)?;
        }
        Ok(selected)
    }

    /// Logs alone do not replace a checkpoint that had other files, or that of a gang's first node.
    fn check_content(&self, scan: &Scan, selected: &[&ScannedEntry]) -> Result<(), String> {
        let mut files =
            selected.iter().map(|it| &it.entry).filter(|it| it.kind != EntryKind::Directory);
        let content = if files.clone().next().is_none() {
            "no files"
        } else if (self.known.follows_files || self.rank > 0)
            && files.all(|entry| self.is_log(entry))
        {
            "only logs"
        } else {
            return Ok(());
        };
        let reason = format!("`{}` had {content} when it was announced", self.spec.path);
        if scan.skipped.is_empty() {
            return Err(reason);
        }
        Err(format!("{reason}; {}", skipped_note(&scan.skipped)))
    }

    /// An announced file that the scan has not found.
    fn deletion(&self, scan: &Scan) -> Option<Damage> {
        let entries = scan.entries.iter().map(|scanned| &scanned.entry.path.0);
        // The watcher takes a whiteout for a file. If it is late, it has changed that file.
        let entries = entries.chain(&scan.whiteouts);
        let found: BTreeSet<_> = entries.chain(scan.skipped.iter().map(|it| &it.path)).collect();
        let environments =
            Vec::from_iter(scan.skipped.iter().filter(|it| it.reason == SkipReason::Environment));
        let needed = self.known.files.keys().filter(|path| !self.is_superseded(path));
        let mut needed = needed
            .filter(|file| environments.iter().all(|it| path::below(file, &it.path).is_none()));
        needed.find(|path| !found.contains(path)).cloned().map(Damage::Deleted)
    }

    /// True if the entry was created after the announcement, so that it belongs to a later checkpoint.
    fn is_new(&self, entry: &Entry) -> bool {
        let path = &entry.path.0;
        let is_known = self.known.files.contains_key(path) || self.known.directories.contains(path);
        self.known.observed.contains(path::parent(path)) && !is_known && !self.is_log(entry)
    }

    /// A directory that was not observed may have lost an entry with any change.
    fn has_changed(&self, scanned: &ScannedEntry) -> bool {
        let path = &scanned.entry.path.0;
        let may_change = match scanned.entry.kind {
            EntryKind::Directory => {
                self.known.observed.contains(path)
                    || path::below(path, self.spec.path.as_bytes()).is_none()
            }
            EntryKind::File | EntryKind::Link => self.is_log(&scanned.entry),
        };
        scanned.changed > self.touched && !may_change
    }

    fn is_log(&self, entry: &Entry) -> bool {
        entry.kind != EntryKind::Directory && is_log(&self.spec, &entry.path.0)
    }

    fn is_superseded(&self, path: &[u8]) -> bool {
        self.known.files.get(path) == Some(&true)
    }
}

/// Owners do not travel. What another user of the container owns gets its owner's permissions for
/// all users, so that this user can continue in the next attempt.
pub(super) fn with_restorable_mode(work: &Directory, scanned: &ScannedEntry) -> Entry {
    let mut entry = scanned.entry.clone();
    if work.owners().is_some_and(|owners| owners.others.contains(&scanned.owner)) {
        let owner_bits = entry.mode & 0o700;
        entry.mode |= owner_bits >> 3 | owner_bits >> 6;
    }
    entry
}

#[cfg(test)]
mod tests;
