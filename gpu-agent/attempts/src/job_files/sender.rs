//! Sends the parts of an outbox to a store, in order.

use std::sync::Arc;

use fabric_files::directory::{Directory, io_fault};
use fabric_files::manifest::{Entry, EntryKind};
use fabric_files::pack::PackedFolder;
use fabric_files::protocol::is_refusal;
use fabric_files::scan::{Scan, SkipReason, Skipped};
use fabric_files::send::FolderSource;
use fabric_files::{block, path};
use fabric_quic::backoff::Backoff;
use specs::fault::{Fault, FaultCode};
use specs::job::files::{CheckpointSpec, Digest};
use specs::unit::Millis;
use specs::wire::parts::{Part, PartKind, short_note};

use super::context::FileContext;
use super::copy::{open_work_folder, skipped_note};
use super::notebook_folder;
use super::outbox::{Outbox, OutboxRecord, WaitingPart};
use super::outputs::listing::OutputLister;
use super::outputs::sender::CarriedSender;
use super::retention::Retention;

const RETRY: Backoff = Backoff { base: Millis(25), cap: Millis(2_000) };
/// The failed sends after which a notebook has to free a disk that it has overfilled. They take
/// about half a minute.
const OVERFILL_FAILURES_MAX: u32 = 30;
/// The failed sends after which a part no longer waits for the outputs that precede it.
const OUTPUT_FAILURES_MAX: u32 = 6;

pub(super) struct Sender {
    context: FileContext,
    outbox: Arc<Outbox>,
}

/// A part whose files have been read once.
struct PackedPart {
    number: u64,
    part: Part,
    source: Option<Arc<dyn FolderSource>>,
}

impl Sender {
    pub(super) fn new(context: FileContext, outbox: Arc<Outbox>) -> Self {
        Self { context, outbox }
    }

    /// Returns when the outbox is closed and empty, and retains nothing.
    pub(super) async fn run(self, outputs: &CarriedSender) {
        let env = &self.context.env;
        let mut last: Option<PackedPart> = None;
        let mut failures = 0;
        let mut last_save_failures = 0;
        let mut retention = Retention::new(self.context.clone(), self.outbox.clone());
        while let Some(waiting) = retention.next_part().await {
            let sent_before = waiting.part.folder.clone();
            if let Err(fault) = outputs.precede(&waiting.part).await
                && failures < OUTPUT_FAILURES_MAX
            {
                self.outbox.set_obstacle(Some(fault));
                env.sleep(RETRY.delay(failures, env.random_u64())).await;
                failures += 1;
                continue;
            }
            let is_result = waiting.has_files && waiting.part.kind != PartKind::Checkpoint;
            let permits = &self.context.result_permits;
            let permit = if is_result { permits.acquire().await.ok() } else { None };
            let packed = match last.take().filter(|packed| packed.number == waiting.number) {
                Some(packed) => packed,
                None => self.pack(waiting).await,
            };
            // Files that have changed since, as after a power loss, must not replace the part.
            if sent_before.is_some() && sent_before != packed.part.folder {
                self.outbox.remove_first().await;
                continue;
            }
            let sent = self.context.send_part(&packed.part, packed.source.clone()).await;
            drop(permit);
            match sent {
                Err(fault) if !is_refusal(&fault) => {
                    // The files are read again if they may have changed.
                    last = (fault.code != FaultCode::Internal).then_some(packed);
                    last_save_failures += u32::from(self.outbox.record().is_ended_notebook());
                    if last_save_failures >= OVERFILL_FAILURES_MAX
                        && self.outbox.free_overfilled_disk(&fault).await
                    {
                        last = None;
                    }
                    self.outbox.handle_failure(fault).await;
                    env.sleep(RETRY.delay(failures, env.random_u64())).await;
                    failures = failures.saturating_add(1);
                }
                sent => {
                    failures = 0;
                    self.handle_answer(sent.as_ref().unwrap_or(&packed.part), sent.as_ref().err());
                    match sent {
                        Ok(part) => retention.handle_sent(part).await,
                        Err(_) => self.outbox.remove_first().await,
                    }
                }
            }
        }
    }

    fn handle_answer(&self, part: &Part, refusal: Option<&Fault>) {
        let mut record = self.outbox.record();
        let lease = self.outbox.lease();
        let kind = part.kind;
        record.keeps_work_folder |= kind == PartKind::Result && part.is_incomplete;
        if record.is_notebook && matches!(kind, PartKind::Checkpoint | PartKind::Discarded) {
            record.keeps_work_folder = kind == PartKind::Discarded || refusal.is_some();
        }
        let Some(fault) = refusal else {
            tracing::debug!(%lease, %kind, "a store has a part");
            if kind == PartKind::Checkpoint {
                record.sent_saved_at = part.saved_at;
            }
            return;
        };
        tracing::info!(%lease, %kind, %fault, "a part is refused");
        // A conflict means that the attempt does not count.
        record.keeps_work_folder |= kind == PartKind::Result && fault.code != FaultCode::Conflict;
    }

    async fn pack(&self, mut waiting: WaitingPart) -> PackedPart {
        let number = waiting.number;
        if waiting.part.kind == PartKind::End {
            waiting.part.saved_at = self.outbox.record().sent_saved_at;
        }
        if !waiting.has_files {
            return PackedPart { number, part: waiting.part, source: None };
        }
        match self.pack_files(&waiting).await {
            Ok(packed) => packed,
            Err(fault) => {
                if waiting.part.kind == PartKind::Checkpoint && waiting.losses == 0 {
                    self.outbox.report_discard(&fault.message).await;
                }
                waiting.drop_files(&fault.message);
                PackedPart { number, part: waiting.part, source: None }
            }
        }
    }

    async fn pack_files(&self, waiting: &WaitingPart) -> Result<PackedPart, Fault> {
        let mut part = waiting.part.clone();
        let record = self.outbox.record().clone();
        let packed = if waiting.is_save_in_place(record.in_place_from) {
            open_work_folder(&self.context.attempts, self.outbox.lease(), &record.data_paths)
                .map_err(|error| io_fault("open", b"", &error))?
                .run(notebook_folder::pack)
                .await?
        } else if part.kind == PartKind::Result {
            self.pack_result(&record, &mut part).await?
        } else {
            self.pack_copy(waiting.number, &mut part).await?
        };
        if part.note.is_empty() {
            part.note = short_note(&skipped_note(&packed.skipped));
        }
        let folder = record.folder_of(&packed)?;
        if part.is_default && folder.files == 0 {
            return Ok(PackedPart { number: waiting.number, part, source: None });
        }
        part.folder = Some(folder);
        Ok(PackedPart { number: waiting.number, part, source: Some(Arc::new(packed)) })
    }

    async fn pack_result(
        &self,
        record: &OutboxRecord,
        part: &mut Part,
    ) -> Result<PackedFolder, Fault> {
        let attempts = &self.context.attempts;
        let work = open_work_folder(attempts, self.outbox.lease(), &record.data_paths)
            .map_err(|error| io_fault("open", b"", &error))?;
        let lister = Arc::new(OutputLister::of(attempts, &self.outbox).await?);
        let shared = lister.clone();
        let listed = work.run(move |work| shared.results(work)).await?;
        lister.describe(&listed, part);
        if record.has_whole_outputs {
            part.kept_names = names_outside(&listed.entries, record.checkpoint.as_ref());
        }
        pack_entries(&work, listed.entries, listed.skipped, part).await
    }

    async fn pack_copy(&self, number: u64, part: &mut Part) -> Result<PackedFolder, Fault> {
        let copy = Directory::open(&self.outbox.copy_path(number))
            .map_err(|error| io_fault("open", b"", &error))?;
        let mut scan = copy.run(|copy| Scan::of_roots(copy, &[String::new()])).await?;
        let skipped = std::mem::take(&mut scan.skipped);
        pack_entries(&copy, scan.into_entries(), skipped, part).await
    }
}

async fn pack_entries(
    directory: &Directory,
    entries: Vec<Entry>,
    skipped: Vec<Skipped>,
    part: &mut Part,
) -> Result<PackedFolder, Fault> {
    let mut packed = directory.run(move |it| PackedFolder::of(it, &entries)).await?;
    packed.skipped.extend(skipped);
    add_skipped(part, &packed.skipped)?;
    Ok(packed)
}

/// See [`Part::kept_names`].
fn names_outside(entries: &[Entry], checkpoint: Option<&CheckpointSpec>) -> Option<Digest> {
    let files = entries.iter().filter(|entry| entry.kind != EntryKind::Directory);
    let names: Vec<&[u8]> = files
        .map(|entry| entry.path.0.as_slice())
        .filter(|name| checkpoint.is_none_or(|it| path::below(name, it.path.as_bytes()).is_none()))
        .collect();
    (!names.is_empty()).then(|| block::digest(&names.join(&0)))
}

/// A checkpoint is complete or absent. Other parts state what they lack.
fn add_skipped(part: &mut Part, skipped: &[Skipped]) -> Result<(), Fault> {
    if skipped.is_empty() {
        return Ok(());
    }
    if part.kind == PartKind::Checkpoint {
        return Err(Fault::new(FaultCode::Internal, skipped_note(skipped)));
    }
    part.is_incomplete |= skipped.iter().any(|it| matches!(it.reason, SkipReason::Unreadable(_)));
    Ok(())
}
