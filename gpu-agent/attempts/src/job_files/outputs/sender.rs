//! Sends copies of the outputs of a running attempt, for the attempt after it.
//!
//! A node sends them before each of its checkpoints, so that they are never older than it. The other
//! nodes of a gang send them when their home has the checkpoint. No copy is recorded: the work
//! folder has the files.
//!
//! # Invariants
//! * A copy that fails or lacks space is given up, and the checkpoint is sent without it.

use std::io;
use std::sync::Arc;

use fabric_files::directory::{Directory, io_fault, run_blocking};
use fabric_files::manifest::{Entry, EntryKind};
use fabric_files::marks::MARKS;
use fabric_files::pack::{PackedFolder, SHARED_BLOCK_BYTES};
use fabric_files::path;
use fabric_files::protocol::is_refusal;
use specs::fault::{Fault, FaultCode};
use specs::unit::{Millis, Timestamp};
use specs::wire::parts::{Part, PartKind, short_note};
use tokio::sync::{Mutex, watch};

use super::listing::OutputLister;
use crate::job_files::collector::CollectorOrders;
use crate::job_files::context::FileContext;
use crate::job_files::copy::{Copied, copy_entry, open_for_copy};
use crate::job_files::outbox::Outbox;
use crate::system::directory_tree;

const RETRY_PAUSE: Millis = Millis(2_000);
/// Most listings for one copy. A file that is renamed between the listing and its copy is in neither.
const LISTINGS_MAX: u32 = 3;
/// The times of files lag behind the clock by less than this.
const FILE_TIME_LAG: Millis = Millis(1_000);
const NANOS_PER_MILLI: u64 = 1_000_000;

pub(in super::super) struct CarriedSender {
    context: FileContext,
    outbox: Arc<Outbox>,
    orders: watch::Receiver<CollectorOrders>,
    last: Mutex<Option<CarriedCopy>>,
}

struct CarriedCopy {
    part: Part,
    /// None if it has no files.
    folder: Option<Arc<PackedFolder>>,
    is_sent: bool,
}

/// Decides which large files are read in the work folder. All others are copied first.
#[derive(Clone, Copy)]
struct CopyPlan {
    /// A file that was last written before this time is not expected to change.
    settled_before: Timestamp,
    free_bytes: u64,
}

impl CarriedSender {
    pub(in super::super) fn new(
        context: FileContext,
        outbox: Arc<Outbox>,
        orders: watch::Receiver<CollectorOrders>,
    ) -> Self {
        Self { context, outbox, orders, last: Mutex::default() }
    }

    /// Follows the checkpoints that the home records. Never returns.
    pub(in super::super) async fn run(&self) {
        let mut orders = self.orders.clone();
        let mut handled = Timestamp::ZERO;
        while let Ok(ordered) =
            orders.wait_for(|it| it.checkpoint_at != handled).await.map(|it| *it)
        {
            handled = ordered.checkpoint_at;
            let record = self.outbox.record().clone();
            let has_saved = !record.is_gang
                || record.sent_saved_at == handled
                || record.checkpoint.is_some_and(|it| it.is_sharded);
            let since =
                if has_saved { record.sent_saved_at } else { self.context.env.clock.wall() };
            while handled != Timestamp::ZERO && self.send_while_running(since).await.is_err() {
                self.context.env.sleep(RETRY_PAUSE).await;
            }
        }
        std::future::pending().await
    }

    /// Sends the copy that precedes a part of the outbox, if it has one.
    ///
    /// # Errors
    /// No store has answered.
    pub(in super::super) async fn precede(&self, next: &Part) -> Result<(), Fault> {
        let rules = self.outbox.record().rules;
        if next.kind == PartKind::Checkpoint && rules.restores_any() {
            return self.send_while_running(next.saved_at).await;
        }
        // Otherwise the next attempt gets the result itself.
        if next.kind == PartKind::Result && next.has_restored && !rules.restores_outputs {
            return self.send(Timestamp(u64::MAX)).await;
        }
        Ok(())
    }

    /// The last checkpoint does not wait for a copy that the result replaces.
    async fn send_while_running(&self, since: Timestamp) -> Result<(), Fault> {
        let mut orders = self.orders.clone();
        tokio::select! {
            biased;
            true = async { orders.wait_for(|it| it.has_ended).await.is_ok() } => Ok(()),
            sent = Box::pin(self.send(since)) => sent,
        }
    }

    /// Sends a copy that was made at that time or later. The latest time asks for the last copy.
    async fn send(&self, since: Timestamp) -> Result<(), Fault> {
        let mut last = self.last.lock().await;
        if last.as_ref().is_none_or(|it| it.part.saved_at < since && !it.part.is_last) {
            *last = Some(self.copy(last.as_ref(), since == Timestamp(u64::MAX)).await);
        }
        let Some(copy) = last.as_mut().filter(|copy| !copy.is_sent) else { return Ok(()) };
        let source = copy.folder.clone().map(|folder| folder as _);
        match self.context.send_part(&copy.part, source).await {
            // A file that was read in place has changed.
            Err(fault) if fault.code == FaultCode::Internal && copy.folder.is_some() => {
                *copy = CarriedCopy {
                    part: failed(copy.part.clone(), &fault),
                    folder: None,
                    is_sent: false,
                };
                self.context.send_part(&copy.part, None).await?;
            }
            Err(fault) if !is_refusal(&fault) => return Err(fault),
            Ok(sent) => copy.part = sent,
            Err(_) => {}
        }
        copy.is_sent = true;
        let path = self.outbox.output_copy_path();
        // What is left is deleted before the next copy, or with the outbox.
        let _ = run_blocking(move || Ok(directory_tree::remove(&path))).await;
        Ok(())
    }

    async fn copy(&self, earlier: Option<&CarriedCopy>, is_last: bool) -> CarriedCopy {
        // The home orders the copies by their times, and the clock may be set back.
        let earliest = earlier.map_or(Timestamp::ZERO, |it| it.part.saved_at.after(Millis(1)));
        let saved_at = self.context.env.clock.wall().max(earliest);
        let record = self.outbox.record().clone();
        let mut part =
            Part { saved_at, is_last, ..record.output_part(PartKind::Outputs, &self.context.node) };
        let packed = self.pack(earlier).await.and_then(|packed| {
            part.folder = packed.as_ref().map(|it| record.folder_of(it)).transpose()?;
            Ok(packed)
        });
        let folder = match packed {
            Ok(packed) => packed.map(Arc::new),
            Err(fault) => {
                return CarriedCopy { part: failed(part, &fault), folder: None, is_sent: false };
            }
        };
        // Most nodes of a gang write nothing, and need not repeat that.
        let is_empty = part.folder.as_ref().is_none_or(|folder| folder.files == 0);
        let is_repeated = earlier.is_some_and(|it| {
            it.is_sent && !it.part.is_incomplete && it.part.folder == part.folder
        });
        CarriedCopy { part, folder, is_sent: is_empty && is_repeated && !is_last }
    }

    async fn pack(&self, earlier: Option<&CarriedCopy>) -> Result<Option<PackedFolder>, Fault> {
        let attempts = self.context.attempts.clone();
        let lease = self.outbox.lease();
        let lister = OutputLister::of(&attempts, &self.outbox).await?;
        let data_paths = self.outbox.record().data_paths.clone();
        let path = self.outbox.output_copy_path();
        let opened = run_blocking(move || {
            let started_at = attempts.record(lease).map(|it| it.created_at).unwrap_or_default();
            let free_bytes = attempts.disk_free().unwrap_or(u64::MAX);
            let plan = CopyPlan { settled_before: started_at, free_bytes };
            Ok((open_for_copy(&attempts, lease, &data_paths, &path)?, plan))
        });
        let ([work, copies], mut plan) = opened.await?;
        let known = earlier.and_then(|copy| copy.folder.clone());
        if let Some(copy) = earlier {
            // After a failure, no file is trusted to stay as it is.
            let made_at = known.as_ref().map(|_| copy.part.saved_at.before(FILE_TIME_LAG));
            plan.settled_before = made_at.unwrap_or_default();
        }
        work.run(move |work| {
            let mut entries = Vec::new();
            for _ in 0..LISTINGS_MAX {
                entries = lister.carried(work)?;
                if plan.copy(work, &copies, &mut entries)? {
                    break;
                }
            }
            let packed = PackedFolder::with_copies(work, copies, &entries, known.as_deref())?;
            Ok((!entries.is_empty()).then_some(packed))
        })
        .await
    }
}

impl CopyPlan {
    /// Gives the entries the sizes of their copies. Returns false if a file has disappeared.
    fn copy(self, work: &Directory, to: &Directory, entries: &mut [Entry]) -> Result<bool, Fault> {
        let changed = entries.iter().filter(|entry| !self.is_settled(entry));
        // The job and its checkpoints need the disk more.
        let has_space = changed.map(|entry| entry.bytes).sum::<u64>() <= self.free_bytes / 4;
        let mut is_complete = true;
        for entry in entries.iter_mut().filter(|it| path::below(&it.path.0, MARKS).is_none()) {
            let is_large = entry.bytes >= SHARED_BLOCK_BYTES;
            if self.is_settled(entry) || (is_large && !has_space) || entry.kind == EntryKind::Link {
                continue;
            }
            match copy_entry(work, to, entry) {
                Ok(Copied::Unchanged) => {}
                Ok(Copied::Changed) => {
                    let copy = to.open_file(&entry.path.0).and_then(|copy| copy.metadata());
                    entry.bytes = copy.map_or(entry.bytes, |copy| copy.len());
                }
                Ok(Copied::Missing) => is_complete = false,
                // The result reports it.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
                Err(error) => return Err(io_fault("copy", &entry.path.0, &error)),
            }
        }
        Ok(is_complete)
    }

    /// A small file shares its block, which has to be read again when any file in it changes.
    fn is_settled(self, entry: &Entry) -> bool {
        entry.bytes >= SHARED_BLOCK_BYTES
            && entry.modified / NANOS_PER_MILLI < self.settled_before.0
    }
}

/// The notice that the copy is given up.
fn failed(part: Part, fault: &Fault) -> Part {
    Part { folder: None, note: short_note(&fault.message), is_incomplete: true, ..part }
}
