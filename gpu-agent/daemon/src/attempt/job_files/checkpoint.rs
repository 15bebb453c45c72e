//! Copies a checkpoint as it was when the job announced it, or finds out that it is not there any
//! more. The job does not wait for the copy.

use std::collections::BTreeSet;
use std::io::Read;

use fabric_files::directory::Directory;
use fabric_files::manifest::{Entry, EntryKind};
use fabric_files::path;
use fabric_files::scan::{Scan, ScannedEntry, SkipReason};
use specs::id::LeaseId;
use specs::job::files::CheckpointSpec;
use specs::wire::parts::LABEL_BYTES_MAX;

use super::copy::{Copied, copy_entry, modified, skipped_note};
use crate::attempt::files::Attempts;

/// The modification time of the restored shards of other nodes, in nanoseconds since 1970. A node
/// does not send such files again.
pub(super) const FOREIGN_SHARD_TIME: u64 = 1_000_000_000;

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

/// Copies the checkpoints of one attempt.
#[derive(Debug, Default)]
pub(super) struct CheckpointCopier {
    /// The files and links that the last scan has found; none before the first.
    known: Option<BTreeSet<Vec<u8>>>,
    /// The time of the announcement before this one.
    previous: u64,
}

/// A complete copy.
pub(super) struct CopiedCheckpoint {
    pub(super) bytes: u64,
    /// What was left out.
    pub(super) note: String,
}

impl CheckpointCopier {
    /// Blocks on the disk.
    ///
    /// # Errors
    /// Why the checkpoint is discarded.
    pub(super) fn copy(
        &mut self,
        spec: &CheckpointSpec,
        touched: u64,
        work: &Directory,
        to: &Directory,
    ) -> Result<CopiedCheckpoint, String> {
        let scan =
            Scan::of_roots(work, std::slice::from_ref(&spec.path)).map_err(|it| it.message)?;
        let selected = self.select(spec, touched, &scan);
        let files = scan.entries.iter().filter(|it| it.entry.kind != EntryKind::Directory);
        self.known = Some(files.map(|it| it.entry.path.0.clone()).collect());
        let previous = std::mem::replace(&mut self.previous, touched);
        let mut bytes = 0;
        for scanned in selected? {
            let entry = &scanned.entry;
            let copied = copy_entry(work, to, entry).map_err(|error| {
                format!("cannot copy `{}`: {error}", path::display(&entry.path.0))
            })?;
            match copied {
                Copied::Unchanged => bytes += entry.bytes,
                // The job is deleting an older checkpoint.
                Copied::Missing if scanned.changed <= previous => {}
                Copied::Missing | Copied::Changed => return Err(changed(entry)),
            }
        }
        Ok(CopiedCheckpoint { bytes, note: skipped_note(&scan.skipped) })
    }

    /// The entries that the checkpoint had when it was announced.
    fn select<'a>(
        &self,
        spec: &CheckpointSpec,
        touched: u64,
        scan: &'a Scan,
    ) -> Result<Vec<&'a ScannedEntry>, String> {
        let fatal = scan.skipped.iter().find(|skipped| {
            matches!(skipped.reason, SkipReason::Unreadable(_))
                || skipped.path == spec.path.as_bytes()
        });
        if let Some(skipped) = fatal {
            return Err(skipped.to_string());
        }
        let mut selected = Vec::new();
        for scanned in &scan.entries {
            let entry = &scanned.entry;
            let is_new = scanned.created.is_some_and(|created| created > touched);
            if entry.kind == EntryKind::Directory {
                selected.extend(Some(scanned).filter(|_| !is_new));
            } else if is_new && !self.may_replace_another(scanned) {
                // It belongs to a later checkpoint.
            } else if scanned.changed > touched {
                return Err(changed(entry));
            } else {
                selected.push(scanned);
            }
        }
        self.check_deletions(touched, &selected)?;
        self.check_unseen_deletions(spec, touched, scan)?;
        selected.retain(|it| !spec.is_sharded || it.entry.modified != FOREIGN_SHARD_TIME);
        let has_files = selected.iter().any(|it| it.entry.kind != EntryKind::Directory);
        // A node of a gang need not have a shard.
        if !has_files && !spec.is_sharded {
            return Err(format!("`{}` had no files when it was announced", spec.path));
        }
        Ok(selected)
    }

    /// True if a new file may have taken the place of one of the checkpoint. Without an earlier
    /// scan, that is assumed of each file that was renamed after it was written.
    fn may_replace_another(&self, scanned: &ScannedEntry) -> bool {
        match &self.known {
            Some(known) => known.contains(&scanned.entry.path.0),
            None => scanned.changed > scanned.entry.modified,
        }
    }

    /// Fails if files of the last scan are gone, none has been added, and a directory has changed
    /// since the announcement: the job is deleting the checkpoint to write the next. Equal times
    /// count, because the clock of a file system advances in ticks.
    fn check_deletions(&self, touched: u64, selected: &[&ScannedEntry]) -> Result<(), String> {
        let Some(known) = &self.known else { return Ok(()) };
        let (directories, files): (Vec<&ScannedEntry>, Vec<&ScannedEntry>) =
            selected.iter().partition(|it| it.entry.kind == EntryKind::Directory);
        let has_shrunk =
            files.len() < known.len() && files.iter().all(|it| known.contains(&it.entry.path.0));
        match directories.iter().find(|it| has_shrunk && it.changed >= touched) {
            Some(directory) => Err(changed(&directory.entry)),
            None => Ok(()),
        }
    }

    /// Fails if a directory has changed since the announcement although it has no new entry and has
    /// lost no file of the last scan. It has then lost a file of this checkpoint.
    fn check_unseen_deletions(
        &self,
        spec: &CheckpointSpec,
        touched: u64,
        scan: &Scan,
    ) -> Result<(), String> {
        let Some(known) = &self.known else { return Ok(()) };
        let present: BTreeSet<&[u8]> = scan.entries.iter().map(|it| &*it.entry.path.0).collect();
        let gone = known.iter().filter(|path| !present.contains(path.as_slice()));
        let mut explained: BTreeSet<&[u8]> = gone.flat_map(|path| path::ancestors(path)).collect();
        for new in scan.entries.iter().filter(|it| it.created.is_none_or(|at| at > touched)) {
            explained.extend([&new.entry.path.0, path::parent(&new.entry.path.0)]);
        }
        let directories = scan.entries.iter().filter(|it| it.entry.kind == EntryKind::Directory);
        directories
            .filter(|it| path::below(&it.entry.path.0, spec.path.as_bytes()).is_some())
            .find(|it| it.changed > touched && !explained.contains(&*it.entry.path.0))
            .map_or(Ok(()), |directory| Err(changed(&directory.entry)))
    }
}

fn changed(entry: &Entry) -> String {
    format!(
        "`{}` changed after the checkpoint was announced; give each checkpoint new file names",
        path::display(&entry.path.0)
    )
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;
    use std::time::Duration;

    use super::*;

    /// Longer than a tick of the clock that file systems use.
    const TICK: Duration = Duration::from_millis(25);

    struct Job {
        root: tempfile::TempDir,
        copier: CheckpointCopier,
        touched: u64,
    }

    impl Job {
        fn new() -> Self {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir_all(root.path().join("work/ckpt")).unwrap();
            Self { root, copier: CheckpointCopier::default(), touched: 0 }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.root.path().join("work/ckpt").join(name)
        }

        fn save(&mut self, names: &[&str]) {
            for name in names {
                fs::write(self.path(name), name).unwrap();
            }
            let file = self.root.path().join("touch");
            fs::write(&file, "1").unwrap();
            self.touched = modified(&file.metadata().unwrap());
            std::thread::sleep(TICK);
        }

        fn replace(&self, name: &str) {
            fs::write(self.path("draft"), "later").unwrap();
            std::thread::sleep(TICK);
            fs::rename(self.path("draft"), self.path(name)).unwrap();
        }

        fn copy(&mut self) -> Result<Vec<String>, String> {
            let target = tempfile::tempdir().unwrap();
            let spec = CheckpointSpec { path: "ckpt".into(), keep: 1, is_sharded: false };
            let work = Directory::open(&self.root.path().join("work")).unwrap();
            self.copier.copy(
                &spec,
                self.touched,
                &work,
                &Directory::open(target.path()).unwrap(),
            )?;
            let entries = fs::read_dir(target.path().join("ckpt")).unwrap();
            let names = entries.map(|it| it.unwrap().file_name().into_string().unwrap());
            Ok(BTreeSet::from_iter(names).into_iter().collect())
        }
    }

    #[test]
    fn files_created_after_the_announcement_are_left_out() {
        let mut job = Job::new();
        job.save(&["step-1"]);
        fs::write(job.path("step-2"), "half").unwrap();
        assert_eq!(job.copy().unwrap(), ["step-1"]);
        job.save(&["step-2"]);
        job.replace("step-3");
        fs::remove_file(job.path("step-1")).unwrap();
        job.save(&[]);
        assert_eq!(job.copy().unwrap(), ["step-2", "step-3"]);
    }

    #[test]
    fn overwritten_file_discards_the_checkpoint() {
        let mut job = Job::new();
        job.save(&["model", "optimizer"]);
        fs::write(job.path("model"), "later").unwrap();
        assert!(job.copy().unwrap_err().starts_with("`ckpt/model` changed"));
    }

    #[test]
    fn file_replaced_by_a_rename_discards_the_checkpoint() {
        let mut job = Job::new();
        for _ in 0..2 {
            job.save(&["model", "optimizer"]);
            job.replace("model");
            assert!(job.copy().unwrap_err().starts_with("`ckpt/model` changed"));
        }
        job.save(&["model", "optimizer"]);
        assert_eq!(job.copy().unwrap(), ["model", "optimizer"]);
    }

    #[test]
    fn partly_deleted_checkpoint_is_discarded() {
        let mut job = Job::new();
        job.save(&["model", "optimizer"]);
        job.copy().unwrap();
        job.save(&["model", "optimizer"]);
        fs::remove_file(job.path("model")).unwrap();
        assert!(job.copy().unwrap_err().starts_with("`ckpt` changed"));
    }

    #[test]
    fn deletion_within_the_tick_of_the_announcement_discards_the_checkpoint() {
        let mut job = Job::new();
        job.save(&["model", "optimizer"]);
        job.copy().unwrap();
        fs::remove_file(job.path("optimizer")).unwrap();
        job.touched = modified(&job.path("").metadata().unwrap());
        assert!(job.copy().unwrap_err().starts_with("`ckpt` changed"));
    }

    #[test]
    fn deletion_of_a_file_with_a_new_name_discards_the_checkpoint() {
        let mut job = Job::new();
        job.save(&["model-1"]);
        job.copy().unwrap();
        job.save(&["model-2", "optimizer-2"]);
        fs::remove_file(job.path("optimizer-2")).unwrap();
        assert!(job.copy().unwrap_err().starts_with("`ckpt` changed"));
    }

    #[test]
    fn file_created_within_the_tick_of_the_announcement_does_not_hide_a_deletion() {
        let mut job = Job::new();
        job.save(&["model-1"]);
        job.copy().unwrap();
        fs::write(job.path("optimizer-2"), "state").unwrap();
        let model = fs::File::create(job.path("model-2")).unwrap();
        job.touched = modified(&model.metadata().unwrap());
        std::thread::sleep(TICK);
        fs::remove_file(job.path("optimizer-2")).unwrap();
        assert!(job.copy().unwrap_err().starts_with("`ckpt` changed"));
    }

    #[test]
    fn empty_or_missing_checkpoint_is_discarded() {
        let mut job = Job::new();
        job.save(&[]);
        assert_eq!(job.copy().unwrap_err(), "`ckpt` had no files when it was announced");
        fs::remove_dir(job.path("")).unwrap();
        assert_eq!(job.copy().unwrap_err(), "`ckpt` does not exist");
    }
}
