//! The tails of task output. The controllers of a job's home store them next to the log, not in it.
//!
//! ```text
//!   agent ─▶ a controller of its site ─▶ one of the job's home ─▶ a majority there
//!   `job logs` ─▶ the node; if that is unreachable or has no output ─▶ any controller with a copy
//! ```
//!
//! A running attempt has the file `outputs/<job>.<epoch>.<node>.running`. After its end, each message
//! of its agent becomes one file, `outputs/<job>.<epoch>.<node>.<first>`, which holds an
//! [`OutputTail`]. Files are deleted after 30 days, or oldest first when there are too many. No file
//! is written if the log may soon need the space.

use std::fmt::Display;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use fabric_quic::atomic_file::{self, DEFAULT_MODE, Flush};
use parking_lot::Mutex;
use specs::codec::{Blob, Message};
use specs::id::{Epoch, JobId, NodeId};
use specs::unit::Millis;
use specs::wire::agent::LogChunk;
use specs::wire::output::{
    OutputPiece, OutputTail, PIECE_BYTES_MAX, TailFetch, TailPage, stream_index,
};
use specs::wire::peer::PeerLogs;
use tokio::sync::Semaphore;

use super::growing_tails::{self, GrowingTails};

/// How long output is retained, as results are.
const RETENTION: Millis = Millis(30 * 24 * 3_600_000);
/// The limits of the stored bytes and files on one controller.
const TOTAL_BYTES_MAX: u64 = 4 << 30;
const FILES_MAX: usize = 200_000;
/// With less free space than this, no output is stored.
const FREE_BYTES_MIN: u64 = 2 << 30;
/// The approximate overhead of a file.
const FILE_BYTES: u64 = 4_096;
/// A larger file is deleted first: a store usually has its output too.
const LONG_LOG_BYTES: u64 = 80 << 10;
/// The limit of concurrent writes.
const INTAKE_MAX: usize = 16;
const DRAFT_ENDING: &str = "tmp";
const RUNNING_ENDING: &str = "running";

/// The task output that this controller stores.
#[derive(Debug)]
pub(crate) struct TaskOutputs {
    dir: PathBuf,
    /// The bytes found by the last sweep, plus those written since.
    used: AtomicU64,
    drafts: AtomicU64,
    growing: GrowingTails,
    /// Bounds the controller's memory when all jobs of a site end at once.
    pub(crate) intake: Semaphore,
    /// Held during a sweep.
    sweeping: Mutex<()>,
}

/// A file, as a sweep finds it.
struct StoredFile {
    path: PathBuf,
    written_at: SystemTime,
    bytes: u64,
}

impl TaskOutputs {
    /// Opens the store in a data directory.
    pub(crate) fn below(dir: &Path) -> Self {
        Self {
            dir: dir.join("outputs"),
            used: AtomicU64::new(0),
            drafts: AtomicU64::new(0),
            growing: GrowingTails::default(),
            intake: Semaphore::new(INTAKE_MAX),
            sweeping: Mutex::new(()),
        }
    }

    fn path(&self, job: JobId, epoch: Epoch, node: &NodeId, ending: impl Display) -> PathBuf {
        self.dir.join(format!("{job}.{}.{node}.{ending}", epoch.0))
    }

    /// Stores the pieces of one message. `free` is the free space of the disk, in bytes.
    ///
    /// # Errors
    /// `StorageFull` if the disk has little free space, or any IO error.
    pub(crate) fn keep(&self, tail: &OutputTail, free: Option<u64>) -> io::Result<()> {
        if free.is_some_and(|free| free < FREE_BYTES_MIN) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        fs::create_dir_all(&self.dir)?;
        let written = if !tail.pieces.is_empty() {
            self.keep_ends(tail)?
        } else if !tail.additions.is_empty() {
            self.growing.append(&self.path_of(tail), tail)?
        } else {
            0
        };
        if self.used.fetch_add(written, Ordering::Relaxed) > TOTAL_BYTES_MAX {
            // The file is stored even if the sweep fails.
            let _ = self.sweep();
        }
        Ok(())
    }

    fn path_of(&self, tail: &OutputTail) -> PathBuf {
        match tail.pieces.first() {
            Some(first) => self.path(tail.job, tail.epoch, &tail.node, first.stream_index()),
            None => self.path(tail.job, tail.epoch, &tail.node, RUNNING_ENDING),
        }
    }

    /// Returns the space that it has used.
    fn keep_ends(&self, tail: &OutputTail) -> io::Result<u64> {
        let path = self.path_of(tail);
        if read(&path).is_some_and(|known| is_longer(&known, tail)) {
            // The node has lost output since the first message, for example in a power loss.
            return Ok(0);
        }
        let bytes = tail.encode();
        atomic_file::replace(&path, &self.draft(), DEFAULT_MODE, Flush::Nothing, &bytes)?;
        if tail.is_last {
            self.growing.remove(&self.path(tail.job, tail.epoch, &tail.node, RUNNING_ENDING));
        }
        Ok(FILE_BYTES + bytes.len() as u64)
    }

    /// Stores output from another controller. It expires at the same time as there.
    pub(crate) fn keep_copy(&self, page: &TailPage, free: Option<u64>) -> io::Result<()> {
        self.keep(&page.tail, free)?;
        let Ok(file) = fs::File::open(self.path_of(&page.tail)) else { return Ok(()) };
        let now = file.metadata()?.modified()?;
        file.set_modified(now.checked_sub(Duration::from_millis(page.age.0)).unwrap_or(now))
    }

    /// The names of all files, in order.
    pub(crate) fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let mut names: Vec<String> = names.filter(|name| job_of(name).is_some()).collect();
        names.sort_unstable();
        names
    }

    /// True if another controller's file of that name can add nothing.
    pub(crate) fn has_complete(&self, name: &str) -> bool {
        !name.ends_with(RUNNING_ENDING)
            && fs::metadata(self.dir.join(name)).is_ok_and(|it| it.len() > 0)
    }

    pub(crate) fn remove(&self, name: &str) {
        self.growing.remove(&self.dir.join(name));
    }

    /// Reads a file for another controller.
    pub(crate) fn page(&self, request: &TailFetch) -> Option<TailPage> {
        job_of(&request.name)?;
        let path = self.dir.join(&request.name);
        let age = fs::metadata(&path).ok()?.modified().ok()?.elapsed().unwrap_or_default();
        let age = Millis(age.as_millis().try_into().ok()?);
        if !request.name.ends_with(RUNNING_ENDING) {
            return Some(TailPage { tail: read(&path)?, age, next_stream: None });
        }
        let mut tail = growing_tails::read(&path)?;
        tail.additions.retain(|piece| piece.stream_index() >= request.first_stream);
        let mut bytes = 0;
        let last = tail.additions.iter().find(|piece| {
            bytes += piece.data.0.len();
            bytes > PIECE_BYTES_MAX
        });
        let next_stream = last.map(|piece| piece.stream_index() + 1);
        tail.additions.retain(|piece| next_stream.is_none_or(|next| piece.stream_index() < next));
        Some(TailPage { tail, age, next_stream })
    }

    fn draft(&self) -> PathBuf {
        let number = self.drafts.fetch_add(1, Ordering::Relaxed);
        self.dir.join(format!("{number}.{DRAFT_ENDING}"))
    }

    /// Answers a request as the node would; `None` if no output is stored.
    pub(crate) fn read(&self, request: &PeerLogs) -> Option<LogChunk> {
        self.read_ended(request).or_else(|| self.read_running(request))
    }

    fn read_running(&self, request: &PeerLogs) -> Option<LogChunk> {
        let tail = growing_tails::read(&self.path(
            request.job,
            request.epoch,
            &request.node,
            RUNNING_ENDING,
        ))?;
        let stream = stream_index(request.task, request.stream);
        let mut pieces = tail.additions.iter().filter(|piece| piece.stream_index() == stream);
        let piece = match request.tail_lines {
            0 => pieces.find(|piece| piece.end() > request.offset),
            _ => pieces.next_back(),
        };
        let empty = LogChunk { offset: request.offset, data: Blob::default(), end: false };
        Some(piece.map_or(empty, |piece| LogChunk { end: false, ..part_of(piece, request) }))
    }

    fn read_ended(&self, request: &PeerLogs) -> Option<LogChunk> {
        let indexes = (0..=stream_index(request.task, request.stream)).rev();
        // Only the message with the nearest first index can contain the stream.
        let mut paths =
            indexes.map(|first| self.path(request.job, request.epoch, &request.node, first));
        let tail = paths.find_map(|path| read(&path))?;
        let piece =
            tail.pieces.iter().find(|it| it.task == request.task && it.stream == request.stream)?;
        Some(part_of(piece, request))
    }

    /// Deletes expired files, and the oldest others if a limit is exceeded.
    pub(crate) fn sweep(&self) -> io::Result<()> {
        self.sweep_to(TOTAL_BYTES_MAX, FILES_MAX)
    }

    fn sweep_to(&self, bytes_max: u64, files_max: usize) -> io::Result<()> {
        let Some(_held) = self.sweeping.try_lock() else { return Ok(()) };
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.dir)?.flatten() {
            // A temporary file may have been renamed in the meantime.
            let Ok(metadata) = entry.metadata() else { continue };
            let written_at = metadata.modified().unwrap_or(SystemTime::UNIX_EPOCH);
            let bytes = FILE_BYTES + metadata.blocks() * 512;
            files.push(StoredFile { path: entry.path(), written_at, bytes });
        }
        files.sort_by_key(|it| it.written_at);
        let mut bytes = files.iter().map(|it| it.bytes).sum::<u64>();
        let mut count = files.len();
        if bytes > bytes_max {
            files.sort_by_key(|it| it.bytes < LONG_LOG_BYTES);
        }
        // Delete down to 90 % of the limits, or the next file would need another sweep.
        let is_full = bytes > bytes_max || count > files_max;
        let bytes_max = bytes_max / 10 * 9;
        let files_max = files_max / 10 * 9;
        for file in files {
            // A file from the future, after the clock was set back, has age zero.
            let age = file.written_at.elapsed().unwrap_or_default();
            let is_too_much = is_full && (bytes > bytes_max || count > files_max);
            if is_too_much || age.as_millis() > u128::from(RETENTION.0) {
                fs::remove_file(&file.path)?;
                bytes -= file.bytes;
                count -= 1;
            }
        }
        self.used.store(bytes, Ordering::Relaxed);
        Ok(())
    }
}

/// None if no tail file can have that name.
pub(crate) fn job_of(name: &str) -> Option<JobId> {
    if name.contains('/') || name.ends_with(DRAFT_ENDING) {
        return None;
    }
    name.split_once('.')?.0.parse().ok()
}

fn read(path: &Path) -> Option<OutputTail> {
    OutputTail::decode(&fs::read(path).ok()?).ok()
}

/// True if any stream is longer in the stored tail than in the received one.
fn is_longer(stored: &OutputTail, received: &OutputTail) -> bool {
    received.pieces.iter().any(|new| {
        let mut same =
            stored.pieces.iter().filter(|old| old.task == new.task && old.stream == new.stream);
        same.any(|old| old.end() > new.end())
    })
}

/// The requested part of a piece. Offsets count from the start of the task's output.
fn part_of(piece: &OutputPiece, request: &PeerLogs) -> LogChunk {
    let data = &piece.data.0;
    let skipped = match request.tail_lines {
        0 => request.offset.saturating_sub(piece.offset).try_into().unwrap_or(usize::MAX),
        lines => last_lines(data, lines),
    };
    let rest = data.get(skipped..).unwrap_or_default();
    let len = rest.len().min(usize::try_from(request.max_bytes).unwrap_or(usize::MAX));
    let offset = piece.offset.saturating_add((data.len() - rest.len()) as u64);
    LogChunk { offset, data: Blob(rest[..len].to_vec()), end: len == rest.len() }
}

/// The offset of the last `lines` lines. A final newline does not start a line.
fn last_lines(data: &[u8], lines: u32) -> usize {
    let ends = data.iter().enumerate().rev().skip(1).filter(|(_, byte)| **byte == b'\n');
    let before = usize::try_from(lines).unwrap_or(usize::MAX).saturating_sub(1);
    ends.map(|(at, _)| at + 1).nth(before).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use specs::wire::agent::LogStream;

    use super::*;

    fn request(offset: u64, max_bytes: u32, tail_lines: u32) -> PeerLogs {
        PeerLogs {
            job: JobId(7),
            epoch: Epoch(1),
            node: "n1".parse().unwrap(),
            task: 0,
            stream: LogStream::Stdout,
            offset,
            max_bytes,
            wait: Millis::ZERO,
            tail_lines,
        }
    }

    fn tail(job: u128, text: &str) -> OutputTail {
        let data = Blob(text.into());
        let piece = OutputPiece { task: 0, stream: LogStream::Stdout, offset: 100, data };
        let epoch = Epoch(1);
        let node = "n1".parse().unwrap();
        OutputTail { pieces: vec![piece], ..OutputTail::empty(JobId(job), epoch, node) }
    }

    #[test]
    fn stored_output_is_read_as_from_its_node() {
        let dir = tempfile::tempdir().unwrap();
        let outputs = TaskOutputs::below(dir.path());
        assert!(outputs.read(&request(0, 99, 0)).is_none());
        outputs.keep(&tail(7, "one\ntwo\nthree\n"), None).unwrap();
        let read = |offset, max, lines| {
            let chunk = outputs.read(&request(offset, max, lines)).unwrap();
            (chunk.offset, String::from_utf8(chunk.data.0).unwrap(), chunk.end)
        };
        assert_eq!(
            read(0, 99, 0),
            (100, "one\ntwo\nthree\n".into(), true),
            "its beginning is gone"
        );
        assert_eq!(read(104, 4, 0), (104, "two\n".into(), false));
        assert_eq!(read(108, 99, 0), (108, "three\n".into(), true));
        assert_eq!(read(114, 99, 0), (114, String::new(), true));
        assert_eq!(read(0, 99, 1), (108, "three\n".into(), true));
        assert_eq!(read(0, 99, 2), (104, "two\nthree\n".into(), true));
        assert_eq!(read(0, 99, 9), (100, "one\ntwo\nthree\n".into(), true));
    }

    #[test]
    fn a_shorter_tail_does_not_replace_a_longer_one() {
        let dir = tempfile::tempdir().unwrap();
        let outputs = TaskOutputs::below(dir.path());
        outputs.keep(&tail(7, "all of it"), None).unwrap();
        outputs.keep(&tail(7, "all"), None).unwrap();
        assert_eq!(outputs.read(&request(0, 99, 0)).unwrap().data.0, b"all of it");
    }

    fn piece(task: u32, stream: LogStream, text: &str) -> OutputPiece {
        OutputPiece { task, stream, offset: 0, data: Blob(text.into()) }
    }

    fn text_of(outputs: &TaskOutputs, task: u32, stream: LogStream) -> Option<String> {
        let chunk = outputs.read(&PeerLogs { task, stream, ..request(0, 99, 0) })?;
        Some(String::from_utf8(chunk.data.0).unwrap())
    }

    #[test]
    fn a_stream_is_found_in_any_message() {
        let dir = tempfile::tempdir().unwrap();
        let outputs = TaskOutputs::below(dir.path());
        let out = LogStream::Stdout;
        let err = LogStream::Stderr;
        let first = vec![piece(0, out, "a"), piece(0, err, "b"), piece(1, out, "c")];
        let second = vec![piece(1, err, "d"), piece(2, out, "e")];
        for pieces in [first, second] {
            outputs.keep(&OutputTail { pieces, ..tail(7, "") }, None).unwrap();
        }
        let stdout = [0, 1, 2].map(|task| text_of(&outputs, task, out).unwrap());
        let stderr = [0, 1].map(|task| text_of(&outputs, task, err).unwrap());
        assert_eq!(stdout, ["a", "c", "e"]);
        assert_eq!(stderr, ["b", "d"]);
        assert_eq!(text_of(&outputs, 2, err), None);
    }

    #[test]
    fn long_logs_do_not_evict_short_ones() {
        let dir = tempfile::tempdir().unwrap();
        let outputs = TaskOutputs::below(dir.path());
        outputs.keep(&tail(7, "short"), None).unwrap();
        outputs.keep(&tail(8, &"x".repeat(PIECE_BYTES_MAX)), None).unwrap();
        outputs.sweep_to(500_000, 10).unwrap();
        assert_eq!(outputs.names().len(), 1);
        assert!(outputs.read(&request(0, 99, 0)).is_some());
    }

    #[test]
    fn the_oldest_file_is_deleted_first_over_a_limit() {
        let dir = tempfile::tempdir().unwrap();
        let outputs = TaskOutputs::below(dir.path());
        for job in [7, 8, 9] {
            outputs.keep(&tail(job, &"x".repeat(1_000)), None).unwrap();
            std::thread::sleep(Duration::from_millis(20));
        }
        let is_there =
            |job| outputs.read(&PeerLogs { job: JobId(job), ..request(0, 99, 0) }).is_some();
        outputs.sweep_to(u64::MAX, 3).unwrap();
        assert!(is_there(7));
        outputs.sweep_to(20_000, 10).unwrap();
        assert_eq!([7, 8, 9].map(is_there), [false, true, true]);
        outputs.sweep_to(u64::MAX, 1).unwrap();
        assert_eq!([7, 8, 9].map(is_there), [false, false, false]);
    }
}
