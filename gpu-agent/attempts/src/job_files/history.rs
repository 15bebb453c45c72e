//! What has happened at a checkpoint's path, relative to the job's announcements. The state of the
//! files cannot tell this: a deleted file leaves no trace.
//!
//! A *generation* is the time between two announcements that differ in more than logs. The announced
//! checkpoint consists of the names that are older than the current generation.

use std::collections::{BTreeMap, BTreeSet};

use fabric_files::path;

/// The generation of the files that an attempt starts with.
const RESTORED: u64 = 0;

/// It has no logs.
#[derive(Debug)]
pub(super) struct History {
    generation: u64,
    /// Something has changed in this generation.
    has_changes: bool,
    /// Counts repeated announcements too.
    announcements: u64,
    files: BTreeMap<Vec<u8>, FileHistory>,
    directories: BTreeMap<Vec<u8>, DirectoryHistory>,
    /// The announced files that were deleted, with the generations of their names.
    deleted: BTreeMap<Vec<u8>, u64>,
    /// The announced checkpoint has a file whose name the one before it lacked.
    has_new_names: bool,
    /// The first generation that has ended with a file.
    first_with_files: Option<u64>,
    /// The first change that has damaged the announced checkpoint.
    damage: Option<Damage>,
}

#[derive(Debug, Clone, Copy)]
struct FileHistory {
    named_in: u64,
    written_in: u64,
}

#[derive(Debug, Clone, Copy)]
struct DirectoryHistory {
    named_in: u64,
    /// All changes of its entries in later generations are known. None if it is not watched.
    watched_in: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Damage {
    Changed(Vec<u8>),
    Deleted(Vec<u8>),
    Mapped(Vec<u8>),
}

/// What is known of the checkpoint that was announced last. The default knows nothing.
#[derive(Debug, Default)]
pub(super) struct AnnouncedFiles {
    pub(super) generation: u64,
    pub(super) announcements: u64,
    pub(super) damage: Option<Damage>,
    /// An earlier checkpoint, or the restored one, had a file.
    pub(super) follows_files: bool,
    /// Its files, and whether each belongs to an older checkpoint that the job may delete.
    pub(super) files: BTreeMap<Vec<u8>, bool>,
    pub(super) directories: BTreeSet<Vec<u8>>,
    /// The directories whose entries at the time of the announcement are known.
    pub(super) observed: BTreeSet<Vec<u8>>,
}

impl History {
    /// Entries that are added before [`History::begin`] count as restored.
    pub(super) fn new() -> Self {
        Self {
            generation: RESTORED,
            has_changes: false,
            announcements: 0,
            files: BTreeMap::new(),
            directories: BTreeMap::new(),
            deleted: BTreeMap::new(),
            has_new_names: false,
            first_with_files: None,
            damage: None,
        }
    }

    pub(super) fn begin(&mut self) {
        self.end_generation();
        self.has_changes = true;
    }

    fn end_generation(&mut self) {
        if !self.files.is_empty() {
            self.first_with_files.get_or_insert(self.generation);
        }
        self.generation += 1;
    }

    pub(super) fn len(&self) -> usize {
        self.files.len() + self.directories.len() + self.deleted.len()
    }

    /// Call this when events were missed. What is added again counts as new.
    pub(super) fn forget(&mut self) {
        let generation = self.generation + 1;
        *self = Self {
            generation,
            announcements: self.announcements,
            first_with_files: self.first_with_files,
            has_changes: true,
            ..Self::new()
        };
    }

    pub(super) fn handle_announcement(&mut self) {
        self.announcements += 1;
        if !std::mem::take(&mut self.has_changes) {
            return;
        }
        self.has_new_names = self.files.values().any(|file| file.named_in == self.generation);
        self.end_generation();
        self.deleted.clear();
        self.damage = None;
    }

    /// A file was created, written, or replaced by a rename.
    pub(super) fn handle_write(&mut self, path: &[u8]) {
        self.has_changes = true;
        let known = self.files.get(path).map(|file| file.named_in);
        let named_in = known.or(self.deleted.remove(path)).unwrap_or(self.generation);
        if named_in < self.generation {
            self.damage.get_or_insert_with(|| Damage::Changed(path.to_vec()));
        }
        self.files.insert(path.to_vec(), FileHistory { named_in, written_in: self.generation });
    }

    pub(super) fn handle_deletion(&mut self, path: &[u8]) {
        self.has_changes = true;
        let Some(file) = self.files.remove(path).filter(|it| it.named_in < self.generation) else {
            return;
        };
        self.deleted.insert(path.to_vec(), file.named_in);
        if !self.is_superseded(file) {
            self.damage.get_or_insert_with(|| Damage::Deleted(path.to_vec()));
        }
    }

    pub(super) fn handle_new_directory(&mut self, path: &[u8]) {
        self.has_changes = true;
        let directory = DirectoryHistory { named_in: self.generation, watched_in: None };
        self.directories.entry(path.to_vec()).or_insert(directory).watched_in = None;
    }

    /// Call this when no event from before the directory's watch is left in the queue.
    pub(super) fn handle_watched(&mut self, path: &[u8]) {
        if let Some(directory) = self.directories.get_mut(path) {
            directory.watched_in = Some(self.generation);
        }
    }

    /// A directory was deleted, or was renamed with its entries.
    pub(super) fn handle_directory_deletion(&mut self, folder: &[u8]) {
        self.has_changes = true;
        for file in keys_below(&self.files, folder) {
            self.handle_deletion(&file);
        }
        for path in keys_below(&self.directories, folder) {
            let Some(directory) = self.directories.remove(&path) else { continue };
            if directory.named_in < self.generation && !self.is_observed(directory) {
                self.damage.get_or_insert(Damage::Deleted(path));
            }
        }
    }

    /// True if the file is older than the announced checkpoint, and that has names of its own.
    fn is_superseded(&self, file: FileHistory) -> bool {
        self.has_new_names && file.written_in + 1 < self.generation
    }

    fn is_observed(&self, directory: DirectoryHistory) -> bool {
        directory.watched_in.is_some_and(|generation| generation < self.generation)
    }

    /// The damage of the checkpoint that preceded the generation; none once a later one is announced.
    pub(super) fn damage_in(&self, generation: u64) -> Option<Damage> {
        self.damage.clone().filter(|_| generation == self.generation)
    }

    pub(super) fn announced(&self) -> AnnouncedFiles {
        let files = self.files.iter().filter(|(_, file)| file.named_in < self.generation);
        let directories = self.directories.iter().filter(|(_, it)| it.named_in < self.generation);
        let observed = directories.clone().filter(|(_, it)| self.is_observed(**it));
        AnnouncedFiles {
            generation: self.generation,
            announcements: self.announcements,
            damage: self.damage.clone(),
            follows_files: self.first_with_files.is_some_and(|first| first + 1 < self.generation),
            files: files.map(|(path, file)| (path.clone(), self.is_superseded(*file))).collect(),
            observed: observed.map(|(path, _)| path.clone()).collect(),
            directories: directories.map(|(path, _)| path.clone()).collect(),
        }
    }
}

/// The folder and the paths below it.
pub(super) fn keys_below<T>(entries: &BTreeMap<Vec<u8>, T>, folder: &[u8]) -> Vec<Vec<u8>> {
    let candidates = entries.range(folder.to_vec()..).map(|(path, _)| path);
    let candidates = candidates.take_while(|path| path.starts_with(folder));
    candidates.filter(|it| path::below(it, folder).is_some()).cloned().collect()
}

impl std::fmt::Display for Damage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Changed(path) => write!(
                f,
                "`{}` changed after the checkpoint was announced; give each checkpoint new file \
                 names, and list logs in `spec.checkpoint.logs`",
                path::display(path)
            ),
            Self::Mapped(path) => write!(
                f,
                "`{}` may have changed through a memory mapping after the checkpoint was \
                 announced; close the mapping first, or save a copy of the file",
                path::display(path)
            ),
            Self::Deleted(path) => write!(
                f,
                "`{}` was deleted after the checkpoint was announced; delete the files of a \
                 checkpoint only after the next save",
                path::display(path)
            ),
        }
    }
}
