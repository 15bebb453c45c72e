//! The last that tasks wrote, kept by the controllers of the job's home: beside the site's log, and not in it.
//!
//! ```text
//!   attempt ends ─▶ its agent ─▶ a controller of the node's site ─▶ one of the job's home ─▶ a majority there
//!   `job logs` ─▶ the node; if it does not answer, or has nothing any more ─▶ any controller that kept it
//! ```
//!
//! A file for each message of an agent, `outputs/<job>.<epoch>.<node>.<first>`, an [`OutputTail`]. Old ones go first, after a
//! week or when there are too many; no file is written where the log itself may soon need the room.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use specs::codec::{Blob, Message};
use specs::id::{Epoch, JobId, NodeId};
use specs::unit::Millis;
use specs::wire::agent::{LogChunk, LogStream};
use specs::wire::output::{OutputPiece, OutputTail};
use specs::wire::peer::PeerLogs;
use tokio::sync::Semaphore;

/// How long output is kept, as on its node.
const KEPT_SPAN: Millis = Millis(7 * 24 * 3_600_000);
/// Bytes that one controller keeps, and files.
const TOTAL_BYTES_MAX: u64 = 4 << 30;
const FILES_MAX: usize = 200_000;
/// With less room on the disk than this, nothing is kept.
const FREE_BYTES_MIN: u64 = 2 << 30;
/// About what a file takes beside its content.
const FILE_BYTES: u64 = 4_096;
/// Messages that are written at a time.
const INTAKE_MAX: usize = 16;
const DRAFT_ENDING: &str = "tmp";

/// Output that this controller keeps.
#[derive(Debug)]
pub(crate) struct KeptOutputs {
    dir: PathBuf,
    /// Bytes that were kept at the last look, and since.
    used: AtomicU64,
    drafts: AtomicU64,
    /// A site whose jobs all end at once must not take the memory of its controllers.
    pub(crate) intake: Semaphore,
    /// Held by the one who removes what is old.
    sweeping: Mutex<()>,
}

/// A file, as a sweep finds it.
struct KeptFile {
    path: PathBuf,
    written_at: SystemTime,
    bytes: u64,
}

/// The place of a stream among all of a node's part of an attempt.
fn place(task: u32, stream: LogStream) -> u64 {
    u64::from(task) * 2 + u64::from(stream == LogStream::Stderr)
}

fn end_of(piece: &OutputPiece) -> u64 {
    piece.offset + u64::try_from(piece.data.0.len()).unwrap_or(0)
}

impl KeptOutputs {
    /// Opens what is kept below a controller's directory.
    pub(crate) fn below(dir: &Path) -> Self {
        Self {
            dir: dir.join("outputs"),
            used: AtomicU64::new(0),
            drafts: AtomicU64::new(0),
            intake: Semaphore::new(INTAKE_MAX),
            sweeping: Mutex::new(()),
        }
    }

    fn path(&self, (job, epoch, node): (JobId, Epoch, &NodeId), first: u64) -> PathBuf {
        self.dir.join(format!("{job}.{}.{node}.{first}", epoch.0))
    }

    /// Keeps the pieces of one message, on a disk with so many free bytes.
    ///
    /// # Errors
    /// `StorageFull` if the disk has little room, and any other error of the disk.
    pub(crate) fn keep(&self, tail: &OutputTail, free: Option<u64>) -> io::Result<()> {
        if free.is_some_and(|free| free < FREE_BYTES_MIN) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let Some(first) = tail.pieces.first() else { return Ok(()) };
        fs::create_dir_all(&self.dir)?;
        let of = (tail.job, tail.epoch, &tail.node);
        let path = self.path(of, place(first.task, first.stream));
        if read(&path).is_some_and(|known| is_longer(&known, tail)) {
            // The node has lost some of it since, as by a loss of power.
            return Ok(());
        }
        let draft = self.draft();
        let bytes = tail.encode();
        fs::write(&draft, &bytes)?;
        fs::rename(draft, path)?;
        let written = FILE_BYTES + u64::try_from(bytes.len()).unwrap_or(0);
        if self.used.fetch_add(written, Ordering::Relaxed) > TOTAL_BYTES_MAX {
            // It is kept, whatever becomes of the others.
            let _ = self.sweep();
        }
        Ok(())
    }

    fn draft(&self) -> PathBuf {
        let number = self.drafts.fetch_add(1, Ordering::Relaxed);
        self.dir.join(format!("{number}.{DRAFT_ENDING}"))
    }

    /// The answer of the node, had it been asked; none if nothing was kept.
    pub(crate) fn read(&self, asked: &PeerLogs) -> Option<LogChunk> {
        let of = (asked.job, asked.epoch, &asked.node);
        let places = (0..=place(asked.task, asked.stream)).rev();
        // The message with the nearest beginning has it, if any does.
        let tail = places.map(|first| self.path(of, first)).find_map(|path| read(&path))?;
        let is_asked = |it: &&OutputPiece| (it.task, it.stream) == (asked.task, asked.stream);
        Some(part_of(tail.pieces.iter().find(is_asked)?, asked))
    }

    /// Removes what is old, and of the rest the oldest if there is too much.
    pub(crate) fn sweep(&self) -> io::Result<()> {
        self.sweep_to(TOTAL_BYTES_MAX, FILES_MAX)
    }

    fn sweep_to(&self, bytes_max: u64, files_max: usize) -> io::Result<()> {
        let Ok(_held) = self.sweeping.try_lock() else { return Ok(()) };
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.dir)?.flatten() {
            // Another one may be renamed meanwhile.
            let Ok(facts) = entry.metadata() else { continue };
            let written_at = facts.modified().unwrap_or(SystemTime::UNIX_EPOCH);
            let bytes = FILE_BYTES + facts.blocks() * 512;
            files.push(KeptFile { path: entry.path(), written_at, bytes });
        }
        files.sort_by_key(|it| it.written_at);
        let mut bytes = files.iter().map(|it| it.bytes).sum::<u64>();
        let mut count = files.len();
        // With some room to spare, or the next file would need another sweep.
        let is_full = bytes > bytes_max || count > files_max;
        let bytes_max = bytes_max / 10 * 9;
        let files_max = files_max / 10 * 9;
        for file in files {
            // A clock that was set back makes nothing old.
            let age = file.written_at.elapsed().unwrap_or_default();
            let is_too_much = is_full && (bytes > bytes_max || count > files_max);
            if is_too_much || age.as_millis() > u128::from(KEPT_SPAN.0) {
                fs::remove_file(&file.path)?;
                (bytes, count) = (bytes - file.bytes, count - 1);
            }
        }
        self.used.store(bytes, Ordering::Relaxed);
        Ok(())
    }
}

fn read(path: &Path) -> Option<OutputTail> {
    OutputTail::decode(&fs::read(path).ok()?).ok()
}

/// True if a stream that is known goes further than what comes now.
fn is_longer(known: &OutputTail, now: &OutputTail) -> bool {
    let ends = |it: &OutputPiece| (it.task, it.stream, end_of(it));
    let later = |(task, stream, end): (u32, LogStream, u64)| {
        known.pieces.iter().map(ends).any(|it| it.0 == task && it.1 == stream && it.2 > end)
    };
    now.pieces.iter().map(ends).any(later)
}

/// What is asked for of a piece, with offsets in all that the task wrote.
fn part_of(piece: &OutputPiece, asked: &PeerLogs) -> LogChunk {
    let data = &piece.data.0;
    let skipped = match asked.tail_lines {
        0 => asked.offset.saturating_sub(piece.offset).try_into().unwrap_or(usize::MAX),
        lines => last_lines(data, lines),
    };
    let rest = data.get(skipped..).unwrap_or_default();
    let len = rest.len().min(usize::try_from(asked.max_bytes).unwrap_or(usize::MAX));
    let offset = piece.offset + u64::try_from(data.len() - rest.len()).unwrap_or(0);
    LogChunk { offset, data: Blob(rest[..len].to_vec()), end: len == rest.len() }
}

/// Where the last lines begin. The last byte ends a line and begins none.
fn last_lines(data: &[u8], lines: u32) -> usize {
    let ends = data.iter().enumerate().rev().skip(1).filter(|(_, byte)| **byte == b'\n');
    let before = usize::try_from(lines).unwrap_or(usize::MAX).saturating_sub(1);
    ends.map(|(at, _)| at + 1).nth(before).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use specs::id::Epoch;

    use super::*;

    fn asked(offset: u64, max_bytes: u32, tail_lines: u32) -> PeerLogs {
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
        OutputTail { job: JobId(job), epoch, node, pieces: vec![piece] }
    }

    #[test]
    fn what_was_kept_is_read_as_from_its_node() {
        let dir = tempfile::tempdir().unwrap();
        let outputs = KeptOutputs::below(dir.path());
        assert!(outputs.read(&asked(0, 99, 0)).is_none());
        outputs.keep(&tail(7, "one\ntwo\nthree\n"), None).unwrap();
        let read = |offset, max, lines| {
            let chunk = outputs.read(&asked(offset, max, lines)).unwrap();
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
    fn what_a_node_has_lost_since_is_not_lost_here() {
        let dir = tempfile::tempdir().unwrap();
        let outputs = KeptOutputs::below(dir.path());
        outputs.keep(&tail(7, "all of it"), None).unwrap();
        outputs.keep(&tail(7, "all"), None).unwrap();
        assert_eq!(outputs.read(&asked(0, 99, 0)).unwrap().data.0, b"all of it");
    }

    #[test]
    fn a_stream_is_found_in_whichever_message_it_came() {
        let dir = tempfile::tempdir().unwrap();
        let outputs = KeptOutputs::below(dir.path());
        let piece = |task, stream, text: &str| OutputPiece {
            task,
            stream,
            offset: 0,
            data: Blob(text.into()),
        };
        let [out, err] = [LogStream::Stdout, LogStream::Stderr];
        let first = vec![piece(0, out, "a"), piece(0, err, "b"), piece(1, out, "c")];
        let second = vec![piece(1, err, "d"), piece(2, out, "e")];
        for pieces in [first, second] {
            outputs.keep(&OutputTail { pieces, ..tail(7, "") }, None).unwrap();
        }
        let of = |task, stream| {
            let chunk = outputs.read(&PeerLogs { task, stream, ..asked(0, 99, 0) });
            chunk.map(|it| String::from_utf8(it.data.0).unwrap())
        };
        let found = [of(0, out), of(0, err), of(1, out), of(1, err), of(2, out)];
        assert_eq!(found.map(Option::unwrap), ["a", "b", "c", "d", "e"]);
        assert_eq!(of(2, err), None);
    }

    #[test]
    fn the_oldest_goes_first_when_there_is_too_much() {
        let dir = tempfile::tempdir().unwrap();
        let outputs = KeptOutputs::below(dir.path());
        for job in [7, 8, 9] {
            outputs.keep(&tail(job, &"x".repeat(1_000)), None).unwrap();
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        let is_there =
            |job| outputs.read(&PeerLogs { job: JobId(job), ..asked(0, 99, 0) }).is_some();
        outputs.sweep_to(u64::MAX, 3).unwrap();
        assert!(is_there(7));
        outputs.sweep_to(20_000, 10).unwrap();
        assert_eq!([7, 8, 9].map(is_there), [false, true, true]);
        outputs.sweep_to(u64::MAX, 1).unwrap();
        assert_eq!([7, 8, 9].map(is_there), [false, false, false]);
    }
}
