//! Adds the checkpoints, the snapshots, the end and the result of one attempt to its outbox.

use std::io;
use std::sync::Arc;

use fabric_files::directory::{Directory, io_fault, run_blocking};
use fabric_files::scan::{SkipReason, Skipped};
use parking_lot::Mutex;
use specs::fault::{Fault, FaultCode};
use specs::id::Revision;
use specs::job::files::{CheckpointSpec, Digest};
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::{Cause, Ending};
use specs::wire::parts::{Part, PartKind, short_note};
use tokio::sync::watch;

use super::checkpoint::{AnnouncedCheckpoint, Announcement, CopiedCheckpoint};
use super::context::FileContext;
use super::copy::{copy_entry, no_work_folder, open_for_copy, open_work_folder, skipped_note};
use super::history::AnnouncedFiles;
use super::notebook_folder::{self, FolderSave, SavedState};
use super::outbox::{NewPart, Outbox};
use super::outputs::listing::{ListedOutputs, OutputLister};
use super::restored::RestoredList;
use super::saved_folders::SavedFolders;
use crate::protocol::ExitRecord;
use crate::system::directory_tree;

const POLL_INTERVAL: Millis = Millis(50);
/// How long the file of a sharded checkpoint may be empty: a shell truncates it before it writes.
const LABEL_PATIENCE: Millis = Millis(1_000);
const NANOS_PER_MILLI: u64 = 1_000_000;
const DISK_LIMIT_NOTE: &str = "the work folder exceeded its limit, and was deleted";
/// How often a notebook's folder is saved without an announcement.
const SAVE_INTERVAL: Millis = Millis(60_000);
/// The pause after a save is at least this many times its duration.
const SAVE_PAUSE_FACTOR: u64 = 4;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CollectorOrders {
    /// The latest request for a snapshot.
    pub(super) snapshot: Revision,
    /// See [`SnapshotOrder::checkpoint_at`](specs::wire::parts::SnapshotOrder::checkpoint_at).
    pub(super) checkpoint_at: Timestamp,
    pub(super) has_ended: bool,
}

pub(super) struct Collector {
    context: FileContext,
    outbox: Arc<Outbox>,
    orders: watch::Receiver<CollectorOrders>,
    /// The announcements that the watcher had seen at the last checkpoint.
    announcements: u64,
    saved: Arc<Mutex<SavedFolders>>,
    notebook: SaveSchedule,
}

/// The saves of a notebook's folder by this process.
#[derive(Default)]
struct SaveSchedule {
    not_before: Instant,
    due_at: Instant,
    /// See [`Announcement::touched`].
    announced: Option<u64>,
    fingerprint: Option<Digest>,
    /// The reason why the last save failed.
    failure: String,
}

impl Collector {
    pub(super) fn new(
        context: FileContext,
        outbox: Arc<Outbox>,
        orders: watch::Receiver<CollectorOrders>,
    ) -> Self {
        Self {
            context,
            outbox,
            orders,
            announcements: 0,
            saved: Arc::default(),
            notebook: SaveSchedule::default(),
        }
    }

    /// Returns when the outbox is closed. `is_adopted` if an earlier process has started the attempt.
    pub(super) async fn run(mut self, is_adopted: bool) {
        if is_adopted {
            let is_isolated = self.context.attempts.private(self.outbox.lease()).exists();
            self.outbox.watch_checkpoints(None, is_isolated).await;
        }
        let checkpoint = self.outbox.record().checkpoint.clone();
        while !self.outbox.record().is_closed {
            let orders = *self.orders.borrow_and_update();
            if let Some(spec) = checkpoint.as_ref().filter(|_| !self.outbox.has_rebooted) {
                self.collect_checkpoint(spec, orders.has_ended).await;
            }
            if orders.has_ended {
                return self.close().await;
            }
            if orders.snapshot > self.outbox.record().snapshot {
                self.collect_snapshot(orders.snapshot).await;
            }
            tokio::select! {
                Ok(()) = self.orders.changed() => {}
                () = self.context.env.sleep(POLL_INTERVAL), if checkpoint.is_some() => {}
                // The agent is exiting, and its next process continues.
                else => std::future::pending().await,
            }
        }
    }

    fn part(&self, kind: PartKind) -> Part {
        self.outbox.record().part(kind, &self.context.node)
    }

    async fn collect_checkpoint(&mut self, spec: &CheckpointSpec, has_ended: bool) {
        if self.outbox.record().is_notebook {
            return self.collect_notebook(has_ended).await;
        }
        let Some((announcement, mut known)) = self.next_announcement().await else { return };
        let touched = announcement.touched;
        let saved_at = Timestamp(touched / NANOS_PER_MILLI);
        let is_recent = self.context.env.clock.wall().0.abs_diff(saved_at.0) < LABEL_PATIENCE.0;
        if spec.is_sharded && announcement.is_empty() && is_recent && !has_ended {
            return;
        }
        // The watcher has missed this announcement, so what it knows is about an earlier one.
        if std::mem::replace(&mut self.announcements, known.announcements) == known.announcements {
            known = AnnouncedFiles::default();
        }
        let new = match self.copy_checkpoint(spec, &announcement, known).await {
            Ok(None) => return self.outbox.add(Vec::new(), |it| it.touched = touched).await,
            Ok(Some(new)) => NewPart { part: Part { saved_at, ..new.part }, ..new },
            Err(why) => {
                self.outbox.report_discard(&why).await;
                self.remove_next_copy().await;
                let note = short_note(&why);
                NewPart {
                    part: Part { saved_at, note, ..self.part(PartKind::Discarded) },
                    bytes: None,
                }
            }
        };
        self.outbox.add(vec![new], |record| record.touched = touched).await;
    }

    /// Saves a notebook's folder after an announcement, periodically, and after any end.
    async fn collect_notebook(&mut self, has_ended: bool) {
        let begun = self.context.env.clock.now();
        let attempts = self.context.attempts.clone();
        let lease = self.outbox.lease();
        let announcement = run_blocking(move || Ok(Announcement::read(&attempts, lease))).await;
        let announced = announcement.unwrap_or_default().map(|it| it.touched);
        let is_wanted = announced != self.notebook.announced || begun >= self.notebook.due_at;
        let is_due = is_wanted && begun >= self.notebook.not_before;
        if !is_due && !has_ended {
            return;
        }
        let copied = self.save_notebook(has_ended).await;
        let now = self.context.env.clock.now();
        self.notebook.announced = announced;
        self.notebook.not_before = now.after(now.since(begun).times(SAVE_PAUSE_FACTOR));
        self.notebook.due_at = now.after(SAVE_INTERVAL);
        match copied {
            Ok(None) => self.remove_next_copy().await,
            Ok(Some(FolderSave { fingerprint, bytes, note })) => {
                self.notebook.fingerprint = Some(fingerprint);
                self.notebook.failure.clear();
                self.add_save(PartKind::Checkpoint, &note, Some(bytes)).await;
            }
            Err(fault) => self.handle_failed_save(fault).await,
        }
    }

    async fn save_notebook(&self, has_ended: bool) -> Result<Option<FolderSave>, Fault> {
        let is_first = self.outbox.record().touched == 0;
        // The last save trusts no fingerprint: a write through a memory mapping may leave none.
        let saved = match self.notebook.fingerprint.filter(|_| !has_ended) {
            Some(fingerprint) => SavedState::Listed(fingerprint),
            None if is_first => {
                SavedState::Restored(self.outbox.restored(RestoredList::Checkpoint).await?)
            }
            None => SavedState::Unknown,
        };
        let copied = if has_ended {
            self.save_in_place(saved).await
        } else {
            self.copy_with(move |work, to| notebook_folder::save(work, to, &saved)).await
        };
        let attempts = self.context.attempts.clone();
        let lease = self.outbox.lease();
        // The work folder is deleted after a failed start, maybe during the copy.
        if run_blocking(move || Ok(attempts.record(lease))).await?.is_none() {
            return Ok(None);
        }
        match copied {
            // The notebook has not created its folder yet.
            Err(fault) if is_first && fault.code == FaultCode::NotFound => Ok(None),
            copied => copied,
        }
    }

    async fn save_in_place(&self, saved: SavedState) -> Result<Option<FolderSave>, Fault> {
        let number = self.outbox.next_number();
        self.outbox.record().in_place_from.get_or_insert(number);
        let data_paths = self.outbox.record().data_paths.clone();
        open_work_folder(&self.context.attempts, self.outbox.lease(), &data_paths)
            .map_err(no_work_folder)?
            .run(move |work| notebook_folder::save_in_place(work, &saved))
            .await
    }

    async fn handle_failed_save(&mut self, fault: Fault) {
        self.remove_next_copy().await;
        self.notebook.fingerprint = None;
        if self.notebook.failure == fault.message {
            return;
        }
        self.outbox.report_discard(&fault.message).await;
        self.add_save(PartKind::Discarded, &fault.message, None).await;
        self.notebook.failure = fault.message;
    }

    async fn add_save(&self, kind: PartKind, note: &str, bytes: Option<u64>) {
        // The home orders saves by their times, and the clock may be set back.
        let earliest = Timestamp(self.outbox.record().touched / NANOS_PER_MILLI + 1);
        let saved_at = self.context.env.clock.wall().max(earliest);
        let part = Part { saved_at, note: short_note(note), ..self.part(kind) };
        let touched = saved_at.0.saturating_mul(NANOS_PER_MILLI);
        self.outbox.add(vec![NewPart { part, bytes }], |record| record.touched = touched).await;
    }

    /// An announcement that was not handled yet, and what the watcher knows of its files.
    async fn next_announcement(&self) -> Option<(Announcement, AnnouncedFiles)> {
        let attempts = self.context.attempts.clone();
        let lease = self.outbox.lease();
        let handled = self.outbox.record().touched;
        let watcher = self.outbox.watcher().clone();
        let announced = run_blocking(move || {
            let first = Announcement::read(&attempts, lease).filter(|it| it.touched != handled);
            let Some(first) = first else { return Ok(None) };
            let known = watcher.map(|watcher| watcher.announced()).unwrap_or_default();
            // If the job has announced another one meanwhile, the next call finds that.
            let second = Announcement::read(&attempts, lease);
            Ok(second.filter(|it| it.touched == first.touched).map(|second| (second, known)))
        });
        announced.await.ok()?
    }

    async fn copy_checkpoint(
        &self,
        spec: &CheckpointSpec,
        announcement: &Announcement,
        known: AnnouncedFiles,
    ) -> Result<Option<NewPart>, String> {
        let label = if spec.is_sharded { announcement.label()? } else { String::new() };
        let watcher = self.outbox.watcher().clone();
        let rank = self.outbox.record().rank;
        let checkpoint = AnnouncedCheckpoint {
            spec: spec.clone(),
            touched: announcement.touched,
            label: label.clone(),
            rank,
            known,
            restored: self
                .outbox
                .restored(RestoredList::Checkpoint)
                .await
                .map_err(|fault| fault.message)?,
            saved: self.saved.clone(),
            watcher,
        };
        let path = self.context.attempts.work(self.outbox.lease());
        let data_paths = self.outbox.record().data_paths.clone();
        let checked = run_blocking(move || {
            let work = Directory::open(&path).map_err(no_work_folder)?.with_hidden(&data_paths);
            Ok(checkpoint.check_mappings(&work).map(|()| checkpoint))
        });
        let checkpoint = checked.await.map_err(|fault| fault.message)??;
        let copied = self.copy_with(move |work, to| {
            checkpoint.copy(work, to).map_err(|why| Fault::new(FaultCode::Conflict, why))
        });
        let copied = copied.await.map_err(|fault| fault.message)?;
        let Some(CopiedCheckpoint { is_unchanged, bytes, note }) = copied else { return Ok(None) };
        let part = Part {
            label,
            is_unchanged,
            note: short_note(&note),
            ..self.part(PartKind::Checkpoint)
        };
        Ok(Some(NewPart { part, bytes: Some(bytes) }))
    }

    async fn collect_snapshot(&self, request: Revision) {
        let part = self.outbox.record().output_part(PartKind::Snapshot, &self.context.node);
        let part = Part { request, ..part };
        let lister = OutputLister::of(&self.context.attempts, &self.outbox).await;
        let copied = self.copy_with(move |work, to| copy_outputs(&lister?, part, work, to)).await;
        let new = match copied {
            Ok(new) => new,
            Err(fault) => {
                self.remove_next_copy().await;
                let note = short_note(&fault.message);
                let part =
                    Part { request, note, is_incomplete: true, ..self.part(PartKind::Snapshot) };
                NewPart { part, bytes: None }
            }
        };
        self.outbox.add(vec![new], |record| record.snapshot = request).await;
    }

    /// Runs `copy` with the job's rights, the work folder and the directory of the next part.
    async fn copy_with<T: Send + 'static>(
        &self,
        copy: impl FnOnce(&Directory, &Directory) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let attempts = self.context.attempts.clone();
        let lease = self.outbox.lease();
        let path = self.outbox.copy_path(self.outbox.next_number());
        let data_paths = self.outbox.record().data_paths.clone();
        let opened = run_blocking(move || open_for_copy(&attempts, lease, &data_paths, &path));
        let [work, to] = opened.await?;
        work.run(move |work| copy(work, &to)).await
    }

    async fn remove_next_copy(&self) {
        let path = self.outbox.copy_path(self.outbox.next_number());
        // What is left is deleted before the next copy, or with the outbox.
        let _ = run_blocking(move || Ok(directory_tree::remove(&path))).await;
    }

    async fn close(&self) {
        let record = self.outbox.record().clone();
        let attempts = self.context.attempts.clone();
        let lease = self.outbox.lease();
        let found = run_blocking(move || Ok(attempts.record(lease).and(attempts.exit(lease))));
        let exit = found.await.unwrap_or_default();
        // Without a launch, an attempt that has run here has sent its parts under an earlier process.
        let is_unknown = record.account.is_none() && exit.is_none();
        let ending = exit.as_ref().map(|exit| exit.outcome.ending);
        self.outbox.record().has_whole_outputs =
            matches!(ending, Some(Ending::Exited | Ending::Stopped)) && !self.outbox.has_rebooted;
        self.outbox.record().has_succeeded =
            exit.as_ref().is_some_and(|exit| exit.outcome.is_success());
        let mut parts = Vec::new();
        if is_unknown || record.checkpoint.is_some() {
            parts.push(NewPart { part: self.part(PartKind::End), bytes: None });
        }
        if is_unknown || record.has_results() {
            parts.push(self.result(exit).await);
        }
        self.outbox.add(parts, |record| record.is_closed = true).await;
        self.outbox.watcher().take();
        if record.checkpoint.is_some() {
            self.context.wake.notify_one();
        }
    }

    async fn result(&self, exit: Option<ExitRecord>) -> NewPart {
        let Some(exit) = exit.filter(|exit| exit.started_at != Timestamp(0)) else {
            let note = "the attempt did not start there".into();
            return NewPart { part: Part { note, ..self.part(PartKind::Result) }, bytes: None };
        };
        let mut part = self.outbox.record().output_part(PartKind::Result, &self.context.node);
        part.has_exited = exit.outcome.is_own();
        if exit.outcome.cause() == Some(Cause::DiskLimit) {
            part.note = DISK_LIMIT_NOTE.into();
            part.is_incomplete = true;
            return NewPart { part, bytes: None };
        }
        if self.outbox.has_rebooted {
            part.note = "its node restarted before the files were synced".into();
            part.is_incomplete = true;
        }
        NewPart { part, bytes: Some(self.measure().await.unwrap_or_default()) }
    }

    /// The size of the outputs, for reports. The sender finds any error again.
    async fn measure(&self) -> Option<u64> {
        let data_paths = self.outbox.record().data_paths.clone();
        let work =
            open_work_folder(&self.context.attempts, self.outbox.lease(), &data_paths).ok()?;
        let lister = OutputLister::of(&self.context.attempts, &self.outbox).await.ok()?;
        let listed = work.run(move |work| lister.results(work)).await.ok()?;
        Some(listed.entries.iter().map(|entry| entry.bytes).sum())
    }
}

/// Copies each file as it is at that moment.
fn copy_outputs(
    lister: &OutputLister,
    mut part: Part,
    work: &Directory,
    to: &Directory,
) -> Result<NewPart, Fault> {
    let ListedOutputs { entries, mut skipped, .. } = lister.results(work)?;
    let mut bytes = 0;
    for entry in &entries {
        match copy_entry(work, to, entry) {
            Ok(_) => bytes += entry.bytes,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                let reason = SkipReason::Unreadable(error.to_string());
                skipped.push(Skipped { path: entry.path.0.clone(), reason });
            }
            Err(error) => return Err(io_fault("copy", &entry.path.0, &error)),
        }
    }
    to.set_times(&entries)?;
    part.note = short_note(&skipped_note(&skipped));
    Ok(NewPart { part, bytes: Some(bytes) })
}
