//! Answers a reader from what the home keeps of a stream: segments in stores, and the tail.

use std::sync::Arc;

use federation_core::StoredStream;
use specs::codec::Blob;
use specs::wire::agent::LogChunk;
use specs::wire::output::{LogAnswer, PIECE_BYTES_MAX};
use specs::wire::parts::StoreAddress;
use specs::wire::peer::PeerLogs;

use super::output;
use crate::shared::Shared;

/// A reader searches the stores for the last lines in this many bytes per line, within the limits.
const LINE_BYTES: u64 = 4 << 10;
const SEARCH_BYTES_MIN: u64 = 4 << 20;
const SEARCH_BYTES_MAX: u64 = 64 << 20;

pub(super) struct KeptLog<'a> {
    pub(super) shared: &'a Arc<Shared>,
    pub(super) query: PeerLogs,
    /// None without segments, and for a reader that does not use stores.
    pub(super) stored: Option<StoredStream<'a>>,
    /// The stores that are up.
    pub(super) stores: Vec<StoreAddress>,
}

impl KeptLog<'_> {
    /// Refers the reader to a store if much output follows. That spares controllers and links.
    pub(super) fn bulk_referral(&self) -> Option<LogAnswer> {
        let offset = self.query.offset;
        let rest = self.stored?.end().saturating_sub(offset);
        if self.query.tail_lines != 0 || rest <= PIECE_BYTES_MAX as u64 {
            return None;
        }
        self.locate(offset).filter(|answer| answer.offset == offset && is_available(answer))
    }

    /// The node's answer, unless the node has deleted output that a store has.
    pub(super) fn fill_gap(&self, chunk: LogChunk) -> LogAnswer {
        if self.query.tail_lines != 0 || chunk.offset <= self.query.offset {
            return chunk.into();
        }
        let earlier = self.locate(self.query.offset).filter(|it| it.offset < chunk.offset);
        earlier.unwrap_or_else(|| chunk.into())
    }

    /// The next output that the home has. None if the node has sent nothing.
    pub(super) async fn read(&self) -> Option<LogAnswer> {
        let tail = output::read(self.shared, self.query.clone()).await;
        let Some(stored) = self.stored else { return tail.map(LogAnswer::from) };
        let mut offset = self.query.offset;
        let tail = tail.filter(|tail| tail.end || !tail.data.0.is_empty());
        if self.query.tail_lines != 0 {
            if let Some(tail) = &tail
                && self.has_last_lines(tail, stored.end()).await
            {
                return Some(tail.clone().into());
            }
            let bytes = u64::from(self.query.tail_lines) * LINE_BYTES;
            offset = stored.end().saturating_sub(bytes.clamp(SEARCH_BYTES_MIN, SEARCH_BYTES_MAX));
        }
        let next = tail.map(LogAnswer::from).into_iter().chain(self.locate(offset));
        let end = LogChunk { offset: offset.max(stored.end()), data: Blob::default(), end: false };
        Some(next.min_by_key(|answer| answer.offset).unwrap_or_else(|| end.into()))
    }

    /// False if the tail is older than the last segment, or has too few lines.
    async fn has_last_lines(&self, tail: &LogChunk, stored_end: u64) -> bool {
        if tail.offset.saturating_add(tail.data.0.len() as u64) < stored_end {
            return false;
        }
        let tail_lines = self.query.tail_lines.saturating_add(1);
        let longer = output::read(self.shared, PeerLogs { tail_lines, ..self.query.clone() }).await;
        longer.is_some_and(|longer| longer.offset < tail.offset)
    }

    fn locate(&self, offset: u64) -> Option<LogAnswer> {
        self.stored?.locate(offset, &self.stores)
    }
}

fn is_available(answer: &LogAnswer) -> bool {
    answer.stored.as_ref().is_some_and(|stored| !stored.stores.is_empty())
}
