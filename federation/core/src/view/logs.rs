//! Finds the output of a task in the stores.

use federation_state::rules::files::logs::{folder_of, id_of};
use federation_state::state::logs::StoredSegment;
use federation_state::state::{LogKey, NodeLog, State};
use specs::codec::Blob;
use specs::job::files::Folder;
use specs::wire::agent::LogChunk;
use specs::wire::output::{LogAnswer, LogRange, StoredOutput};
use specs::wire::parts::StoreAddress;

/// What the stores have of one stream.
#[derive(Clone, Copy)]
pub struct StoredStream<'a> {
    state: &'a State,
    key: LogKey,
    log: &'a NodeLog,
    stream: u32,
}

impl<'a> StoredStream<'a> {
    /// None if the stream's node has sent no segment.
    #[must_use]
    pub fn of(state: &'a State, key: LogKey, stream: u32) -> Option<Self> {
        Some(Self { state, key, log: state.logs.get(&key)?, stream })
    }

    /// The offset after the last byte that the home has accepted.
    #[must_use]
    pub fn end(&self) -> u64 {
        let mut ranges = self.log.last_ranges.iter();
        ranges.find(|range| range.stream == self.stream).map_or(0, LogRange::end)
    }

    /// Refers to the first stored bytes from `offset` on. `up` are the stores that are up.
    #[must_use]
    pub fn locate(&self, offset: u64, up: &[StoreAddress]) -> Option<LogAnswer> {
        let Self { state, key, log, stream } = *self;
        let candidates = log.segments.iter().filter_map(|stored| {
            let range = stored.segment.range_of(stream).filter(|range| range.end() > offset)?;
            let folder = folder_of(state, key, log, stored.digest)?;
            let is_down = !up.iter().any(|store| folder.stores.contains(&store.name));
            Some(((range.offset.max(offset), is_down), stored))
        });
        let ((first, _), stored) = candidates.min_by_key(|(order, _)| *order)?;
        let chunk = LogChunk { offset: first, data: Blob::default(), end: false };
        Some(LogAnswer { stored: Some(self.rest_of(stored, first, up)?), ..chunk.into() })
    }

    fn rest_of(
        &self,
        stored: &StoredSegment,
        offset: u64,
        up: &[StoreAddress],
    ) -> Option<StoredOutput> {
        let id = id_of(self.state, self.key, self.log, stored.digest)?;
        let folder = self.state.folders.get(&id)?;
        let range = stored.segment.range_of(self.stream)?;
        let before = stored.segment.ranges.iter().take_while(|it| it.stream < self.stream);
        Some(StoredOutput {
            folder: Folder { id, bytes: folder.bytes, files: folder.files },
            start: before.map(|it| it.bytes).sum::<u64>() + (offset - range.offset),
            bytes: range.end() - offset,
            stores: up.iter().filter(|it| folder.stores.contains(&it.name)).cloned().collect(),
        })
    }
}
