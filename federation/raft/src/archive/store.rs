//! The archive's files: framed records, appended, never changed.
//!
//! ```text
//!  frame   mark u32 | length u32 | number u64 | job 16 | CRC32C of the record u32
//!          | CRC32C of the 36 bytes before u32 | record          (numbers little-endian)
//! ```
//!
//! # Invariants
//! * A duplicate is ignored. A different record for a stored number replaces it and all later ones:
//!   they were archived after the backup from which the site was restored.
//! * A file from before the last start is only read, and truncated after its last complete frame.
//! * Jobs that were dropped to stay within the size limit ([`super::retention`]) are neither held
//!   nor missing.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use federation_state::state::Job;
use federation_wal::{Disk, DiskFile};
use specs::codec::Message;
use specs::id::JobId;

use super::index::{self, ArchiveIndex, IndexEntry, Place};
use super::retention::{self, Files};
use super::scripts::{ScriptEntry, ScriptSearch, name_hash};

const MARK: u32 = u32::from_le_bytes(*b"arch");
const HEAD_BYTES: usize = 40;
pub(crate) const SUFFIX: &str = ".archive";
/// Size of a file, bytes: read as a whole at a start, and reserved ahead.
pub(crate) const FILE_BYTES: u64 = 8 << 20;
/// The longest record that is read back, bytes; no command is longer.
const RECORD_MAX_BYTES: usize = 64 << 20;

/// One archived job, as the disk and other members have it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ArchivedRecord {
    pub(crate) number: u64,
    pub(crate) job: JobId,
    /// The encoded job.
    pub(crate) bytes: Vec<u8>,
}

struct Head {
    file: Box<dyn DiskFile>,
    end: u64,
    size: u64,
    is_synced: bool,
}

/// The archive of one member.
pub(crate) struct Store {
    pub(super) disk: Arc<dyn Disk>,
    file_bytes: u64,
    pub(super) files: Files,
    last_file: u64,
    /// Every number up to it was dropped.
    pub(super) dropped: u64,
    index: ArchiveIndex,
    head: Option<Head>,
    /// The file that was read last.
    pub(super) reader: Option<(u32, Box<dyn DiskFile>)>,
    /// Every number below it is held.
    first_missing: u64,
}

impl Store {
    /// Indexes the existing files. Damaged frames are logged and skipped.
    pub(crate) fn open(disk: Arc<dyn Disk>, file_bytes: u64) -> io::Result<Self> {
        let mut store = Self {
            index: ArchiveIndex::new(disk.clone()),
            disk,
            file_bytes,
            files: Files::default(),
            last_file: 0,
            dropped: 0,
            head: None,
            reader: None,
            first_missing: 1,
        };
        let mut names = store.disk.list()?;
        store.dropped = retention::dropped_upto(&names);
        for name in names.iter().filter(|name| name.ends_with(index::SUFFIX)) {
            // That part of the index then stays in memory.
            let _ = store.disk.remove(name);
        }
        names.retain(|name| name.ends_with(SUFFIX));
        names.sort_unstable();
        for name in names {
            store.index_file(name)?;
        }
        store.disk.sync_directory()?;
        Ok(store)
    }

    fn index_file(&mut self, name: String) -> io::Result<()> {
        let number = name.strip_suffix(SUFFIX).and_then(|stem| stem.parse().ok());
        self.last_file = self.last_file.max(number.unwrap_or(0));
        let mut file = self.disk.open(&name)?;
        let bytes = file.read_all()?;
        let (frames, end) = frames(&bytes, &name);
        if frames.is_empty() {
            drop(file);
            return self.disk.remove(&name);
        }
        if end < bytes.len() {
            match file.resize(end as u64) {
                Err(error) if error.kind() != io::ErrorKind::Unsupported => return Err(error),
                Ok(()) => file.sync_data()?,
                Err(_) => {}
            }
        }
        self.files.add(name, end as u64);
        for frame in frames {
            let record = &bytes[frame.offset + HEAD_BYTES..][..frame.length];
            self.truncate_on_conflict(frame.number, record)?;
            self.place(frame.number, frame.job, frame.offset as u64, record);
        }
        Ok(())
    }

    /// Forgets `number` and all later ones, if it is stored with other bytes.
    pub(super) fn truncate_on_conflict(&mut self, number: u64, bytes: &[u8]) -> io::Result<()> {
        if self.read(number)?.is_none_or(|stored| stored.bytes == bytes) {
            return Ok(());
        }
        let count = self.forget(number..u64::MAX);
        tracing::info!(count, "jobs that were archived after the restored backup are left out");
        self.files.forget_from(number);
        Ok(())
    }

    /// Indexes a record at `offset` in the newest file.
    fn place(&mut self, number: u64, job: JobId, offset: u64, record: &[u8]) {
        let Ok(offset) = u32::try_from(offset) else { return };
        if number > self.dropped {
            let place = Place { file: self.files.note(number), offset };
            self.index.insert(number, entry_of(job, place, record));
        }
    }

    pub(crate) fn holds(&self, number: u64) -> bool {
        self.index.contains(number)
    }

    /// How many numbers are held.
    pub(crate) fn held(&self) -> u64 {
        self.index.len()
    }

    /// Marks all numbers up to `upto` as dropped: neither held nor missing.
    pub(super) fn forget_upto(&mut self, upto: u64) {
        self.unindex(0..upto.saturating_add(1));
        self.dropped = self.dropped.max(upto);
    }

    /// The first missing range above `after` and up to `upto`, of at most `most` numbers.
    pub(crate) fn missing(&mut self, after: u64, upto: u64, most: u64) -> Option<(u64, u64)> {
        self.first_missing = self.first_missing.max(self.dropped.saturating_add(1));
        while self.first_missing <= upto && self.holds(self.first_missing) {
            self.first_missing += 1;
        }
        let mut from = self.first_missing.max(after.saturating_add(1));
        while from <= upto && self.holds(from) {
            from += 1;
        }
        (from <= upto).then(|| {
            let last = upto.min(from.saturating_add(most.max(1) - 1));
            let end = (from..=last).take_while(|number| !self.holds(*number)).last();
            (from, end.unwrap_or(from))
        })
    }

    /// Writes a record, unless its number is held or was dropped. Not durable before
    /// [`Store::sync`].
    pub(crate) fn write(&mut self, record: &ArchivedRecord) -> io::Result<()> {
        if record.number <= self.dropped || self.holds(record.number) {
            return Ok(());
        }
        let frame = frame_of(record)?;
        let length = frame.len() as u64;
        if self.head.as_ref().is_none_or(|head| head.end + length > head.size) {
            self.rotate(length)?;
        }
        let head = self.head.as_mut().ok_or_else(|| io::Error::other("there is no file"))?;
        head.is_synced = false;
        head.file.write_at(head.end, &frame)?;
        let offset = head.end;
        head.end += length;
        self.place(record.number, record.job, offset, &record.bytes);
        Ok(())
    }

    fn rotate(&mut self, length: u64) -> io::Result<()> {
        self.sync()?;
        self.head = None;
        let size = self.file_bytes.max(length);
        let name = format!("{:010}{SUFFIX}", self.last_file + 1);
        let file = self.disk.create(&name, size)?;
        self.disk.sync_directory()?;
        self.last_file += 1;
        self.files.add(name, size);
        self.head = Some(Head { file, end: 0, size, is_synced: true });
        Ok(())
    }

    /// Makes everything written durable.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        match &mut self.head {
            Some(head) if !head.is_synced => {
                head.file.sync_data()?;
                head.is_synced = true;
                Ok(())
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Reads a record; none if it is not held, or is damaged.
    pub(crate) fn read(&mut self, number: u64) -> io::Result<Option<ArchivedRecord>> {
        let Some(place) = self.index.place(number)? else { return Ok(None) };
        let Some(name) = self.files.name(place.file) else { return Ok(None) };
        if self.reader.as_ref().is_none_or(|(file, _)| *file != place.file) {
            self.reader = Some((place.file, self.disk.open_for_reading(name)?));
        }
        let Some((_, file)) = &mut self.reader else { return Ok(None) };
        let mut head = [0; HEAD_BYTES];
        file.read_at(u64::from(place.offset), &mut head)?;
        let frame = FrameHead::parse(&head).filter(|frame| frame.number == number);
        let sound = match frame {
            Some(frame) => {
                let mut bytes = vec![0; frame.length];
                file.read_at(u64::from(place.offset) + HEAD_BYTES as u64, &mut bytes)?;
                let job = frame.job;
                (crc32c::crc32c(&bytes) == frame.crc).then_some(ArchivedRecord {
                    number,
                    job,
                    bytes,
                })
            }
            None => None,
        };
        if sound.is_none() {
            tracing::error!(
                number,
                file = name,
                "an archive record is damaged; its job is missing until it is fetched from another \
                 controller"
            );
            self.forget(number..number + 1);
        }
        Ok(sound)
    }

    /// Marks records as missing, so that they are fetched from another member. Returns their count.
    fn forget(&mut self, numbers: Range<u64>) -> u64 {
        let before = self.held();
        self.first_missing = self.first_missing.min(numbers.start);
        self.unindex(numbers);
        before - self.held()
    }

    /// Removes these numbers from the index. The records of an unreadable chunk count as missing.
    fn unindex(&mut self, numbers: Range<u64>) {
        if let Some(first_lost) = self.index.remove(numbers) {
            self.first_missing = self.first_missing.min(first_lost);
        }
    }

    /// The numbers of at most `most` jobs whose ids are in `from..=to`.
    pub(crate) fn find(&self, from: JobId, to: JobId, most: usize) -> io::Result<Vec<u64>> {
        self.index.find(&(from..=to), most)
    }

    /// The numbers of the jobs that may have this name, ascending. Names can share a hash.
    pub(crate) fn candidates_named(&self, name: &str) -> io::Result<Vec<u64>> {
        self.index.find_named(name_hash(name))
    }

    /// The numbers of the matching records, by the numbers of their scripts.
    pub(crate) fn find_scripts(&self, search: &ScriptSearch) -> io::Result<BTreeMap<u64, u64>> {
        self.index.find_scripts(search)
    }
}

/// The entry of an encoded job. Only its id finds a job that cannot be decoded.
fn entry_of(job: JobId, place: Place, record: &[u8]) -> IndexEntry {
    let decoded = Job::decode(record).ok();
    let name_hash = decoded.as_ref().map_or(0, |job| name_hash(job.spec().name()));
    IndexEntry {
        job,
        name_hash,
        place,
        script: decoded.as_ref().map(ScriptEntry::of).unwrap_or_default(),
    }
}

/// The head of a frame.
struct FrameHead {
    length: usize,
    number: u64,
    job: JobId,
    crc: u32,
}

impl FrameHead {
    fn parse(head: &[u8; HEAD_BYTES]) -> Option<Self> {
        let (sealed, seal) = head.split_last_chunk::<4>()?;
        let (mark, rest) = sealed.split_first_chunk::<4>()?;
        if u32::from_le_bytes(*mark) != MARK || crc32c::crc32c(sealed) != u32::from_le_bytes(*seal)
        {
            return None;
        }
        let (length, rest) = rest.split_first_chunk::<4>()?;
        let (number, rest) = rest.split_first_chunk::<8>()?;
        let (job, rest) = rest.split_first_chunk::<16>()?;
        let (crc, _) = rest.split_first_chunk::<4>()?;
        let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
        (length <= RECORD_MAX_BYTES).then_some(Self {
            length,
            number: u64::from_le_bytes(*number),
            job: JobId(u128::from_le_bytes(*job)),
            crc: u32::from_le_bytes(*crc),
        })
    }
}

pub(crate) fn frame_of(record: &ArchivedRecord) -> io::Result<Vec<u8>> {
    let length =
        u32::try_from(record.bytes.len()).ok().filter(|_| record.bytes.len() <= RECORD_MAX_BYTES);
    let length = length.ok_or_else(|| io::Error::other("a record is too long for the archive"))?;
    let mut frame = Vec::with_capacity(HEAD_BYTES + record.bytes.len());
    frame.extend(MARK.to_le_bytes());
    frame.extend(length.to_le_bytes());
    frame.extend(record.number.to_le_bytes());
    frame.extend(record.job.0.to_le_bytes());
    frame.extend(crc32c::crc32c(&record.bytes).to_le_bytes());
    let seal = crc32c::crc32c(&frame);
    frame.extend(seal.to_le_bytes());
    frame.extend(&record.bytes);
    Ok(frame)
}

struct StoredFrame {
    number: u64,
    job: JobId,
    offset: usize,
    length: usize,
}

/// The complete frames of a file, and the end of the last one. Damage between frames is logged as
/// an error. Damage after the last one is treated as a write that was never synced.
fn frames(bytes: &[u8], name: &str) -> (Vec<StoredFrame>, usize) {
    let mut found = Vec::new();
    let mut at = 0;
    let mut end = 0;
    while let Some(next) = next_frame(bytes, at) {
        if next.offset > end {
            let from = end;
            let upto = next.offset;
            tracing::error!(
                file = name,
                from,
                upto,
                "a part of an archive file is damaged; its jobs are missing until they are fetched \
                 from another controller"
            );
        }
        at = next.offset + HEAD_BYTES + next.length;
        end = at;
        found.push(next);
    }
    if bytes[end..].iter().any(|byte| *byte != 0) {
        tracing::warn!(
            file = name,
            end,
            "an archive file ends in an incomplete record, as after a crash; ignoring that record"
        );
    }
    (found, end)
}

/// The first complete frame at or after `from`.
fn next_frame(bytes: &[u8], from: usize) -> Option<StoredFrame> {
    let mut at = from;
    loop {
        let rest = bytes.get(at..)?;
        let head = rest.first_chunk::<HEAD_BYTES>()?;
        if let Some(head) = FrameHead::parse(head)
            && let Some(data) = rest.get(HEAD_BYTES..HEAD_BYTES + head.length)
            && crc32c::crc32c(data) == head.crc
        {
            let FrameHead { length, number, job, .. } = head;
            return Some(StoredFrame { offset: at, length, number, job });
        }
        // Skip to the next byte that can start a mark. That byte is not zero.
        let [first, ..] = MARK.to_le_bytes();
        at += 1 + bytes.get(at + 1..)?.iter().position(|byte| *byte == first)?;
    }
}
