//! Verifies the hash chain of the stored entries against the newest hash in the replicated state.

use std::io;

use federation_raft::journal::segment::{self, EntryFrame, Frames};
use federation_raft::journal::store::Journal;
use specs::codec::Blob;
use specs::wire::client::{AuditDefect, AuditDefectKind, AuditEntry, AuditPosition};

/// Most files that one request verifies.
const FILES_MAX: usize = 16;
/// Most defects that one request reports.
const DEFECTS_MAX: usize = 1_000;

/// The progress of a verification.
pub(crate) struct Verification {
    /// The last entry that was read.
    pub(crate) reached: AuditPosition,
    pub(crate) is_complete: bool,
    pub(crate) defects: Vec<AuditDefect>,
    /// Damaged bytes follow the entry that was reached.
    is_before_damage: bool,
}

/// Verifies entries after `after`, or from the oldest retained one, towards `head`.
pub(crate) fn verify(
    store: &Journal,
    after: Option<AuditPosition>,
    head: &AuditPosition,
) -> io::Result<Verification> {
    let dropped = store.status().index.dropped;
    let oldest = AuditPosition { number: dropped, hash: Blob::default() };
    let reached = after.filter(|after| after.number >= dropped).unwrap_or(oldest);
    let start = reached.number;
    let mut progress =
        Verification { reached, is_complete: false, defects: Vec::new(), is_before_damage: false };
    let firsts = segment::list_from(store.dir(), start + 1)?;
    for (read, first) in firsts.into_iter().enumerate() {
        if progress.reached.number >= head.number {
            break;
        }
        if read >= FILES_MAX && progress.reached.number > start {
            return Ok(progress);
        }
        let file = segment::read(store.dir(), first)?;
        let mut frames = Frames::<AuditEntry>::of(&file);
        for frame in frames.by_ref().filter(|frame| frame.entry.number > start) {
            if frame.entry.number > head.number {
                // It was appended after the head was read, so absent entries are not the last ones.
                progress.is_before_damage |= frame.follows_damage;
                progress.finish(head, AuditDefectKind::Missing);
                return Ok(progress);
            }
            progress.step(&frame);
        }
        progress.is_before_damage |= frames.has_altered_tail();
    }
    progress.finish(head, AuditDefectKind::CutOff);
    Ok(progress)
}

impl Verification {
    fn step(&mut self, frame: &EntryFrame<'_, AuditEntry>) {
        let number = frame.entry.number;
        let last = self.reached.number;
        self.is_before_damage |= frame.follows_damage;
        if number <= last {
            // A copy, or an entry out of order.
            self.report(number, number, AuditDefectKind::Altered);
            return;
        }
        if number > last + 1 {
            self.report_absent(number - 1, AuditDefectKind::Missing);
        } else if !self.reached.hash.0.is_empty() && frame.entry.previous != self.reached.hash {
            self.report(last, last, AuditDefectKind::Altered);
        }
        self.reached = AuditPosition { number, hash: Blob(frame.hash.to_vec()) };
        self.is_before_damage = false;
    }

    fn finish(&mut self, head: &AuditPosition, absent: AuditDefectKind) {
        self.is_complete = true;
        if self.reached.number < head.number {
            self.report_absent(head.number, absent);
        } else if self.reached.number == head.number
            && !self.reached.hash.0.is_empty()
            && self.reached.hash != head.hash
        {
            self.report(head.number, head.number, AuditDefectKind::Altered);
        }
    }

    /// Reports the entries after the one reached, up to `last`.
    fn report_absent(&mut self, last: u64, kind: AuditDefectKind) {
        let kind = if self.is_before_damage { AuditDefectKind::Altered } else { kind };
        self.report(self.reached.number + 1, last, kind);
    }

    fn report(&mut self, first: u64, last: u64, kind: AuditDefectKind) {
        if self.defects.len() < DEFECTS_MAX {
            self.defects.push(AuditDefect { first, last, kind });
        }
    }
}
