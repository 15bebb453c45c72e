//! Reads one output stream of one task, with read-ahead, and prints it.

use std::fmt;

use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesOrdered;
use specs::id::Epoch;
use specs::unit::{Instant, Millis};
use specs::wire::agent::LogChunk;

use super::{CHUNK_BYTES_MAX, Source, ask, ask_patiently, question};
use crate::client::Client;
use crate::error::{Failure, Outcome};
use crate::output::{self, note};

/// A longer line is split into several prefixed lines.
const LINE_BYTES_MAX: usize = 64 << 10;

/// The initial read-ahead in chunks, unless the stream is long-polled. It costs a few extra requests
/// for short output, and saves a round trip per chunk for long output from a distant site.
const AHEAD_FIRST: usize = 4;
/// The maximum read-ahead, below a controller's limit of concurrent requests per user. It sustains
/// 500 Mbit/s at a round trip of 200 ms.
const AHEAD_MAX: usize = 48;
/// A chunk that takes longer was queued behind others: the path is saturated.
const SLOW_SPAN: Millis = Millis(2_000);
/// How long a chunk may be queued behind others.
const AHEAD_PATIENCE: Millis = Millis(20_000);

/// Where a stream is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sink {
    Stdout,
    Stderr,
}

/// The result of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum More {
    Came,
    Nothing,
    End,
}

/// Chunks that were requested and are not consumed yet, in order.
#[derive(Default)]
struct Ahead {
    asked: FuturesOrdered<LocalBoxFuture<'static, (Millis, Outcome<LogChunk>)>>,
    /// The offset after the last requested chunk.
    offset: u64,
    /// The maximum number of requests in flight.
    depth: usize,
}

pub(crate) struct Tap {
    source: Source,
    sink: Sink,
    /// The task's rank, if lines are prefixed with it.
    mark: Option<u32>,
    offset: u64,
    /// How many last lines of the existing output are printed. Cleared once it has been read.
    tail: Option<u32>,
    has_begun: bool,
    /// Read and not yet printed: the last lines, or the beginning of a line.
    kept: Vec<u8>,
    /// The delay before the next request.
    pub(super) pause: Millis,
    /// Since when the stream has been unavailable after the end of its attempt.
    pub(super) missing_since: Option<Instant>,
    ahead: Ahead,
}

/// The result of processing a chunk.
#[derive(Debug, PartialEq, Eq)]
struct PieceUse {
    text: Vec<u8>,
    remark: Option<String>,
    more: More,
}

impl fmt::Display for Tap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.mark {
            Some(rank) => write!(f, "{} of task {rank}", self.source.stream),
            None => write!(f, "{}", self.source.stream),
        }
    }
}

impl Tap {
    pub(super) fn new(source: Source, sink: Sink, mark: Option<u32>, tail: Option<u32>) -> Self {
        Self {
            source,
            sink,
            mark,
            offset: 0,
            tail,
            has_begun: false,
            kept: Vec::new(),
            pause: Millis::ZERO,
            missing_since: None,
            ahead: Ahead::default(),
        }
    }

    /// The rank of its node in the gang.
    pub(super) fn node_rank(&self) -> u32 {
        self.source.node_rank
    }

    /// Requests the next chunk.
    pub(super) async fn ask(
        &mut self,
        client: &mut Client,
        epoch: Epoch,
        wait: Millis,
    ) -> Outcome<LogChunk> {
        // With `--tail`, nothing is printed until the end of the existing output is known.
        let wait = if self.tail.is_some() { Millis::ZERO } else { wait };
        if let (Some(lines), false) = (self.tail, self.has_begun) {
            let mut question = question(self.source, epoch, self.offset, wait);
            question.tail_lines = lines.max(1);
            return ask(client, &question).await;
        }
        self.ask_ahead(client, epoch, wait);
        let Some((span, piece)) = self.ahead.asked.next().await else {
            return Err(Failure::usage("nothing was asked"));
        };
        let is_full = piece.as_ref().is_ok_and(|piece| {
            let length = u32::try_from(piece.data.0.len()).unwrap_or(u32::MAX);
            length == CHUNK_BYTES_MAX && piece.offset == self.offset && !piece.end
        });
        if is_full {
            let depth = self.ahead.depth;
            let is_slow = span > SLOW_SPAN;
            self.ahead.depth = if is_slow { depth.div_ceil(2) } else { (depth * 2).min(AHEAD_MAX) };
        } else {
            // The later requests have offsets that do not exist yet.
            self.ahead = Ahead { depth: 1, ..Ahead::default() };
        }
        piece
    }

    fn ask_ahead(&mut self, client: &Client, epoch: Epoch, wait: Millis) {
        let first = if wait == Millis::ZERO { AHEAD_FIRST } else { 1 };
        let ahead = &mut self.ahead;
        ahead.depth = if ahead.depth == 0 { first } else { ahead.depth };
        if ahead.asked.is_empty() {
            ahead.offset = self.offset;
        }
        while ahead.asked.len() < ahead.depth {
            // Only a single request in flight may be a long poll.
            let is_alone = ahead.depth == 1;
            let wait = if is_alone { wait } else { Millis::ZERO };
            let patience = if is_alone { Millis::ZERO } else { AHEAD_PATIENCE };
            let question = question(self.source, epoch, ahead.offset, wait);
            ahead.offset = ahead.offset.saturating_add(CHUNK_BYTES_MAX.into());
            let mut client = client.clone();
            let piece = async move {
                let clock = client.env().clock.clone();
                let begun = clock.now();
                let piece = ask_patiently(&mut client, &question, patience).await;
                (clock.now().since(begun), piece)
            };
            ahead.asked.push_back(Box::pin(piece));
        }
    }

    /// Prints a received chunk.
    pub(super) fn print(&mut self, chunk: LogChunk) -> Outcome<More> {
        let PieceUse { text, remark, more } = self.take(chunk);
        if let Some(remark) = remark {
            note(&remark);
        }
        self.put(&text)?;
        Ok(more)
    }

    /// Prints a last line that has no newline.
    pub(super) fn finish(&mut self) -> Outcome<()> {
        let mut text = std::mem::take(&mut self.kept);
        if self.mark.is_some() && !text.is_empty() {
            text = self.marked(&text);
        }
        self.put(&text)
    }

    fn put(&self, text: &[u8]) -> Outcome<()> {
        if text.is_empty() {
            return Ok(());
        }
        match self.sink {
            Sink::Stdout => output::bytes(text)?,
            Sink::Stderr => output::error_bytes(text),
        }
        Ok(())
    }

    fn take(&mut self, chunk: LogChunk) -> PieceUse {
        let LogChunk { offset, data, end } = chunk;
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
            (true, _) => More::End,
            (false, 0) => More::Nothing,
            (false, _) => More::Came,
        };
        PieceUse { text: self.cut(data.0, more), remark, more }
    }

    /// Buffers `data`, and returns the part that can be printed now.
    fn cut(&mut self, data: Vec<u8>, more: More) -> Vec<u8> {
        if self.tail.is_none() && self.mark.is_none() {
            return data;
        }
        self.kept.extend(data);
        if let Some(lines) = self.tail {
            let begin = self.kept.len() - last_lines(&self.kept, lines).len();
            self.kept.drain(..begin);
            if more == More::Came {
                return Vec::new();
            }
            self.tail = None;
        }
        if self.mark.is_none() {
            return std::mem::take(&mut self.kept);
        }
        let whole = self.kept.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let is_last = more == More::End || self.kept.len() - whole > LINE_BYTES_MAX;
        let rest = self.kept.split_off(if is_last { self.kept.len() } else { whole });
        let lines = std::mem::replace(&mut self.kept, rest);
        self.marked(&lines)
    }

    /// Prefixes each line with the task's rank, and terminates the last line.
    fn marked(&self, text: &[u8]) -> Vec<u8> {
        let mark = self.mark.map(|rank| format!("[{rank}] ")).unwrap_or_default();
        let mut marked = Vec::with_capacity(text.len() + mark.len());
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            marked.extend_from_slice(mark.as_bytes());
            marked.extend_from_slice(line);
        }
        if !marked.is_empty() && !marked.ends_with(b"\n") {
            marked.push(b'\n');
        }
        marked
    }
}

fn last_lines(text: &[u8], lines: u32) -> &[u8] {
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

    fn tap(mark: Option<u32>, tail: Option<u32>) -> Tap {
        let source = Source { job: JobId(1), node_rank: 0, task: 0, stream: LogStream::Stdout };
        Tap::new(source, Sink::Stdout, mark, tail)
    }

    fn chunk(offset: u64, text: &str, end: bool) -> LogChunk {
        LogChunk { offset, data: Blob(text.into()), end }
    }

    /// The printed text for each of a sequence of chunks.
    fn printed(tap: &mut Tap, pieces: &[&str]) -> Vec<String> {
        let mut offset = 0;
        let mut take = |(nth, text): (usize, &&str)| {
            let taken = tap.take(chunk(offset, text, nth + 1 == pieces.len()));
            assert_eq!(taken.remark, None);
            offset += u64::try_from(text.len()).unwrap();
            String::from_utf8(taken.text).unwrap()
        };
        pieces.iter().enumerate().map(&mut take).collect()
    }

    #[test]
    fn bytes_are_unchanged_without_options() {
        assert_eq!(printed(&mut tap(None, None), &["a\nb", "", "c"]), ["a\nb", "", "c"]);
    }

    #[test]
    fn a_line_that_spans_chunks_is_prefixed_once() {
        let lines = printed(&mut tap(Some(7), None), &["a\nb", "b\n", "", "c"]);
        assert_eq!(lines, ["[7] a\n", "[7] bb\n", "", "[7] c\n"]);
    }

    #[test]
    fn the_buffer_of_an_unterminated_line_is_bounded() {
        let mut tap = tap(Some(0), None);
        let long = "x".repeat(LINE_BYTES_MAX + 1);
        assert_eq!(tap.take(chunk(0, &long, false)).text.len(), long.len() + 5);
        assert!(tap.kept.is_empty());
    }

    #[test]
    fn tail_prints_the_last_lines_and_then_all_new_ones() {
        // An agent of an earlier release ignores the tail, and sends from the beginning.
        let mut from_start = tap(None, Some(2));
        let pieces = ["1\n2\n3", "\n4\n", "", "5\n6\n7\n"];
        assert_eq!(printed(&mut from_start, &pieces), ["", "", "3\n4\n", "5\n6\n7\n"]);
        let mut late = tap(Some(1), Some(1));
        let taken = late.take(chunk(900, "8\n", true));
        assert_eq!((taken.remark, taken.text), (None, b"[1] 8\n".to_vec()));
        assert_eq!(printed(&mut tap(None, Some(0)), &["1\n", "", "2\n"]), ["", "", "2\n"]);
    }

    #[test]
    fn lost_output_is_reported() {
        let mut tap = tap(None, None);
        tap.take(chunk(0, "12345", false));
        let taken = tap.take(chunk(3, "", false));
        assert_eq!(taken.remark.unwrap(), "the node has lost the last 2 bytes of stdout");
        let taken = tap.take(chunk(9, "x", true));
        assert_eq!(taken.remark.unwrap(), "6 bytes of stdout are lost");
    }
}
