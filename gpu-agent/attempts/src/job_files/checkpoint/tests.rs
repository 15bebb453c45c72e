use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::super::watcher::WatchedPaths;
use super::*;

/// Longer than a tick of the clock that file systems use.
const TICK: Duration = Duration::from_millis(25);

/// A job that writes to `ckpt`. Its steps follow each other within one tick.
struct Job {
    root: tempfile::TempDir,
    spec: CheckpointSpec,
    watcher: Option<Arc<CheckpointWatcher>>,
}

impl Job {
    fn new() -> Self {
        Self::restored(&[])
    }

    fn restored(names: &[&str]) -> Self {
        let mut job = Self::unwatched();
        job.write(names);
        job.watch(true);
        job
    }

    fn unwatched() -> Self {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("work/ckpt")).unwrap();
        let logs = vec!["wandb".into()];
        let spec = CheckpointSpec {
            path: "ckpt".into(),
            keep: 1,
            is_sharded: false,
            omits_outputs: false,
            logs,
            own_restore: None,
        };
        Self { root, spec, watcher: None }
    }

    fn watch(&mut self, is_fresh: bool) {
        let announcement = self.root.path().join("touch");
        let paths =
            WatchedPaths { work: self.work(), spec: self.spec.clone(), announcement, is_fresh };
        self.watcher = Some(Arc::new(CheckpointWatcher::start(paths).unwrap()));
    }

    fn work(&self) -> Directory {
        Directory::open(&self.root.path().join("work")).unwrap()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join("work/ckpt").join(name)
    }

    /// Appends to the files, and lets the watcher see their directories.
    fn write(&self, names: &[&str]) {
        for name in names {
            fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
            let file = fs::File::options().append(true).create(true).open(self.path(name));
            file.unwrap().write_all(b"x").unwrap();
        }
        self.known();
    }

    fn save(&self, names: &[&str]) {
        self.write(names);
        fs::write(self.root.path().join("touch"), "1").unwrap();
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.path(name)).unwrap();
    }

    fn known(&self) -> AnnouncedFiles {
        self.watcher.as_ref().map(|watcher| watcher.announced()).unwrap_or_default()
    }

    fn announced(&self) -> AnnouncedCheckpoint {
        AnnouncedCheckpoint {
            spec: self.spec.clone(),
            touched: modified(&self.root.path().join("touch").metadata().unwrap()),
            label: String::new(),
            rank: 0,
            known: self.known(),
            restored: RestoredFiles::default(),
            saved: Arc::default(),
            watcher: self.watcher.clone(),
        }
    }

    /// The files of the copy, or the beginning of the reason for its discard.
    fn copy(&self) -> String {
        self.copy_of(&self.announced())
    }

    fn copy_of(&self, announced: &AnnouncedCheckpoint) -> String {
        let target = tempfile::tempdir().unwrap();
        if let Err(why) = announced.copy(&self.work(), &Directory::open(target.path()).unwrap()) {
            return why.split(" after the").next().unwrap().to_owned();
        }
        files_in(target.path()).join(" ").replace("ckpt/", "")
    }
}

fn files_in(folder: &Path) -> Vec<String> {
    let scan = Scan::of_roots(&Directory::open(folder).unwrap(), &[String::new()]).unwrap();
    let files = scan.into_entries().into_iter().filter(|it| it.kind != EntryKind::Directory);
    files.map(|entry| path::display(&entry.path.0)).collect()
}

#[test]
fn files_created_after_the_announcement_are_left_out() {
    let job = Job::new();
    job.save(&["step-1"]);
    job.write(&["step-2", "next/model", "next/train.log"]);
    assert_eq!(job.copy(), "step-1");
    job.save(&["step-2"]);
    assert_eq!(job.copy(), "next/model next/train.log step-1 step-2");
}

/// Freeing the pages of a large file takes milliseconds, during which only its size has changed.
#[test]
fn a_truncation_in_progress_discards_the_checkpoint() {
    let job = Job::new();
    let model = job.path("model");
    for _ in 0..5 {
        fs::write(&model, vec![1; 64 << 20]).unwrap();
        job.save(&[]);
        std::thread::scope(|scope| {
            scope.spawn(|| fs::File::create(&model).unwrap());
            while model.metadata().unwrap().len() > 0 {
                std::thread::yield_now();
            }
            assert_eq!(job.copy(), "`ckpt/model` changed");
        });
    }
}

#[test]
fn logs_may_grow_appear_and_vanish() {
    let job = Job::new();
    let logs =
        ["train.log", "v0/metrics.csv", "v0/events.out.tfevents.1", "wandb/run.bin", "a.jsonl"];
    job.write(&logs);
    job.save(&["model"]);
    std::thread::sleep(TICK);
    job.write(&logs);
    job.write(&["v0/eval.log"]);
    job.remove("a.jsonl");
    let expected =
        "model train.log v0/eval.log v0/events.out.tfevents.1 v0/metrics.csv wandb/run.bin";
    assert_eq!(job.copy(), expected);
}

#[test]
fn a_checkpoint_that_is_one_file_is_no_log() {
    let mut job = Job::unwatched();
    job.spec.path = "ckpt/state.csv".into();
    job.watch(true);
    job.save(&["state.csv", "other"]);
    job.write(&["other"]);
    assert_eq!(job.copy(), "state.csv");
    job.write(&["state.csv"]);
    assert_eq!(job.copy(), "`ckpt/state.csv` changed");
}

#[test]
fn any_other_change_discards_the_checkpoint_until_the_next_announcement() {
    let append = |job: &Job| job.write(&["model"]);
    let truncate = |job: &Job| fs::write(job.path("model"), "").unwrap();
    let replace = |job: &Job| {
        job.write(&["draft"]);
        fs::rename(job.path("draft"), job.path("model")).unwrap();
    };
    for change in [append, truncate, replace] {
        let job = Job::new();
        for _ in 0..2 {
            job.save(&["model", "optimizer", "train.log"]);
            change(&job);
            assert_eq!(job.copy(), "`ckpt/model` changed");
        }
        job.save(&[]);
        assert_eq!(job.copy(), "model optimizer train.log");
    }
}

#[test]
fn a_deletion_from_the_first_checkpoint_discards_it() {
    for job in [Job::new(), Job::restored(&["model", "optimizer"]), Job::restored(&["old"])] {
        job.save(&["model", "optimizer"]);
        job.remove("optimizer");
        assert_eq!(job.copy(), "`ckpt/optimizer` was deleted");
    }
}

#[test]
fn other_changes_of_its_folder_do_not_hide_the_deletion_of_a_new_file() {
    let job = Job::new();
    job.save(&["model-1"]);
    job.save(&["model-2", "optimizer-2"]);
    job.remove("model-1");
    job.write(&["model-3", "new.log"]);
    job.remove("optimizer-2");
    assert_eq!(job.copy(), "`ckpt/optimizer-2` was deleted");
}

#[test]
fn a_folder_that_is_renamed_or_deleted_discards_the_checkpoint() {
    let job = Job::new();
    job.save(&["config", "step-1/model"]);
    fs::rename(job.path("step-1"), job.path("best")).unwrap();
    assert_eq!(job.copy(), "`ckpt/step-1/model` was deleted");
    job.save(&[]);
    assert_eq!(job.copy(), "best/model config");
    fs::remove_dir_all(job.path("best")).unwrap();
    assert_eq!(job.copy(), "`ckpt/best/model` was deleted");
}

#[test]
fn an_older_checkpoint_may_be_deleted_if_the_new_one_has_other_names() {
    let job = Job::restored(&["step-1/model"]);
    job.save(&["step-2/model"]);
    // Each task of a job may announce the same checkpoint.
    job.save(&["train.log"]);
    fs::remove_dir_all(job.path("step-1")).unwrap();
    assert_eq!(job.copy(), "step-2/model train.log");

    let job = Job::restored(&["model", "vocabulary"]);
    job.save(&["model"]);
    job.remove("vocabulary");
    assert_eq!(job.copy(), "`ckpt/vocabulary` was deleted");
}

#[test]
fn a_deletion_is_noticed_even_if_the_next_announcement_precedes_the_copy() {
    let job = Job::new();
    job.save(&["model-1", "optimizer-1"]);
    let announced = job.announced();
    job.remove("optimizer-1");
    job.save(&["model-2"]);
    assert_eq!(job.copy_of(&announced), "`ckpt/optimizer-1` was deleted");
}

#[test]
fn without_a_history_any_change_of_a_folder_discards_the_checkpoint() {
    let mut job = Job::unwatched();
    job.save(&["model", "optimizer", "train.log"]);
    std::thread::sleep(TICK);
    job.write(&["train.log"]);
    assert_eq!(job.copy(), "model optimizer train.log");
    job.remove("optimizer");
    job.write(&["next"]);
    assert_eq!(job.copy(), "`ckpt` changed");
    // As after a restart of the agent.
    job.watch(false);
    assert_eq!(job.copy(), "`ckpt` changed");
    job.save(&["next"]);
    job.write(&["later"]);
    assert_eq!(job.copy(), "model next train.log");
}

#[test]
fn an_empty_or_missing_checkpoint_is_discarded() {
    let job = Job::new();
    job.save(&[]);
    assert_eq!(job.copy(), "`ckpt` had no files when it was announced");
    fs::remove_dir(job.path("")).unwrap();
    assert_eq!(job.copy(), "`ckpt` does not exist");
}

#[test]
fn logs_alone_are_a_checkpoint_unless_an_earlier_one_had_other_files() {
    let job = Job::new();
    job.save(&["done.jsonl"]);
    assert_eq!(job.copy(), "done.jsonl");
    for job in [Job::restored(&["model"]), job] {
        job.save(&["model"]);
        job.remove("model");
        job.save(&["train.log"]);
        assert_eq!(job.copy(), "`ckpt` had only logs when it was announced");
        std::os::unix::fs::symlink("../runs/2", job.path("model")).unwrap();
        job.save(&[]);
        assert!(job.copy().ends_with("leads outside, to `../runs/2`"), "{}", job.copy());
    }
}

#[test]
fn an_old_folder_that_is_being_deleted_does_not_become_the_newest() {
    let job = Job::restored(&["old/model", "old/optimizer"]);
    std::thread::sleep(TICK);
    job.save(&["new/model"]);
    std::thread::sleep(TICK);
    job.remove("old/model");
    let target = tempfile::tempdir().unwrap();
    job.announced().copy(&job.work(), &Directory::open(target.path()).unwrap()).unwrap();
    let [old, new] =
        ["ckpt/old", "ckpt/new"].map(|it| modified(&target.path().join(it).metadata().unwrap()));
    assert!(old < new);
}
