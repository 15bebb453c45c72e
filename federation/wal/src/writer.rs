//! The writer's disk operations, step by step. This module has no threads and no callbacks.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use crate::disk::{DirectoryLock, Disk, DiskFile};
use crate::format::{BATCH_HEADER_BYTES, BatchEncoder, BatchHeader, RECORD_HEADER_BYTES, Seq};
use crate::prepare::{self, Preparer, SPARE_FILE, Spare};
use crate::recover::{Newest, Recovery, Rules, Scan};
use crate::wal::{Config, OpenError, Recovered, Refusal, Salts};

/// The prefix of the name of a released segment that will be reused.
const RECYCLED_PREFIX: &str = "released-";
const SEGMENT_SUFFIX: &str = ".wal";
const SEGMENT_DIGITS: usize = 20;
const FIRST_SEGMENT: u64 = 1;
const FIRST_SEQ: Seq = 1;

/// Why an operation of the writer failed.
#[derive(Debug)]
pub(crate) enum DiskError {
    /// There is no room for a segment. Nothing was written.
    Full,
    /// The state of the disk is unknown: never try again.
    Fatal { doing: &'static str, source: io::Error },
}

impl DiskError {
    pub(crate) fn panicked() -> DiskError {
        let source = io::Error::other("the code of the disk has panicked");
        DiskError::Fatal { doing: "prepare a segment", source }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // Before the directory is unlocked.
        self.preparer.close();
    }
}

pub(crate) struct Writer {
    disk: Arc<dyn Disk>,
    salts: Salts,
    rules: Rules,
    config: Config,
    current: Segment,
    preparer: Arc<Preparer>,
    /// Full segments with the last number in each, oldest first.
    closed: VecDeque<(u64, Seq)>,
    next_seq: Seq,
    /// Invariant: `attested <= durable_upto < next_seq`.
    durable_upto: Seq,
    /// The highest record that a durable batch header attests.
    attested: Seq,
    /// The attestation of the last batch header, durable or not.
    last_attestation: Seq,
    encoder: BatchEncoder,
    _lock: DirectoryLock,
}

struct Segment {
    index: u64,
    salt: u32,
    file: Box<dyn DiskFile>,
    capacity: usize,
    /// Invariant: whenever something is unattested, a seal fits between `end` and `capacity`.
    end: usize,
}

/// The room that `payload` bytes take in a batch.
pub(crate) fn record_bytes(payload: usize) -> usize {
    RECORD_HEADER_BYTES + payload
}

/// The room that a segment of `segment_bytes` has for the records of one batch: it also holds an
/// opening, the header of the batch and a seal.
pub(crate) fn batch_room(segment_bytes: usize) -> usize {
    segment_bytes.saturating_sub(3 * BATCH_HEADER_BYTES)
}

impl Writer {
    /// Recovers the log, and makes the recovered records durable and attested.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        mut salts: Salts,
        config: &Config,
        rules: Rules,
        visit: &mut TryVisit<'_>,
    ) -> Result<(Writer, Recovered), OpenError> {
        let lock = lock_directory(disk.as_ref())?;
        let (scan, file) = recover(disk.as_ref(), rules, visit)?;
        // A killed process may have renamed a segment without syncing the directory.
        disk.sync_directory().map_err(fatal("sync the directory"))?;
        let (current, next_seq, attested) = match (&scan.newest, file) {
            (Some(newest), Some((file, bytes))) => (
                repair_tail(disk.as_ref(), newest, file, &bytes)?,
                newest.next_seq,
                newest.attested,
            ),
            (Some(_) | None, _) => {
                let file = prepare::create(disk.as_ref(), config.segment_bytes as u64)?;
                let spare = Spare { name: SPARE_FILE.to_owned(), file };
                let opening = Opening { index: FIRST_SEGMENT, salt: salts(), seq: FIRST_SEQ };
                (start_segment(disk.as_ref(), spare, opening, config)?, FIRST_SEQ, FIRST_SEQ - 1)
            }
        };
        let full_segments = scan.segments.len().saturating_sub(1);
        let closed = scan.segments.iter().take(full_segments);
        let preparer = Preparer::new(disk.clone(), config.segment_bytes as u64, rules);
        let mut writer = Writer {
            disk,
            salts,
            rules,
            config: config.clone(),
            current,
            preparer: Arc::new(preparer),
            closed: closed.map(|span| (span.index, span.next_seq - 1)).collect(),
            next_seq,
            durable_upto: next_seq - 1,
            attested,
            last_attestation: attested,
            encoder: BatchEncoder::default(),
            _lock: lock,
        };
        writer.seal()?;
        match writer.preparer.finish() {
            // A full disk stops the log only when it needs the space.
            Ok(()) | Err(DiskError::Full) => {}
            Err(error @ DiskError::Fatal { .. }) => return Err(error.into()),
        }
        Ok((writer, Recovered { next_seq, truncated_tail: scan.truncated_tail }))
    }

    /// Writes one batch, and makes it durable if `sync`. Returns the number of its first record.
    ///
    /// The records must fit [`batch_room`].
    pub(crate) fn write<'a>(
        &mut self,
        payloads: impl Iterator<Item = &'a [u8]> + Clone,
        sync: bool,
    ) -> Result<Seq, DiskError> {
        let records: usize = payloads.clone().map(|payload| record_bytes(payload.len())).sum();
        if BATCH_HEADER_BYTES + records + BATCH_HEADER_BYTES > self.current.free_bytes() {
            self.roll()?;
        }
        let first_seq = self.next_seq;
        self.write_batch(payloads)?;
        if sync {
            self.sync()?;
        }
        Ok(first_seq)
    }

    /// Releases the segments that hold no number above `upto`. Some are reused.
    pub(crate) fn release(&mut self, upto: Seq) -> Result<(), DiskError> {
        while let Some((index, _)) = self.closed.front().filter(|(_, last)| *last <= upto) {
            let name = segment_name(*index);
            let recycled = format!("{RECYCLED_PREFIX}{index}");
            let is_kept = self.preparer.takes_another();
            if is_kept {
                self.disk.rename(&name, &recycled).map_err(fatal("rename a segment"))?;
            } else {
                self.disk.remove(&name).map_err(fatal("remove a segment"))?;
            }
            // Sync after each segment, so that a power loss cannot leave a gap between two. Sync
            // before zeroing, so that a zeroed file cannot reappear as a segment.
            if !(is_kept && self.rules.zero_before_names_are_durable()) {
                self.disk.sync_directory().map_err(fatal("sync the directory"))?;
            }
            if is_kept {
                self.preparer.recycle(recycled);
            }
            self.closed.pop_front();
        }
        Ok(())
    }

    /// True if no later header attests the last batch yet.
    pub(crate) fn needs_seal(&self) -> bool {
        self.attested + 1 < self.next_seq
    }

    /// Makes everything durable, and attests it with an empty batch.
    pub(crate) fn seal(&mut self) -> Result<(), DiskError> {
        if !self.needs_seal() {
            return Ok(());
        }
        if self.current.free_bytes() < BATCH_HEADER_BYTES {
            return self.roll();
        }
        if self.durable_upto + 1 < self.next_seq {
            self.sync()?;
        }
        self.write_batch(std::iter::empty())?;
        self.sync()
    }

    /// The preparer of the next segment's file. It allocates space early, so that a full disk is
    /// detected when nothing is partly written.
    pub(crate) fn preparer(&self) -> &Arc<Preparer> {
        &self.preparer
    }

    fn write_batch<'a>(
        &mut self,
        payloads: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Result<(), DiskError> {
        let records = payloads.clone().count() as u64;
        let is_own = self.rules.attest_own_batch();
        let attestation = if is_own { self.next_seq + records - 1 } else { self.durable_upto };
        let bytes = self.encoder.encode(self.current.salt, self.next_seq, attestation, payloads);
        // The space is reserved: even "no space left" would mean that a part may be written.
        let offset = self.current.end as u64;
        self.current.file.write_at(offset, bytes).map_err(fatal("write a batch"))?;
        self.current.end += bytes.len();
        self.next_seq += records;
        self.last_attestation = attestation;
        Ok(())
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        self.current.file.sync_data().map_err(fatal("sync a batch"))?;
        self.durable_upto = self.next_seq - 1;
        self.attested = self.last_attestation;
        Ok(())
    }

    /// Continues in the next segment, after syncing the current one.
    fn roll(&mut self) -> Result<(), DiskError> {
        self.preparer.finish()?;
        if self.durable_upto + 1 < self.next_seq {
            self.sync()?;
        }
        let spare = self.preparer.take()?;
        let before = self.current.index;
        let opening = Opening { index: before + 1, salt: (self.salts)(), seq: self.next_seq };
        self.current = start_segment(self.disk.as_ref(), spare, opening, &self.config)?;
        self.closed.push_back((before, self.durable_upto));
        self.preparer.want();
        self.last_attestation = self.durable_upto;
        self.attested = self.durable_upto;
        Ok(())
    }
}

impl Segment {
    fn free_bytes(&self) -> usize {
        self.capacity.saturating_sub(self.end)
    }
}

type OpenFile = (Box<dyn DiskFile>, Vec<u8>);
type TryVisit<'a> = dyn FnMut(Seq, &[u8]) -> Result<(), Refusal> + 'a;

pub(crate) fn lock_directory(disk: &dyn Disk) -> Result<DirectoryLock, OpenError> {
    disk.lock().map_err(|source| {
        if source.kind() == io::ErrorKind::WouldBlock {
            OpenError::InUse(source)
        } else {
            OpenError::Disk { doing: "lock the directory", source }
        }
    })
}

pub(crate) fn failed(doing: &'static str) -> impl FnOnce(io::Error) -> OpenError {
    move |source| OpenError::Disk { doing, source }
}

/// Reads all segments; returns the newest one's file and bytes too. Changes nothing but the spare.
fn recover(
    disk: &dyn Disk,
    rules: Rules,
    visit: &mut TryVisit<'_>,
) -> Result<(Scan, Option<OpenFile>), OpenError> {
    let names = disk.list().map_err(failed("list the directory"))?;
    let mut refused = None;
    let mut recovery = Recovery::with_rules(rules);
    let mut newest = None;
    // One buffer serves all segments.
    let mut bytes = Vec::new();
    for index in segment_indexes(&names) {
        let mut file = disk.open(&segment_name(index)).map_err(failed("open a segment"))?;
        read_segment(file.as_mut(), &mut bytes).map_err(failed("read a segment"))?;
        recovery.push(index, &bytes, &mut |seq, record| {
            if refused.is_none() {
                refused = visit(seq, record).err().map(|source| OpenError::Refused { seq, source });
            }
        })?;
        newest = Some(file);
    }
    if let Some(refused) = refused {
        return Err(refused);
    }
    for leftover in names.iter().filter(|name| is_leftover(name)) {
        disk.remove(leftover).map_err(failed("remove an old spare"))?;
    }
    Ok((recovery.finish(), newest.map(|file| (file, bytes))))
}

pub(crate) fn read_segment(file: &mut dyn DiskFile, bytes: &mut Vec<u8>) -> io::Result<()> {
    let length = usize::try_from(file.len()?).map_err(io::Error::other)?;
    bytes.resize(length, 0);
    file.read_at(0, bytes)
}

/// Makes the newest segment durable as it was read, without its torn tail.
fn repair_tail(
    disk: &dyn Disk,
    newest: &Newest,
    mut file: Box<dyn DiskFile>,
    bytes: &[u8],
) -> Result<Segment, DiskError> {
    let Newest { index, salt, end, .. } = *newest;
    if newest.is_torn() {
        // Replace the segment by a copy. If torn batches stayed, they could reappear behind shorter
        // ones that overwrite the first of them. Zeros written in place could fail to reach the
        // disk, and still be what the kernel returns the next time.
        file = prepare::create(disk, bytes.len() as u64)?;
        file.write_at(0, &bytes[..end]).map_err(fatal("copy the newest segment"))?;
        let mut spare = Spare { name: SPARE_FILE.to_owned(), file };
        name_spare(disk, &mut spare, index)?;
        file = spare.file;
    } else {
        // Rewrite the unattested batches. After a failed sync the kernel still returns bytes that
        // it will never write, and a bare sync would succeed without them.
        let unattested = &bytes[newest.unattested_from..end];
        if !unattested.is_empty() {
            let offset = newest.unattested_from as u64;
            file.write_at(offset, unattested).map_err(fatal("rewrite the tail"))?;
        }
        file.sync_data().map_err(fatal("sync the tail"))?;
    }
    Ok(Segment { index, salt, file, capacity: bytes.len(), end })
}

struct Opening {
    index: u64,
    salt: u32,
    seq: Seq,
}

/// Turns the spare into a segment. Its opening is durable before it gets its name, so that an
/// invalid opening is never a torn one.
fn start_segment(
    disk: &dyn Disk,
    mut spare: Spare,
    opening: Opening,
    config: &Config,
) -> Result<Segment, DiskError> {
    let Opening { index, salt, seq: first_seq } = opening;
    let header = BatchHeader::opening(index, salt, first_seq);
    spare.file.write_at(0, &header.encode()).map_err(fatal("write an opening"))?;
    name_spare(disk, &mut spare, index)?;
    Ok(Segment {
        index,
        salt,
        file: spare.file,
        capacity: config.segment_bytes,
        end: BATCH_HEADER_BYTES,
    })
}

/// Makes the spare durable, and then a segment.
fn name_spare(disk: &dyn Disk, spare: &mut Spare, index: u64) -> Result<(), DiskError> {
    spare.file.sync_data().map_err(fatal("sync the spare"))?;
    disk.rename(&spare.name, &segment_name(index)).map_err(fatal("name a segment"))?;
    disk.sync_directory().map_err(fatal("sync the directory"))
}

pub(crate) fn is_full(error: &io::Error) -> bool {
    [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded].contains(&error.kind())
}

pub(crate) fn fatal(doing: &'static str) -> impl FnOnce(io::Error) -> DiskError {
    move |source| DiskError::Fatal { doing, source }
}

/// The numbers of the segments among `names`, oldest first.
pub(crate) fn segment_indexes(names: &[String]) -> Vec<u64> {
    let mut indexes: Vec<u64> = names.iter().filter_map(|name| segment_index(name)).collect();
    indexes.sort_unstable();
    indexes
}

/// True for a spare or a released segment.
pub(crate) fn is_leftover(name: &str) -> bool {
    name == SPARE_FILE || name.starts_with(RECYCLED_PREFIX)
}

pub(crate) fn segment_name(index: u64) -> String {
    format!("{index:0SEGMENT_DIGITS$}{SEGMENT_SUFFIX}")
}

pub(crate) fn segment_index(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SEGMENT_SUFFIX)?;
    let plain = digits.len() == SEGMENT_DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit());
    plain.then(|| digits.parse().ok())?
}

impl From<DiskError> for OpenError {
    fn from(error: DiskError) -> OpenError {
        match error {
            DiskError::Full => OpenError::DiskFull,
            DiskError::Fatal { doing, source } => OpenError::Disk { doing, source },
        }
    }
}
