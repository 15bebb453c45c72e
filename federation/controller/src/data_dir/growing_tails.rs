//! The tail files of running attempts. Each is a sequence of length-prefixed [`OutputTail`]s with
//! additions. A file is rewritten without its old output when its size has doubled.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use fabric_quic::atomic_file::{self, DEFAULT_MODE, Flush};
use parking_lot::Mutex;
use specs::codec::Message;
use specs::wire::output::{OutputPiece, OutputTail};

/// A file may always grow by this much before it is rewritten.
const GROWTH_BYTES_MIN: usize = 64 << 10;
/// At this number of known files, all are forgotten. Each is then rewritten once.
const FILES_MAX: usize = 200_000;

#[derive(Debug, Default)]
pub(super) struct GrowingTails {
    /// How much may be appended to each file. An unknown file may end in a torn write.
    spare_bytes: Mutex<BTreeMap<PathBuf, usize>>,
}

impl GrowingTails {
    /// Returns by how many bytes the file has grown.
    pub(super) fn append(&self, path: &Path, tail: &OutputTail) -> io::Result<u64> {
        let mut files = self.spare_bytes.lock();
        if files.len() >= FILES_MAX {
            files.clear();
        }
        let addition = frame(tail);
        if let Some(spare) = files.remove(path).and_then(|spare| spare.checked_sub(addition.len()))
            && let Ok(mut file) = File::options().append(true).open(path)
        {
            file.write_all(&addition)?;
            files.insert(path.into(), spare);
            return Ok(addition.len() as u64);
        }
        let before = fs::read(path).unwrap_or_default();
        let mut all = tail.clone();
        all.additions.extend(frames(&before).flat_map(|known| known.additions));
        let bytes = frame(&compact(all));
        atomic_file::replace(
            path,
            &path.with_extension("tmp"),
            DEFAULT_MODE,
            Flush::Nothing,
            &bytes,
        )?;
        files.insert(path.into(), bytes.len().max(GROWTH_BYTES_MIN));
        Ok(bytes.len().saturating_sub(before.len()) as u64)
    }

    pub(super) fn remove(&self, path: &Path) {
        self.spare_bytes.lock().remove(path);
        // Most attempts have no such file.
        let _ = fs::remove_file(path);
    }
}

/// The additions of the result are ordered by stream and offset, and do not touch each other.
pub(super) fn read(path: &Path) -> Option<OutputTail> {
    let bytes = fs::read(path).ok()?;
    let mut frames = frames(&bytes);
    let mut all = frames.next()?;
    all.additions.extend(frames.flat_map(|tail| tail.additions));
    Some(compact(all))
}

fn frame(tail: &OutputTail) -> Vec<u8> {
    let body = tail.encode();
    [&(body.len() as u64).to_le_bytes()[..], &body].concat()
}

fn frames(mut bytes: &[u8]) -> impl Iterator<Item = OutputTail> {
    std::iter::from_fn(move || {
        let (len, rest) = bytes.split_first_chunk()?;
        let (body, rest) = rest.split_at_checked(u64::from_le_bytes(*len).try_into().ok()?)?;
        bytes = rest;
        OutputTail::decode(body).ok()
    })
}

/// Joins the additions, and keeps the last `tail_bytes` of each stream.
fn compact(mut tail: OutputTail) -> OutputTail {
    let mut pieces = std::mem::take(&mut tail.additions);
    pieces.sort_by_key(|piece| (piece.stream_index(), piece.offset));
    for stream in pieces.chunk_by_mut(|first, second| first.stream_index() == second.stream_index())
    {
        let end = stream.iter().map(OutputPiece::end).max().unwrap_or(0);
        let mut next = end.saturating_sub(tail.tail_bytes);
        let mut joined: Vec<OutputPiece> = Vec::new();
        for piece in stream {
            if piece.end() <= next {
                continue;
            }
            piece.data.0.drain(..usize::try_from(next.saturating_sub(piece.offset)).unwrap_or(0));
            piece.offset = piece.offset.max(next);
            next = piece.end();
            match joined.last_mut().filter(|last| last.end() == piece.offset) {
                Some(last) => last.data.0.append(&mut piece.data.0),
                None => joined.push(piece.clone()),
            }
        }
        tail.additions.extend(joined);
    }
    tail
}

#[cfg(test)]
mod tests {
    use specs::codec::Blob;
    use specs::id::{Epoch, JobId};
    use specs::wire::agent::LogStream;

    use super::*;

    fn append(tails: &GrowingTails, path: &Path, offset: u64, text: &str) {
        let piece =
            OutputPiece { task: 0, stream: LogStream::Stdout, offset, data: Blob(text.into()) };
        let empty = OutputTail::empty(JobId(7), Epoch(1), "n1".parse().unwrap());
        tails.append(path, &OutputTail { additions: vec![piece], tail_bytes: 8, ..empty }).unwrap();
    }

    fn texts(path: &Path) -> Vec<String> {
        let pieces = read(path).unwrap().additions.into_iter();
        pieces.map(|it| format!("{}:{}", it.offset, it.data.0.escape_ascii())).collect()
    }

    #[test]
    fn repeated_late_and_torn_additions_are_joined() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tail");
        let tails = GrowingTails::default();
        append(&tails, &path, 5, "fg");
        append(&tails, &path, 0, "ab");
        append(&tails, &path, 0, "abc");
        assert_eq!(texts(&path), ["0:abc", "5:fg"]);
        File::options().append(true).open(&path).unwrap().write_all(&[9, 0, 0]).unwrap();
        append(&GrowingTails::default(), &path, 3, "defghij");
        assert_eq!(texts(&path), ["2:cdefghij"]);
    }

    #[test]
    fn a_file_stays_small_however_long_its_job_runs() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tail");
        let tails = GrowingTails::default();
        for step in 0..1_000 {
            append(&tails, &path, step * 1_000, &"x".repeat(1_000));
        }
        assert_eq!(texts(&path), ["999992:xxxxxxxx"]);
        assert!(fs::read(&path).unwrap().len() < 2 * GROWTH_BYTES_MIN);
    }
}
