//! The batches that an operator has copied from a lost controller after a restore below
//! `ClusterVersion::COPIES`. An upgraded site may have fetched the same batches from its peers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::{fs, io};

use federation_core::BatchId;
use federation_raft::journal::segment::{self, Frames};
use specs::usage::UsageEntry;

#[derive(Default)]
pub(super) struct CopiedBatches {
    /// The sizes of the files that were read, by their first entry.
    file_bytes: BTreeMap<u64, u64>,
    /// The first entry of each batch.
    entries: BTreeMap<BatchId, u64>,
}

impl CopiedBatches {
    /// Reads the entries with these numbers again if one of their files has changed.
    pub(super) fn refresh(&mut self, dir: &Path, skipped: &[Range<u64>]) -> io::Result<()> {
        let mut file_bytes = BTreeMap::new();
        for range in skipped {
            let firsts = segment::list_from(dir, range.start)?;
            for first in firsts.into_iter().take_while(|first| *first < range.end) {
                file_bytes.insert(first, fs::metadata(segment::path(dir, first))?.len());
            }
        }
        if file_bytes == self.file_bytes {
            return Ok(());
        }
        let mut entries = BTreeMap::new();
        for first in file_bytes.keys() {
            let file = segment::read(dir, *first)?;
            for entry in Frames::<UsageEntry>::of(&file).map(|frame| frame.entry) {
                let is_copied = skipped.iter().any(|range| range.contains(&entry.number));
                if let Some(id) = BatchId::of(&entry).filter(|_| is_copied) {
                    entries.entry(id).or_insert(entry.number);
                }
            }
        }
        *self = Self { file_bytes, entries };
        Ok(())
    }

    /// True if an earlier, copied entry has the same batch.
    pub(super) fn is_duplicate(&self, entry: &UsageEntry) -> bool {
        let first = BatchId::of(entry).and_then(|id| self.entries.get(&id));
        first.is_some_and(|first| *first < entry.number)
    }
}
