//! Reads one output stream of one task, with read-ahead.

use std::fmt;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use specs::fault::FaultCode;
use specs::id::Epoch;
use specs::unit::{Instant, Millis};
use specs::wire::agent::LogChunk;
use specs::wire::client::JobLogs;
use specs::wire::output::LogAnswer;

use super::stored::{READ_BYTES_MAX, StoreReader};
use super::{
    CHUNK_BYTES_MAX, LogWriter, Sink, Source, chunk_request, request_chunk,
    request_chunk_with_slack,
};
use crate::{Client, ClientError, ClientResult};

/// A longer line is split into several prefixed lines.
const LINE_BYTES_MAX: usize = 64 << 10;
/// The initial read-ahead in chunks, unless the stream is long-polled. It costs a few extra
/// requests for short output, and saves a round trip per chunk for long output from a distant site.
const AHEAD_FIRST: usize = 4;
/// The maximum read-ahead, below a controller's limit of concurrent requests per user. It sustains
/// 500 Mbit/s at a round trip of 200 ms.
const AHEAD_MAX: usize = 48;
/// A chunk that takes longer was queued behind others: the path is saturated.
const SLOW_SPAN: Millis = Millis(2_000);
/// How long a chunk may be queued behind others.
const AHEAD_PATIENCE: Millis = Millis(20_000);

/// The result of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadStatus {
    Data,
    Empty,
    End,
}

/// Chunks that were requested and are not consumed yet, in order.
#[derive(Default)]
struct ReadAhead {
    in_flight: FuturesOrdered<BoxFuture<'static, (Millis, ClientResult<LogAnswer>)>>,
    /// The offset after the last requested chunk.
    offset: u64,
    /// The maximum number of requests in flight.
    depth: usize,
}

pub(crate) struct LogReader {
    source: Source,
    sink: Sink,
    /// The task's rank, if lines are prefixed with it.
    prefix: Option<u32>,
    offset: u64,
    /// Earlier bytes are not wanted. A node sends them if the stream was shorter at first.
    first_offset: u64,
    /// How many last lines of the existing output are printed. Cleared once it has been read.
    tail: Option<u32>,
    has_begun: bool,
    /// Read and not yet printed: the last lines, or the beginning of a line.
    buffer: Vec<u8>,
    /// The delay before the next request.
    pub(super) pause: Millis,
    /// Since when the stream has been unavailable after the end of its attempt.
    pub(super) missing_since: Option<Instant>,
    ahead: ReadAhead,
    stores: StoreReader,
    /// The last note of the site that was shown.
    note: String,
}

/// The result of processing a chunk.
#[derive(Debug, PartialEq, Eq)]
struct ChunkOutput {
    text: Vec<u8>,
    remark: Option<String>,
    more: ReadStatus,
}

impl fmt::Display for LogReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.prefix {
            Some(rank) => write!(f, "{} of task {rank}", self.source.stream),
            None => write!(f, "{}", self.source.stream),
        }
    }
}

impl LogReader {
    pub(super) fn new(source: Source, sink: Sink, prefix: Option<u32>, tail: Option<u32>) -> Self {
        Self {
            source,
            sink,
            prefix,
            offset: 0,
            first_offset: 0,
            tail,
            has_begun: false,
            buffer: Vec::new(),
            pause: Millis::ZERO,
            missing_since: None,
            ahead: ReadAhead::default(),
            stores: StoreReader::default(),
            note: String::new(),
        }
    }

    pub(super) fn starting_at(self, offset: u64) -> Self {
        Self { offset, first_offset: offset, ..self }
    }

    /// The rank of its node in the gang.
    pub(super) fn node_rank(&self) -> u32 {
        self.source.node_rank
    }

    /// Requests the next chunk.
    pub(super) async fn request_chunk(
        &mut self,
        client: &mut Client,
        epoch: Epoch,
        wait: Millis,
    ) -> ClientResult<LogChunk> {
        // With `--tail`, nothing is printed until the end of the existing output is known.
        let wait = if self.tail.is_some() { Millis::ZERO } else { wait };
        let mut request = chunk_request(self.source, epoch, self.offset, wait);
        let answer = if let (Some(lines), false) = (self.tail, self.has_begun) {
            request.tail_lines = lines.max(1);
            request_chunk(client, &request).await?
        } else {
            let answer = self.next_answer(client, epoch, wait).await;
            let is_next =
                answer.as_ref().is_ok_and(|it| it.offset == self.offset && it.note.is_empty());
            if self.stores.prefers_node && !is_next {
                self.stores.prefers_node = false;
                request_chunk(client, &request).await?
            } else {
                answer?
            }
        };
        let request = JobLogs { max_bytes: READ_BYTES_MAX, ..request };
        let LogAnswer { offset, data, end, note, .. } =
            self.stores.resolve(client, &request, answer).await?;
        if !note.is_empty() && note != self.note {
            client.note(&format!("the end of {self} may be missing: {note}"));
            self.note = note;
        }
        Ok(LogChunk { offset, data, end })
    }

    async fn next_answer(
        &mut self,
        client: &Client,
        epoch: Epoch,
        wait: Millis,
    ) -> ClientResult<LogAnswer> {
        self.read_ahead(client, epoch, wait);
        let Some((span, chunk)) = self.ahead.in_flight.next().await else {
            return Err(ClientError::usage("nothing was asked"));
        };
        let is_full = chunk.as_ref().is_ok_and(|chunk| {
            let length = u32::try_from(chunk.data.0.len()).unwrap_or(u32::MAX);
            length == CHUNK_BYTES_MAX && chunk.offset == self.offset && !chunk.end
        });
        if is_full {
            let depth = self.ahead.depth;
            let is_slow = span > SLOW_SPAN;
            self.ahead.depth = if is_slow { depth.div_ceil(2) } else { (depth * 2).min(AHEAD_MAX) };
        } else {
            // The later requests have offsets that do not exist yet.
            self.ahead = ReadAhead { depth: 1, ..ReadAhead::default() };
        }
        chunk
    }

    fn read_ahead(&mut self, client: &Client, epoch: Epoch, wait: Millis) {
        let first = if wait == Millis::ZERO { AHEAD_FIRST } else { 1 };
        let ahead = &mut self.ahead;
        ahead.depth = if ahead.depth == 0 { first } else { ahead.depth };
        if ahead.in_flight.is_empty() {
            ahead.offset = self.offset;
        }
        while ahead.in_flight.len() < ahead.depth {
            // Only a single request in flight may be a long poll.
            let is_alone = ahead.depth == 1;
            let wait = if is_alone { wait } else { Millis::ZERO };
            let patience = if is_alone { Millis::ZERO } else { AHEAD_PATIENCE };
            let mut request = chunk_request(self.source, epoch, ahead.offset, wait);
            request.reads_stores = !self.stores.prefers_node;
            ahead.offset = ahead.offset.saturating_add(CHUNK_BYTES_MAX.into());
            let mut client = client.clone();
            let chunk = async move {
                let clock = client.env().clock.clone();
                let begun = clock.now();
                let chunk = request_chunk_with_slack(&mut client, &request, patience).await;
                (clock.now().since(begun), chunk)
            };
            ahead.in_flight.push_back(Box::pin(chunk));
        }
    }

    /// Writes a received chunk.
    pub(super) async fn write<W: LogWriter>(
        &mut self,
        client: &Client,
        writer: &mut W,
        chunk: LogChunk,
    ) -> Result<ReadStatus, W::Error> {
        if self.has_begun && chunk.offset > self.offset && !writer.accepts_gaps() {
            let message = format!("{self} continues at offset {}", chunk.offset);
            return Err(ClientError::new(FaultCode::Unreachable, message).into());
        }
        let ChunkOutput { text, remark, more } = self.take(chunk);
        if let Some(remark) = remark {
            client.note(&remark);
        }
        if !text.is_empty() {
            writer.write(self.sink, text).await?;
        }
        Ok(more)
    }

    /// Writes a last line that has no newline.
    pub(super) async fn finish<W: LogWriter>(&mut self, writer: &mut W) -> Result<(), W::Error> {
        let rest = std::mem::take(&mut self.buffer);
        if rest.is_empty() {
            return Ok(());
        }
        let text = if self.prefix.is_some() { self.prefixed(&rest) } else { rest };
        writer.write(self.sink, text).await
    }

    fn take(&mut self, chunk: LogChunk) -> ChunkOutput {
        let LogChunk { offset, mut data, end } = chunk;
        let is_tail = self.tail.is_some() && !self.has_begun;
        let remark = match self.offset {
            known if offset > known && !is_tail => {
                Some(format!("{} bytes of {self} are lost", offset - known))
            }
            known if offset < known => {
                Some(format!("the node has lost the last {} bytes of {self}", known - offset))
            }
            _ => None,
        };
        self.has_begun = true;
        let length = u64::try_from(data.0.len()).unwrap_or(u64::MAX);
        self.offset = offset.saturating_add(length);
        let more = match (end, length) {
            (true, _) => ReadStatus::End,
            (false, 0) => ReadStatus::Empty,
            (false, _) => ReadStatus::Data,
        };
        let unwanted =
            usize::try_from(self.first_offset.saturating_sub(offset)).unwrap_or(usize::MAX);
        data.0.drain(..unwanted.min(data.0.len()));
        ChunkOutput { text: self.cut(data.0, more), remark, more }
    }

    /// Buffers `data`, and returns the part that can be printed now.
    fn cut(&mut self, data: Vec<u8>, more: ReadStatus) -> Vec<u8> {
        if self.tail.is_none() && self.prefix.is_none() {
            return data;
        }
        self.buffer.extend(data);
        if let Some(lines) = self.tail {
            let begin = self.buffer.len() - last_lines(&self.buffer, lines).len();
            self.buffer.drain(..begin);
            if more == ReadStatus::Data {
                return Vec::new();
            }
            self.tail = None;
        }
        if self.prefix.is_none() {
            return std::mem::take(&mut self.buffer);
        }
        let whole = self.buffer.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let is_last = more == ReadStatus::End || self.buffer.len() - whole > LINE_BYTES_MAX;
        let rest = self.buffer.split_off(if is_last { self.buffer.len() } else { whole });
        let lines = std::mem::replace(&mut self.buffer, rest);
        self.prefixed(&lines)
    }

    /// Prefixes each line with the task's rank, and terminates the last line.
    fn prefixed(&self, text: &[u8]) -> Vec<u8> {
        let prefix = self.prefix.map(|rank| format!("[{rank}] ")).unwrap_or_default();
        let mut prefixed = Vec::with_capacity(text.len() + prefix.len());
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            prefixed.extend_from_slice(prefix.as_bytes());
            prefixed.extend_from_slice(line);
        }
        if !prefixed.is_empty() && !prefixed.ends_with(b"\n") {
            prefixed.push(b'\n');
        }
        prefixed
    }
}

pub(super) fn last_lines(text: &[u8], lines: u32) -> &[u8] {
    let Some(before) = lines.checked_sub(1) else { return &[] };
    let before = usize::try_from(before).unwrap_or(usize::MAX);
    // A trailing newline ends the last line and does not begin another.
    let body = text.strip_suffix(b"\n").unwrap_or(text);
    let mut ends = body.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n');
    ends.nth(before).map_or(text, |(at, _)| text.get(at + 1..).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use specs::codec::Blob;
    use specs::id::JobId;
    use specs::wire::agent::LogStream;

    use super::*;

    fn reader(prefix: Option<u32>, tail: Option<u32>) -> LogReader {
        let source = Source { job: JobId(1), node_rank: 0, task: 0, stream: LogStream::Stdout };
        LogReader::new(source, Sink::Stdout, prefix, tail)
    }

    fn chunk(offset: u64, text: &str, end: bool) -> LogChunk {
        LogChunk { offset, data: Blob(text.into()), end }
    }

    /// The printed text for each of a sequence of chunks.
    fn printed(reader: &mut LogReader, pieces: &[&str]) -> Vec<String> {
        let mut offset = 0;
        let mut take = |(nth, text): (usize, &&str)| {
            let taken = reader.take(chunk(offset, text, nth + 1 == pieces.len()));
            assert_eq!(taken.remark, None);
            offset += u64::try_from(text.len()).unwrap();
            String::from_utf8(taken.text).unwrap()
        };
        pieces.iter().enumerate().map(&mut take).collect()
    }

    #[test]
    fn bytes_are_unchanged_without_options() {
        assert_eq!(printed(&mut reader(None, None), &["a\nb", "", "c"]), ["a\nb", "", "c"]);
    }

    #[test]
    fn a_line_that_spans_chunks_is_prefixed_once() {
        let lines = printed(&mut reader(Some(7), None), &["a\nb", "b\n", "", "c"]);
        assert_eq!(lines, ["[7] a\n", "[7] bb\n", "", "[7] c\n"]);
    }

    #[test]
    fn the_buffer_of_an_unterminated_line_is_bounded() {
        let mut reader = reader(Some(0), None);
        let long = "x".repeat(LINE_BYTES_MAX + 1);
        assert_eq!(reader.take(chunk(0, &long, false)).text.len(), long.len() + 5);
        assert!(reader.buffer.is_empty());
    }

    #[test]
    fn tail_prints_the_last_lines_and_then_all_new_ones() {
        // An agent of an earlier release ignores the tail, and sends from the beginning.
        let mut from_start = reader(None, Some(2));
        let pieces = ["1\n2\n3", "\n4\n", "", "5\n6\n7\n"];
        assert_eq!(printed(&mut from_start, &pieces), ["", "", "3\n4\n", "5\n6\n7\n"]);
        let mut late = reader(Some(1), Some(1));
        let taken = late.take(chunk(900, "8\n", true));
        assert_eq!((taken.remark, taken.text), (None, b"[1] 8\n".to_vec()));
        assert_eq!(printed(&mut reader(None, Some(0)), &["1\n", "", "2\n"]), ["", "", "2\n"]);
    }

    #[test]
    fn bytes_before_the_first_offset_are_left_out() {
        let mut reader = reader(None, None).starting_at(5);
        assert_eq!(reader.take(chunk(0, "012", false)).text, b"");
        assert_eq!(reader.take(chunk(3, "3456", true)).text, b"56");
    }

    #[test]
    fn lost_output_is_reported() {
        let mut reader = reader(None, None);
        reader.take(chunk(0, "12345", false));
        let taken = reader.take(chunk(3, "", false));
        assert_eq!(taken.remark.unwrap(), "the node has lost the last 2 bytes of stdout");
        let taken = reader.take(chunk(9, "x", true));
        assert_eq!(taken.remark.unwrap(), "6 bytes of stdout are lost");
    }
}
