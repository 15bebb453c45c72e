//! Serves the output of tasks, while they run and afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use fabric_quic::env::Env;
use parking_lot::Mutex;
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::{Epoch, JobId, LeaseId, SiteId};
use specs::unit::Millis;
use specs::wire::agent::{LogChunk, NodeLogs};
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncSeekExt};

use crate::files::{AttemptRecord, Attempts};
use crate::output::disk_cleanup::next_data;
use crate::protocol::Assignment;

/// The largest chunk in a response.
const CHUNK_MAX: u32 = 1 << 20;
/// How much of a file's end is searched for its last lines, and the block size of that search.
const TAIL_BYTES_MAX: u64 = 64 << 20;
const TAIL_BLOCK: u64 = 64 << 10;
/// How often a file is polled while a reader waits for more output.
const POLL_INTERVAL: Millis = Millis(100);
/// The part of a call's time limit that is reserved for sending the response.
const ANSWER_SPAN: Millis = Millis(500);

/// How readers identify an attempt.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    home: SiteId,
    job: JobId,
    epoch: Epoch,
}

/// The attempts whose output is on this node.
#[derive(Debug, Clone, Default)]
pub struct LogIndex(Arc<Mutex<IndexedAttempts>>);

specs::collections!(LogIndex: 0.lock());

#[derive(Debug, Default)]
struct IndexedAttempts {
    all: BTreeMap<Key, Entry>,
    running: BTreeSet<LeaseId>,
}

specs::collections!(IndexedAttempts: all, running);

#[derive(Debug, Clone, Copy)]
struct Entry {
    lease: LeaseId,
    tasks: u32,
}

impl LogIndex {
    /// Indexes the attempts that earlier lifetimes left.
    pub fn of(records: Vec<AttemptRecord>) -> Self {
        let log_index = Self::default();
        for AttemptRecord { home, job, epoch, lease, tasks, .. } in records {
            log_index.0.lock().all.insert(Key { home, job, epoch }, Entry { lease, tasks });
        }
        log_index
    }

    pub fn begin(&self, assignment: &Assignment) {
        let entry = Entry { lease: assignment.lease, tasks: assignment.launch.spec.tasks_per_node };
        let key =
            Key { home: assignment.home.clone(), job: assignment.job, epoch: assignment.epoch };
        let mut indexed = self.0.lock();
        indexed.all.insert(key, entry);
        indexed.running.insert(assignment.lease);
    }

    /// Marks an adopted attempt as running.
    pub fn mark_running(&self, lease: LeaseId) {
        self.0.lock().running.insert(lease);
    }

    pub fn end(&self, lease: LeaseId) {
        self.0.lock().running.remove(&lease);
    }

    pub(crate) fn remove(&self, lease: LeaseId) {
        let mut indexed = self.0.lock();
        indexed.all.retain(|_, entry| entry.lease != lease);
        indexed.running.remove(&lease);
    }

    /// The attempt's entry, and whether it is running.
    fn get(&self, query: &NodeLogs) -> Option<(Entry, bool)> {
        let key = Key { home: query.home.clone(), job: query.job, epoch: query.epoch };
        let indexed = self.0.lock();
        let entry = *indexed.all.get(&key)?;
        Some((entry, indexed.running.contains(&entry.lease)))
    }
}

/// Reads the output of attempts.
#[derive(Debug, Clone)]
pub struct Logs {
    env: Env,
    attempts: Attempts,
    log_index: LogIndex,
}

impl Logs {
    pub fn new(env: &Env, attempts: Attempts, log_index: LogIndex) -> Self {
        Self { env: env.clone(), attempts, log_index }
    }

    /// Reads a chunk of a task's output. Waits for it if the task may write more.
    pub async fn read(&self, query: &NodeLogs, left: Millis) -> Result<LogChunk, Fault> {
        let wait = query.wait.min(left.minus(ANSWER_SPAN));
        let deadline = self.env.clock.now().after(wait);
        loop {
            // Looked up before the file is read, so that an ended attempt's output is complete.
            let (entry, is_running) = self.log_index.get(query).ok_or_else(|| not_here(query))?;
            check_task(query, entry.tasks)?;
            let path = self.attempts.output(entry.lease, query.task, query.stream);
            let piece = match read_piece(&path, query).await {
                Ok(piece) => piece,
                // A running attempt has not opened its files yet.
                Err(error) if error.kind() == io::ErrorKind::NotFound && is_running => {
                    Piece { offset: query.offset, data: Vec::new(), is_last: false }
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    return Err(not_here(query));
                }
                Err(error) => return Err(unreadable(query, &error)),
            };
            let has_progress = !piece.data.is_empty() || piece.offset != query.offset;
            if has_progress || !is_running || self.env.clock.now() >= deadline {
                let Piece { offset, data, is_last } = piece;
                let end = !is_running && is_last;
                return Ok(LogChunk { offset, data: Blob(data), end });
            }
            self.env.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Part of a file.
#[derive(Debug)]
struct Piece {
    offset: u64,
    data: Vec<u8>,
    /// The file ends with it.
    is_last: bool,
}

async fn read_piece(path: &Path, query: &NodeLogs) -> io::Result<Piece> {
    let mut file = File::open(path).await?;
    let len = file.metadata().await?.len();
    let offset = match query.tail_lines {
        // The file may have been truncated since the previous read.
        0 => query.offset.min(len),
        lines => last_lines(&mut file, len, lines).await?,
    };
    // The beginning of a long output may be gone.
    let file = file.into_std().await;
    let offset = next_data(&file, offset, len);
    let mut file = File::from_std(file);
    file.seek(SeekFrom::Start(offset)).await?;
    let mut data = Vec::new();
    let max = u64::from(query.max_bytes.min(CHUNK_MAX));
    (&mut file).take(max).read_to_end(&mut data).await?;
    let read_to = offset.saturating_add(u64::try_from(data.len()).unwrap_or(u64::MAX));
    let is_last = file.metadata().await?.len() <= read_to;
    Ok(Piece { offset, data, is_last })
}

/// The offset of the last lines of a file. Searches only its last [`TAIL_BYTES_MAX`].
async fn last_lines(file: &mut File, len: u64, lines: u32) -> io::Result<u64> {
    let least = len.saturating_sub(TAIL_BYTES_MAX);
    let mut left = lines;
    let mut end = len;
    while end > least {
        let begin = end.saturating_sub(TAIL_BLOCK).max(least);
        file.seek(SeekFrom::Start(begin)).await?;
        let mut block = Vec::new();
        (&mut *file).take(end - begin).read_to_end(&mut block).await?;
        for (index, _) in block.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
            let next = begin + u64::try_from(index).unwrap_or(u64::MAX) + 1;
            // A newline in the last byte does not begin another line.
            if next >= len {
                continue;
            }
            left -= 1;
            if left == 0 {
                return Ok(next);
            }
        }
        end = begin;
    }
    Ok(least)
}

fn check_task(query: &NodeLogs, tasks: u32) -> Result<(), Fault> {
    if query.task < tasks {
        return Ok(());
    }
    let message = format!("{} has no task {} on this node", query.job, query.task);
    Err(Fault::new(FaultCode::NotFound, message)
        .with_hint(format!("it has {tasks}, counted from 0")))
}

fn not_here(query: &NodeLogs) -> Fault {
    let NodeLogs { home, job, epoch, .. } = query;
    let message = format!("no output of attempt {epoch} of {job} of {home} is on this node");
    Fault::new(FaultCode::NotFound, message)
        .with_hint("it never ran here, or its output was deleted after some days")
}

fn unreadable(query: &NodeLogs, error: &io::Error) -> Fault {
    let NodeLogs { job, task, stream, .. } = query;
    Fault::new(
        FaultCode::Internal,
        format!("cannot read {stream} of task {task} of {job}: {error}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn tail_of(text: &[u8], lines: u32) -> Vec<u8> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("out");
        tokio::fs::write(&path, text).await.unwrap();
        let mut file = File::open(&path).await.unwrap();
        let len = u64::try_from(text.len()).unwrap();
        let begin = last_lines(&mut file, len, lines).await.unwrap();
        text[usize::try_from(begin).unwrap()..].to_vec()
    }

    #[tokio::test]
    async fn last_lines_are_found_with_or_without_a_final_newline() {
        for (text, lines, expected) in [
            ("a\nb\nc\n", 1, "c\n"),
            ("a\nb\nc\n", 2, "b\nc\n"),
            ("a\nb\nc", 2, "b\nc"),
            ("a\nb\nc\n", 9, "a\nb\nc\n"),
            ("a\n\n\n", 2, "\n\n"),
            ("a", 1, "a"),
            ("", 3, ""),
        ] {
            let found = tail_of(text.as_bytes(), lines).await;
            assert_eq!(found, expected.as_bytes(), "{lines} of {text:?}");
        }
    }

    #[tokio::test]
    async fn the_last_lines_may_be_longer_than_a_block() {
        let long = vec![b'x'; 3 * usize::try_from(TAIL_BLOCK).unwrap()];
        let text = [b"one\n", long.as_slice(), b"\n", long.as_slice()].concat();
        assert_eq!(tail_of(&text, 2).await.len(), 2 * long.len() + 1);
    }
}
