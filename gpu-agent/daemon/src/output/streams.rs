//! The output files of one attempt, as the source of uploads. Streams are in the order of
//! `stream_index`.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::Path;

use gpu_agent_attempts::files::{AttemptRecord, Attempts};
use gpu_agent_attempts::output::disk_cleanup::next_data;
use specs::codec::Blob;
use specs::wire::agent::LogStream;
use specs::wire::output::{OutputPiece, tail_bytes};

pub(super) struct Streams {
    pub(super) attempts: Attempts,
    pub(super) record: AttemptRecord,
}

impl Streams {
    pub(super) fn count(&self) -> usize {
        self.record.tasks as usize * 2
    }

    pub(super) fn tail_bytes(&self) -> u64 {
        tail_bytes(self.record.nodes, self.record.tasks)
    }

    /// Blocks on the disk.
    pub(super) fn lengths(&self) -> Vec<u64> {
        let paths = self
            .empty_pieces()
            .map(|it| self.attempts.output(self.record.lease, it.task, it.stream));
        paths.map(|path| fs::metadata(path).map_or(0, |file| file.len())).collect()
    }

    /// Reads one range of each stream. An unreadable stream is skipped rather than waited for.
    /// Blocks on the disk.
    pub(super) fn read(&self, ranges: Vec<Range<u64>>) -> Vec<OutputPiece> {
        let pieces = self.empty_pieces().zip(ranges).filter_map(|(piece, range)| {
            let path = self.attempts.output(self.record.lease, piece.task, piece.stream);
            fill(piece, &path, range).ok()
        });
        pieces.collect()
    }

    fn empty_pieces(&self) -> impl Iterator<Item = OutputPiece> {
        (0..self.record.tasks).flat_map(|task| {
            [LogStream::Stdout, LogStream::Stderr].map(|stream| OutputPiece {
                task,
                stream,
                offset: 0,
                data: Blob::default(),
            })
        })
    }
}

fn fill(piece: OutputPiece, path: &Path, range: Range<u64>) -> io::Result<OutputPiece> {
    if range.is_empty() {
        return Ok(piece);
    }
    let mut file = File::open(path)?;
    // Readers prefer the node, so it must not have less than the home after a power loss.
    file.sync_data()?;
    file.seek(SeekFrom::Start(range.start))?;
    let mut data = Vec::new();
    (&file).take(range.end - range.start).read_to_end(&mut data)?;
    // The beginning of a long output may be gone. Checked last, because a hole reads as zeros.
    let offset = next_data(&file, range.start, range.start + data.len() as u64);
    data.drain(..usize::try_from(offset - range.start).unwrap_or(0));
    Ok(OutputPiece { offset, data: Blob(data), ..piece })
}

#[cfg(test)]
mod tests {
    use gpu_agent_attempts::output::disk_cleanup::keep_tail;

    use super::*;

    #[test]
    fn a_deleted_beginning_is_left_out() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), [b'x'; 3 * 4_096]).unwrap();
        keep_tail(file.path(), 4_096).unwrap();
        let empty =
            OutputPiece { task: 0, stream: LogStream::Stdout, offset: 0, data: Blob::default() };
        let piece = fill(empty, file.path(), 100..8_195).unwrap();
        assert_eq!(piece.offset, 8_192);
        assert_eq!(piece.data.0, b"xxx");
    }
}
