//! Sends the end of each stream to the controllers of the job's home.

use std::ops::Range;
use std::sync::Arc;

use fabric_files::directory::run_blocking;
use specs::fault::{Fault, FaultCode};
use specs::wire::method::rpc;
use specs::wire::output::{MESSAGE_BYTES_MAX, NodeOutput, OutputPiece, OutputTail};

use super::streams::Streams;
use super::upload::UploadContext;

pub(super) struct TailSender {
    context: Arc<UploadContext>,
    streams: Arc<Streams>,
    /// For each stream, the offset up to which nothing has to be sent.
    sent: Vec<u64>,
    /// The number of calls that have failed in a row.
    pub(super) failures: u32,
}

impl TailSender {
    pub(super) fn new(context: Arc<UploadContext>, streams: Arc<Streams>) -> Self {
        Self { context, sent: vec![0; streams.count()], streams, failures: 0 }
    }

    /// Leaves out large additions that a store has. The tail of a slow stream stays without gaps.
    pub(super) fn skip_stored(&mut self, stored: &[u64]) {
        let large = self.streams.tail_bytes() / 4;
        for (sent, stored) in self.sent.iter_mut().zip(stored) {
            if stored.saturating_sub(*sent) >= large {
                *sent = *stored;
            }
        }
    }

    /// Sends what running tasks have added since the last successful call.
    pub(super) async fn send_additions(&mut self, lengths: &[u64]) -> Result<(), Fault> {
        let tails = self.tail_ranges(lengths).into_iter().zip(&self.sent);
        let ranges: Vec<_> = tails.map(|(tail, sent)| tail.start.max(*sent)..tail.end).collect();
        if ranges.iter().all(Range::is_empty) {
            self.failures = 0;
            return Ok(());
        }
        let streams = self.streams.clone();
        let mut pieces = run_blocking(move || Ok(streams.read(ranges))).await?;
        pieces.retain(|piece| !piece.data.0.is_empty());
        for additions in in_messages(pieces) {
            self.send(OutputTail { additions, ..self.empty_tail() }).await?;
        }
        for (sent, len) in self.sent.iter_mut().zip(lengths) {
            *sent = (*sent).max(*len);
        }
        Ok(())
    }

    /// Sends the whole tails of an ended attempt.
    pub(super) async fn send_ends(&mut self, lengths: &[u64]) -> Result<(), Fault> {
        let context = self.context.clone();
        let _permit = context.end_permits.acquire().await;
        let ranges = self.tail_ranges(lengths);
        let streams = self.streams.clone();
        let read = run_blocking(move || {
            let pieces = streams.read(ranges);
            // A power loss that takes the record would take the output too. A disk on which this
            // fails loses more than that.
            let _ = streams.attempts.sync(streams.record.lease);
            Ok(pieces)
        });
        for pieces in in_messages(read.await?) {
            self.send(OutputTail { pieces, ..self.empty_tail() }).await?;
        }
        Ok(())
    }

    fn tail_ranges(&self, lengths: &[u64]) -> Vec<Range<u64>> {
        lengths.iter().map(|len| len.saturating_sub(self.streams.tail_bytes())..*len).collect()
    }

    fn empty_tail(&self) -> OutputTail {
        let record = &self.streams.record;
        OutputTail::empty(record.job, record.epoch, self.context.node.clone())
    }

    async fn send(&mut self, tail: OutputTail) -> Result<(), Fault> {
        let output = NodeOutput { home: self.streams.record.home.clone(), tail };
        let sent = self.context.call(rpc::NodeOutput, &output).await;
        // Controllers of earlier releases do not store output.
        if let Some(fault) = sent.err().filter(|fault| fault.code != FaultCode::Unimplemented) {
            self.failures = self.failures.saturating_add(1);
            return Err(fault);
        }
        self.failures = 0;
        Ok(())
    }
}

/// Packs the pieces into messages of at most [`MESSAGE_BYTES_MAX`].
fn in_messages(pieces: Vec<OutputPiece>) -> Vec<Vec<OutputPiece>> {
    let mut messages: Vec<(usize, Vec<OutputPiece>)> = Vec::new();
    for piece in pieces {
        let len = piece.data.0.len();
        match messages.last_mut().filter(|(used, _)| used + len <= MESSAGE_BYTES_MAX) {
            Some((used, message)) => {
                *used += len;
                message.push(piece);
            }
            None => messages.push((len, vec![piece])),
        }
    }
    messages.into_iter().map(|(_, message)| message).collect()
}

#[cfg(test)]
mod tests {
    use specs::codec::Blob;
    use specs::wire::agent::LogStream;
    use specs::wire::output::PIECE_BYTES_MAX;

    use super::*;

    fn piece(task: u32) -> OutputPiece {
        let data = Blob(vec![0; PIECE_BYTES_MAX]);
        OutputPiece { task, stream: LogStream::Stdout, offset: 0, data }
    }

    #[test]
    fn messages_stay_within_the_size_limit() {
        let messages = in_messages((0..5).map(piece).collect());
        assert_eq!(messages.iter().map(Vec::len).collect::<Vec<_>>(), [2, 2, 1]);
    }
}
