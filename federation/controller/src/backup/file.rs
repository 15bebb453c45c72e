//! The backup file: a site's state and records, from which a new Raft group can be founded.
//!
//! ```text
//!  magic 8 | format u32 | meta length u32 | CRC32C of the 16 bytes before and of meta u32 | meta
//!  frame:  length u32 (not zero) | CRC32C of the frames up to here u32 | a `Frame`
//!  end:    0 u32 | CRC32C of all frames u32 | frames u64 | CRC32C of the 16 bytes before u32
//!                                                                       (numbers little-endian)
//! ```
//!
//! The frames with [segments](super::segments) follow the first frame. Earlier releases read them as
//! empty chunks, so they can still restore the state.
//!
//! The file is written under a temporary name, synced and then renamed, so it is complete or
//! absent. It contains no key of the site, but all data that the site's users can see.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use fabric_quic::atomic_file::{self, Flush};
use federation_core::{KNOWN, State, StateBuilder};
use parking_lot::Mutex;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, Revision, SiteId};
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::client::{BackupOpened, BackupPiece, RecordRange};
use tokio::sync::mpsc;

use super::segments::{RecordCounts, Segment, shared_dir};
use crate::error::ControllerError;

const MAGIC: &[u8; 8] = b"spwbkup\n";
/// The file in the data directory that records the last complete backup: its time in milliseconds
/// since 1970, and on the next line the disk that holds it.
const LAST_FILE: &str = "backup-at";
pub(super) const DRAFT_SUFFIX: &str = ".unfinished";
/// The lowest number of a table of the state.
const FIRST_TABLE: u32 = 3;
/// The only format there is.
const FORMAT: u32 = 1;
const META_BYTES_MAX: u32 = 1 << 20;
/// A chunk of state is at most as long as its longest record.
const FRAME_BYTES_MAX: u32 = 64 << 20;
/// The limit of concurrent backups on one controller.
const OPEN_MAX: usize = 4;
/// An open backup is dropped after this long without a read.
const IDLE_MAX: Millis = Millis(60_000);
/// Pieces that are encoded ahead of the reader.
const AHEAD: usize = 4;

specs::message! {
    /// The header of a backup.
    pub struct BackupMeta {
        1 => site: SiteId,
        2 => revision: Revision,
        /// When the state was captured, by the controller's clock.
        3 => at: Timestamp,
        4 => controller: ControllerId,
        /// SHA-256 of the authority's certificate.
        5 => authority: Blob,
        /// The version of the controller's program.
        6 => version: String,
        /// The state was read without confirming that it is the newest.
        7 => stale: bool,
        /// See [`BackupOpened::records`].
        340 => records: Vec<RecordRange>,
    }

    /// A chunk of state, as the core produces it.
    pub struct Frame {
        1 => table: u32,
        2 => records: u32,
        3 => bytes: Blob,
        340 => segment: Option<Segment>,
    }
}

impl BackupMeta {
    /// Builds the header from the answer of the controller that holds the state.
    #[must_use]
    pub fn of(opened: &BackupOpened, stale: bool) -> Self {
        Self {
            site: opened.site.clone(),
            revision: opened.revision,
            at: opened.at,
            controller: opened.controller,
            authority: opened.authority.clone(),
            version: opened.version.clone(),
            stale,
            records: opened.records.clone(),
        }
    }
}

/// The content of a whole backup.
#[derive(Debug)]
pub struct Backup {
    pub meta: BackupMeta,
    pub state: State,
    /// The size of the file.
    pub bytes: u64,
    pub chunks: u64,
    /// The records that are readable.
    pub records: RecordCounts,
    /// The error of the first shared segment that is missing or damaged.
    pub unreadable: Option<ControllerError>,
}

/// Writes a backup. If it is dropped before [`BackupWriter::finish`], it leaves no file.
pub struct BackupWriter {
    path: PathBuf,
    draft: PathBuf,
    file: BufWriter<File>,
    crc: u32,
    frames: u64,
    bytes: u64,
    records: RecordCounts,
    replaces: bool,
    is_done: bool,
}

impl BackupWriter {
    /// Starts a backup. An existing file at `path` is unchanged until the new one is complete.
    ///
    /// # Errors
    /// The file exists and `replaces` is false, or the directory cannot be written.
    pub fn create(path: &Path, meta: &BackupMeta, replaces: bool) -> Result<Self, ControllerError> {
        Self::check(path, replaces)?;
        let mut name = std::ffi::OsString::from(".");
        name.push(path.file_name().unwrap_or_default());
        name.push(DRAFT_SUFFIX);
        let draft = path.with_file_name(name);
        match fs::remove_file(&draft) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(ControllerError::file("write", path, error));
            }
            Ok(()) | Err(_) => {}
        }
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft);
        let mut writer = Self {
            path: path.to_owned(),
            draft,
            file: BufWriter::new(
                file.map_err(|error| ControllerError::file("write", path, error))?,
            ),
            crc: 0,
            frames: 0,
            bytes: 0,
            records: RecordCounts::new(&meta.records),
            replaces,
            is_done: false,
        };
        // Nothing deletes drafts on a file system without locks.
        let _ = writer.file.get_ref().try_lock();
        let meta = meta.encode();
        let length = u32::try_from(meta.len()).unwrap_or(u32::MAX);
        let mut head = MAGIC.to_vec();
        head.extend_from_slice(&FORMAT.to_le_bytes());
        head.extend_from_slice(&length.to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&head), &meta);
        head.extend_from_slice(&crc.to_le_bytes());
        head.extend_from_slice(&meta);
        writer.put(&head)?;
        Ok(writer)
    }

    /// Checks that a backup can be written to `path`, before any controller is contacted.
    ///
    /// # Errors
    /// As [`BackupWriter::create`].
    pub fn check(path: &Path, replaces: bool) -> Result<(), ControllerError> {
        if path.file_name().is_none() {
            let message = format!("{} is not the name of a file", path.display());
            return Err(ControllerError::new(FaultCode::InvalidArgument, message));
        }
        match fs::symlink_metadata(path) {
            Ok(metadata) if metadata.is_file() && replaces => Ok(()),
            Ok(metadata) if metadata.is_file() => {
                let message = format!("the file {} already exists", path.display());
                Err(ControllerError::new(FaultCode::Conflict, message)
                    .hint("choose another name, or add --force; nothing was changed"))
            }
            Ok(_) => {
                let message = format!("{} is not a file", path.display());
                Err(ControllerError::new(FaultCode::Conflict, message).hint("choose another name"))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(ControllerError::file("write", path, error)),
        }
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), ControllerError> {
        self.bytes += bytes.len() as u64;
        let written = self.file.write_all(bytes);
        written.map_err(|error| ControllerError::file("write", &self.path, error))
    }

    /// Appends a piece that was received from a controller.
    ///
    /// # Errors
    /// It cannot be written, or is too long to be a piece.
    pub fn push(&mut self, piece: &[u8]) -> Result<(), ControllerError> {
        let length =
            u32::try_from(piece.len()).ok().filter(|it| (1..=FRAME_BYTES_MAX).contains(it));
        let Some(length) = length else {
            let message = format!("a piece of {} bytes is none of a backup", piece.len());
            return Err(ControllerError::new(FaultCode::VersionMismatch, message));
        };
        self.crc = crc32c::crc32c_append(self.crc, piece);
        self.frames += 1;
        let crc = self.crc;
        self.put(&length.to_le_bytes())?;
        self.put(&crc.to_le_bytes())?;
        self.put(piece)
    }

    /// Appends a segment. Call this only between the first piece and the second.
    ///
    /// # Errors
    /// As [`BackupWriter::push`].
    pub fn push_segment(&mut self, segment: Segment) -> Result<(), ControllerError> {
        self.records.add(segment.range);
        let frame = Frame {
            table: FIRST_TABLE,
            records: 0,
            bytes: Blob::default(),
            segment: Some(segment),
        };
        self.push(&frame.encode())
    }

    #[must_use]
    pub fn records(&self) -> &RecordCounts {
        &self.records
    }

    /// Syncs the file and moves it to its final name. Returns its size.
    ///
    /// # Errors
    /// An IO error, or another file has taken the name in the meantime.
    pub fn finish(mut self) -> Result<u64, ControllerError> {
        let mut end = 0u32.to_le_bytes().to_vec();
        end.extend_from_slice(&self.crc.to_le_bytes());
        end.extend_from_slice(&self.frames.to_le_bytes());
        let crc = crc32c::crc32c(&end);
        end.extend_from_slice(&crc.to_le_bytes());
        self.put(&end)?;
        self.publish().map_err(|error| ControllerError::file("write", &self.path, error))?;
        self.is_done = true;
        Ok(self.bytes)
    }

    fn publish(&mut self) -> io::Result<()> {
        self.file.flush()?;
        let file = self.file.get_ref();
        if self.replaces {
            return atomic_file::commit(&self.path, &self.draft, file, Flush::All);
        }
        file.sync_all()?;
        // Unlike a rename, a link does not replace an existing file.
        fs::hard_link(&self.draft, &self.path)?;
        fs::remove_file(&self.draft)?;
        atomic_file::sync_parent(&self.path)
    }
}

impl Drop for BackupWriter {
    fn drop(&mut self) {
        if !self.is_done {
            let _ = fs::remove_file(&self.draft);
        }
    }
}

/// Why a file is not a valid backup.
#[derive(Debug, thiserror::Error)]
enum Flaw {
    #[error("it is not a backup file")]
    Magic,
    #[error("its format is {0}, and this version knows only {FORMAT}")]
    Format(u32),
    #[error("it is truncated after {0} bytes")]
    Short(u64),
    #[error("the checksum at byte {0} is wrong: the file is damaged")]
    Checksum(u64),
    #[error("it has unexpected data after its end, at byte {0}")]
    Rest(u64),
    #[error("its content is not one that this version knows: {0}")]
    Content(String),
}

struct BackupReader {
    file: BufReader<File>,
    path: PathBuf,
    at: u64,
    /// The checksum and the number of the frames so far.
    crc: u32,
    frames: u64,
}

impl BackupReader {
    fn open(path: &Path) -> Result<Self, ControllerError> {
        let file = File::open(path).map_err(|error| {
            let code = if error.kind() == io::ErrorKind::NotFound {
                FaultCode::NotFound
            } else {
                FaultCode::Internal
            };
            ControllerError::new(code, format!("cannot read {}: {error}", path.display()))
        })?;
        Ok(Self { file: BufReader::new(file), path: path.to_owned(), at: 0, crc: 0, frames: 0 })
    }

    fn unknown(&self, why: impl ToString) -> ControllerError {
        self.flawed(&Flaw::Content(why.to_string()))
    }

    fn flawed(&self, flaw: &Flaw) -> ControllerError {
        let message = format!("{} is not a usable backup: {flaw}", self.path.display());
        let hint = match flaw {
            Flaw::Magic => "name a file that `federation backup` wrote",
            Flaw::Format(_) | Flaw::Content(_) => "use the version of `federation` that wrote it",
            Flaw::Short(_) | Flaw::Checksum(_) | Flaw::Rest(_) => "use another copy of it",
        };
        ControllerError::new(FaultCode::InvalidArgument, message).hint(hint)
    }

    fn take(&mut self, bytes: &mut [u8]) -> Result<(), ControllerError> {
        match self.file.read_exact(bytes) {
            Ok(()) => {
                self.at += bytes.len() as u64;
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                let length = fs::metadata(&self.path).map_or(self.at, |metadata| metadata.len());
                Err(self.flawed(&Flaw::Short(length)))
            }
            Err(error) => Err(ControllerError::file("read", &self.path, error)),
        }
    }

    fn u32(&mut self) -> Result<u32, ControllerError> {
        let mut bytes = [0; 4];
        self.take(&mut bytes)?;
        Ok(u32::from_le_bytes(bytes))
    }

    fn bytes(&mut self, length: u32, max: u32) -> Result<Vec<u8>, ControllerError> {
        if length > max {
            return Err(self.flawed(&Flaw::Checksum(self.at)));
        }
        let mut bytes = vec![0; usize::try_from(length).unwrap_or(0)];
        self.take(&mut bytes)?;
        Ok(bytes)
    }

    fn meta(&mut self) -> Result<BackupMeta, ControllerError> {
        let mut head = [0; 16];
        let begun = self.take(&mut head);
        if !head.starts_with(MAGIC) {
            return Err(self.flawed(&Flaw::Magic));
        }
        begun?;
        let format = u32::from_le_bytes([head[8], head[9], head[10], head[11]]);
        let length = u32::from_le_bytes([head[12], head[13], head[14], head[15]]);
        if format != FORMAT {
            return Err(self.flawed(&Flaw::Format(format)));
        }
        let crc = self.u32()?;
        let meta = self.bytes(length, META_BYTES_MAX)?;
        if crc32c::crc32c_append(crc32c::crc32c(&head), &meta) != crc {
            return Err(self.flawed(&Flaw::Checksum(16)));
        }
        BackupMeta::decode(&meta).map_err(|error| self.unknown(error))
    }

    /// None at the verified end of the file.
    fn frame(&mut self) -> Result<Option<Frame>, ControllerError> {
        let offset = self.at;
        let length = self.u32()?;
        let crc = self.u32()?;
        if length == 0 {
            return self.end(crc, offset).map(|()| None);
        }
        let data = self.bytes(length, FRAME_BYTES_MAX)?;
        self.crc = crc32c::crc32c_append(self.crc, &data);
        if crc != self.crc {
            return Err(self.flawed(&Flaw::Checksum(offset)));
        }
        self.frames += 1;
        Frame::decode(&data).map(Some).map_err(|error| self.unknown(error))
    }

    fn end(&mut self, crc: u32, at: u64) -> Result<(), ControllerError> {
        let mut frame_count = [0; 8];
        self.take(&mut frame_count)?;
        let mut end = 0u32.to_le_bytes().to_vec();
        end.extend_from_slice(&crc.to_le_bytes());
        end.extend_from_slice(&frame_count);
        if self.u32()? != crc32c::crc32c(&end)
            || crc != self.crc
            || u64::from_le_bytes(frame_count) != self.frames
        {
            return Err(self.flawed(&Flaw::Checksum(at)));
        }
        match self.file.read(&mut [0]) {
            Ok(0) => Ok(()),
            Ok(_) => Err(self.flawed(&Flaw::Rest(self.at))),
            Err(error) => Err(ControllerError::file("read", &self.path, error)),
        }
    }
}

/// Reads and verifies a whole backup.
///
/// # Errors
/// The file cannot be read, or is damaged or incomplete.
pub fn read_backup(path: &Path) -> Result<Backup, ControllerError> {
    let mut reader = BackupReader::open(path)?;
    let meta = reader.meta()?;
    let shared_dir = shared_dir_of(path, &meta);
    let mut builder = StateBuilder::new();
    let mut records = RecordCounts::new(&meta.records);
    let mut unreadable = None;
    while let Some(frame) = reader.frame()? {
        let table = u16::try_from(frame.table).unwrap_or(u16::MAX);
        builder
            .push(table, frame.records, &frame.bytes.0)
            .map_err(|error| reader.unknown(error))?;
        let Some(segment) = frame.segment else { continue };
        match segment.read(&shared_dir) {
            Ok(_) => records.add(segment.range),
            Err(error) => unreadable = unreadable.or(Some(error)),
        }
    }
    let state = builder.finish().map_err(|error| reader.unknown(error))?;
    if !KNOWN.has(state.version) {
        let version = state.version;
        return Err(reader.unknown(format!(
            "the site had version {version}, and this program supports {KNOWN}"
        )));
    }
    Ok(Backup { meta, state, bytes: reader.at, chunks: reader.frames, records, unreadable })
}

/// The segments of a backup, one in memory at a time.
pub(super) fn segments(
    path: &Path,
) -> Result<impl Iterator<Item = Result<Segment, ControllerError>>, ControllerError> {
    let mut reader = BackupReader::open(path)?;
    reader.meta()?;
    reader.frame()?;
    Ok(std::iter::from_fn(move || reader.frame().map(|frame| frame?.segment).transpose()))
}

pub(super) fn shared_segments(path: &Path) -> Result<Vec<Segment>, ControllerError> {
    segments(path)?.filter(|segment| segment.as_ref().map_or(true, Segment::is_shared)).collect()
}

/// The records that a backup names. Its shared segments are not read.
pub(super) fn record_counts(path: &Path) -> Result<RecordCounts, ControllerError> {
    let mut counts = RecordCounts::new(&BackupReader::open(path)?.meta()?.records);
    for segment in segments(path)? {
        counts.add(segment?.range);
    }
    Ok(counts)
}

/// `path` may be a symbolic link to the backup.
pub(super) fn shared_dir_of(path: &Path, meta: &BackupMeta) -> PathBuf {
    let file = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    shared_dir(file.parent().unwrap_or(&file), meta.site.as_str())
}

/// True for a file that begins like a backup.
pub(super) fn is_backup(path: &Path) -> io::Result<bool> {
    let mut start = Vec::new();
    if path.is_file() {
        File::open(path)?.take(MAGIC.len() as u64).read_to_end(&mut start)?;
    }
    Ok(start == MAGIC)
}

/// The states that a controller holds for readers.
#[derive(Default)]
pub(crate) struct Backups {
    open: Mutex<BTreeMap<u64, OpenBackup>>,
    last: Mutex<LastBackup>,
    /// Persists `last` across restarts.
    file: PathBuf,
}

/// The last whole backup that was read from a controller.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastBackup {
    /// The time of the backup; zero if unknown.
    pub(crate) at: Timestamp,
    /// The disk that holds it ([`crate::disk_name`]).
    pub(crate) disk: String,
}

struct OpenBackup {
    touched: Instant,
    /// The last piece has been read. It may be requested again.
    is_done: bool,
    reading: std::sync::Arc<tokio::sync::Mutex<Reading>>,
}

/// The position of one reader.
struct Reading {
    /// `None` follows the last piece, so that a dead thread is not mistaken for the end.
    pieces: mpsc::Receiver<Option<Vec<u8>>>,
    /// The next piece's number.
    next: u64,
    /// The previous piece, which may be requested again.
    last: Option<BackupPiece>,
}

impl Backups {
    /// The backups of the controller with this directory.
    pub(crate) fn of(dir: &Path) -> Self {
        let file = dir.join(LAST_FILE);
        let text = fs::read_to_string(&file).unwrap_or_default();
        let mut lines = text.lines();
        let at = lines.next().and_then(|line| line.trim().parse().ok()).unwrap_or(0);
        let last = LastBackup { at: Timestamp(at), disk: lines.next().unwrap_or_default().into() };
        Self { last: Mutex::new(last), file, ..Self::default() }
    }

    pub(crate) fn last(&self) -> LastBackup {
        self.last.lock().clone()
    }

    pub(crate) fn note(&self, at: Timestamp, disk: String) {
        // A failed write only means that a restart forgets the last backup.
        let _ = fs::write(&self.file, format!("{}\n{disk}\n", at.0));
        *self.last.lock() = LastBackup { at, disk };
    }

    /// Holds a state for reading under `number`.
    pub(crate) fn open(&self, number: u64, state: State, now: Instant) -> Result<(), Fault> {
        let mut open = self.open.lock();
        open.retain(|_, it| now.since(it.touched) < IDLE_MAX);
        if open.values().filter(|it| !it.is_done).count() >= OPEN_MAX {
            let message = format!("{OPEN_MAX} backups are being read from this controller");
            return Err(Fault::new(FaultCode::Busy, message));
        }
        let (sender, pieces) = mpsc::channel(AHEAD);
        let thread = std::thread::Builder::new().name("backup".to_owned());
        let started = thread.spawn(move || encode_pieces(&state, &sender));
        started.map_err(|error| {
            Fault::new(FaultCode::Busy, format!("there is no thread for a backup: {error}"))
        })?;
        let reading = Reading { pieces, next: 0, last: None };
        let reading = std::sync::Arc::new(tokio::sync::Mutex::new(reading));
        open.insert(number, OpenBackup { touched: now, is_done: false, reading });
        Ok(())
    }

    /// Keeps a backup open while its reader copies records.
    pub(crate) fn touch(&self, number: u64, now: Instant) -> Result<(), Fault> {
        self.open.lock().get_mut(&number).ok_or_else(gone)?.touched = now;
        Ok(())
    }

    /// Returns one piece. The state is released with the last one.
    pub(crate) async fn read(
        &self,
        number: u64,
        piece: u64,
        now: Instant,
    ) -> Result<BackupPiece, Fault> {
        let reading = {
            let mut open = self.open.lock();
            let found = open.get_mut(&number).ok_or_else(gone)?;
            found.touched = now;
            found.reading.clone()
        };
        let mut reading = reading.lock().await;
        if piece + 1 == reading.next
            && let Some(last) = &reading.last
        {
            return Ok(last.clone());
        }
        if piece != reading.next {
            return Err(gone());
        }
        let data = reading.pieces.recv().await.ok_or_else(gone)?;
        let is_last = data.is_none();
        if is_last && let Some(it) = self.open.lock().get_mut(&number) {
            it.is_done = true;
        }
        let answer = BackupPiece { data: Blob(data.unwrap_or_default()), last: is_last };
        reading.next += 1;
        reading.last = Some(answer.clone());
        Ok(answer)
    }
}

fn encode_pieces(state: &State, sender: &mpsc::Sender<Option<Vec<u8>>>) {
    for chunk in state.chunks() {
        let table = u32::from(chunk.table);
        let frame =
            Frame { table, records: chunk.records, bytes: Blob(chunk.bytes), segment: None };
        if sender.blocking_send(Some(frame.encode())).is_err() {
            // The reader is gone.
            return;
        }
    }
    let _ = sender.blocking_send(None);
}

fn gone() -> Fault {
    let message = "this controller does not hold that backup any more";
    Fault::new(FaultCode::NotFound, message).with_hint("start the backup again")
}
