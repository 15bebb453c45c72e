//! Finds archived records by number, id and name. The index is split into chunks of consecutive
//! numbers. A complete chunk moves to a file, so that memory does not grow with the archive.
//!
//! ```text
//!  0000008193.index   by number: name hash u32 | by number: file u32, offset u32
//!                     | by id: id u128, position in the chunk u32
//!                     | by number: the entry of a batch script                 (little-endian)
//! ```
//!
//! The files are never synced, because each start builds them again from the records. A chunk whose
//! file cannot be written stays in memory.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::{Buf, BufMut};
use federation_wal::{Disk, DiskFile};
use specs::id::JobId;

use super::scripts::{SCRIPT_BYTES, ScriptBounds, ScriptEntry, ScriptSearch};

pub(super) const SUFFIX: &str = ".index";
const CHUNK_JOBS: u32 = 8_192;
const NAME_BYTES: u32 = 4;
const PLACE_BYTES: u32 = 8;
const ID_BYTES: u32 = 20;
const PLACES_START: u32 = CHUNK_JOBS * NAME_BYTES;
const IDS_START: u32 = PLACES_START + CHUNK_JOBS * PLACE_BYTES;
const SCRIPTS_START: u32 = IDS_START + CHUNK_JOBS * ID_BYTES;

/// The location of a record.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place {
    pub(super) file: u32,
    pub(super) offset: u32,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct IndexEntry {
    pub(super) job: JobId,
    pub(super) name_hash: u32,
    pub(super) place: Place,
    pub(super) script: ScriptEntry,
}

/// By the position in their chunk.
type ChunkEntries = BTreeMap<u32, IndexEntry>;

enum IndexChunk {
    InMemory(ChunkEntries),
    /// Ids begin with their time, so most chunks need not be read for one.
    OnDisk {
        ids: RangeInclusive<JobId>,
        scripts: Option<ScriptBounds>,
    },
}

pub(super) struct ArchiveIndex {
    disk: Arc<dyn Disk>,
    /// By their first number.
    chunks: BTreeMap<u64, IndexChunk>,
    len: u64,
}

impl ArchiveIndex {
    pub(super) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, chunks: BTreeMap::new(), len: 0 }
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        self.chunks.get(&chunk_of(number)).is_some_and(|chunk| match chunk {
            IndexChunk::InMemory(entries) => entries.contains_key(&position_of(number)),
            IndexChunk::OnDisk { .. } => true,
        })
    }

    /// Does nothing if the number has an entry.
    pub(super) fn insert(&mut self, number: u64, entry: IndexEntry) {
        if self.contains(number) {
            return;
        }
        let first = chunk_of(number);
        let chunk = self.chunks.entry(first).or_insert(IndexChunk::InMemory(BTreeMap::new()));
        let IndexChunk::InMemory(entries) = chunk else { return };
        entries.insert(position_of(number), entry);
        self.len += 1;
        if entries.len() < CHUNK_JOBS as usize {
            return;
        }
        let scripts = ScriptBounds::of(entries.values().map(|entry| entry.script));
        match ChunkFile::write(&*self.disk, first, entries) {
            Ok(ids) => *chunk = IndexChunk::OnDisk { ids, scripts },
            Err(error) => tracing::debug!(%error, "a part of the archive's index stays in memory"),
        }
    }

    pub(super) fn place(&self, number: u64) -> io::Result<Option<Place>> {
        let position = position_of(number);
        Ok(match self.chunks.get(&chunk_of(number)) {
            None => None,
            Some(IndexChunk::InMemory(entries)) => entries.get(&position).map(|it| it.place),
            Some(IndexChunk::OnDisk { .. }) => Some(self.open(chunk_of(number))?.place(position)?),
        })
    }

    /// Removes the entries of these numbers. If the file of a chunk cannot be read, its other
    /// entries are removed too. Returns the first number of the first such chunk.
    pub(super) fn remove(&mut self, numbers: Range<u64>) -> Option<u64> {
        let mut first_lost = None;
        let affected = self.chunks.extract_if(chunk_of(numbers.start)..numbers.end, |_, _| true);
        for (first, chunk) in affected.collect::<Vec<_>>() {
            let mut entries = match chunk {
                IndexChunk::InMemory(entries) => {
                    self.len -= entries.len() as u64;
                    entries
                }
                IndexChunk::OnDisk { .. } => {
                    self.len -= u64::from(CHUNK_JOBS);
                    let entries = self.open(first).and_then(ChunkFile::entries);
                    // The next start removes it otherwise.
                    let _ = self.disk.remove(&file_name(first));
                    entries.unwrap_or_else(|error| {
                        tracing::error!(
                            %error, first,
                            "cannot read a part of the archive's index; its jobs are missing until \
                             they are fetched from another controller"
                        );
                        first_lost.get_or_insert(first);
                        ChunkEntries::new()
                    })
                }
            };
            entries.retain(|position, _| !numbers.contains(&(first + u64::from(*position))));
            if !entries.is_empty() {
                self.len += entries.len() as u64;
                self.chunks.insert(first, IndexChunk::InMemory(entries));
            }
        }
        first_lost
    }

    /// The numbers of at most `most` jobs with these ids.
    pub(super) fn find(&self, wanted: &RangeInclusive<JobId>, most: usize) -> io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for (first, chunk) in &self.chunks {
            if numbers.len() >= most {
                break;
            }
            let positions = match chunk {
                IndexChunk::InMemory(entries) => select(entries, |it| wanted.contains(&it.job)),
                IndexChunk::OnDisk { ids, .. }
                    if ids.end() < wanted.start() || wanted.end() < ids.start() =>
                {
                    continue;
                }
                IndexChunk::OnDisk { .. } => self.open(*first)?.find(wanted, most)?,
            };
            numbers.extend(positions.into_iter().map(|position| first + u64::from(position)));
        }
        numbers.truncate(most);
        Ok(numbers)
    }

    /// The numbers of the jobs whose names have this hash, ascending.
    pub(super) fn find_named(&self, hash: u32) -> io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for (first, chunk) in &self.chunks {
            let positions = match chunk {
                IndexChunk::InMemory(entries) => select(entries, |it| it.name_hash == hash),
                IndexChunk::OnDisk { .. } => self.open(*first)?.find_named(hash)?,
            };
            numbers.extend(positions.into_iter().map(|position| first + u64::from(position)));
        }
        Ok(numbers)
    }

    /// The numbers of the matching records, by the numbers of their scripts.
    pub(super) fn find_scripts(&self, search: &ScriptSearch) -> io::Result<BTreeMap<u64, u64>> {
        let mut found = BTreeMap::new();
        for (first, chunk) in &self.chunks {
            let highest = found.keys().next_back().filter(|_| found.len() >= search.most);
            let entries = match chunk {
                IndexChunk::InMemory(entries) => {
                    entries.iter().map(|(position, entry)| (*position, entry.script)).collect()
                }
                IndexChunk::OnDisk { scripts: Some(bounds), .. }
                    if search.may_match(bounds)
                        && highest.is_none_or(|highest| bounds.numbers.start() < highest) =>
                {
                    self.open(*first)?.scripts()?
                }
                IndexChunk::OnDisk { .. } => continue,
            };
            for (position, entry) in entries {
                let number = first + u64::from(position);
                if number <= search.archived && search.matches(&entry) {
                    found.insert(entry.number, number);
                }
            }
            while found.len() > search.most {
                found.pop_last();
            }
        }
        Ok(found)
    }

    fn open(&self, first: u64) -> io::Result<ChunkFile> {
        self.disk.open_for_reading(&file_name(first)).map(ChunkFile)
    }
}

/// The first number of the chunk. Numbers begin at 1.
fn chunk_of(number: u64) -> u64 {
    number - u64::from(position_of(number))
}

fn position_of(number: u64) -> u32 {
    u32::try_from(number.saturating_sub(1) % u64::from(CHUNK_JOBS)).unwrap_or_default()
}

fn file_name(first: u64) -> String {
    format!("{first:010}{SUFFIX}")
}

fn select(entries: &ChunkEntries, accept: impl Fn(&IndexEntry) -> bool) -> Vec<u32> {
    entries.iter().filter(|(_, entry)| accept(entry)).map(|(position, _)| *position).collect()
}

struct ChunkFile(Box<dyn DiskFile>);

impl ChunkFile {
    /// Returns the range of the ids of a complete chunk.
    fn write(
        disk: &dyn Disk,
        first: u64,
        entries: &ChunkEntries,
    ) -> io::Result<RangeInclusive<JobId>> {
        let mut bytes = Vec::new();
        for entry in entries.values() {
            bytes.put_u32_le(entry.name_hash);
        }
        for entry in entries.values() {
            bytes.put_u32_le(entry.place.file);
            bytes.put_u32_le(entry.place.offset);
        }
        let mut by_id: Vec<_> = entries.iter().map(|(position, it)| (it.job, *position)).collect();
        by_id.sort_unstable();
        for (job, position) in &by_id {
            bytes.put_u128_le(job.0);
            bytes.put_u32_le(*position);
        }
        for entry in entries.values() {
            entry.script.put(&mut bytes);
        }
        disk.create(&file_name(first), bytes.len() as u64)?.write_at(0, &bytes)?;
        Ok(by_id[0].0..=by_id[by_id.len() - 1].0)
    }

    fn read(&mut self, offset: u32, length: u32) -> io::Result<bytes::Bytes> {
        let mut bytes = vec![0; length as usize];
        self.0.read_at(offset.into(), &mut bytes)?;
        Ok(bytes.into())
    }

    fn place(&mut self, position: u32) -> io::Result<Place> {
        let mut bytes = self.read(PLACES_START + position * PLACE_BYTES, PLACE_BYTES)?;
        Ok(Place { file: bytes.get_u32_le(), offset: bytes.get_u32_le() })
    }

    /// The entries of scripts, each with its position.
    fn scripts(&mut self) -> io::Result<Vec<(u32, ScriptEntry)>> {
        let mut bytes = self.read(SCRIPTS_START, CHUNK_JOBS * SCRIPT_BYTES)?;
        Ok((0..CHUNK_JOBS).map(|position| (position, ScriptEntry::get(&mut bytes))).collect())
    }

    fn entries(mut self) -> io::Result<ChunkEntries> {
        let mut names = self.read(0, PLACES_START)?;
        let mut places = self.read(PLACES_START, CHUNK_JOBS * PLACE_BYTES)?;
        let mut ids = self.read(IDS_START, CHUNK_JOBS * ID_BYTES)?;
        let mut jobs = BTreeMap::new();
        while ids.has_remaining() {
            let job = JobId(ids.get_u128_le());
            jobs.insert(ids.get_u32_le(), job);
        }
        let entries = self.scripts()?.into_iter().filter_map(|(position, script)| {
            let name_hash = names.get_u32_le();
            let place = Place { file: places.get_u32_le(), offset: places.get_u32_le() };
            Some((position, IndexEntry { job: *jobs.get(&position)?, name_hash, place, script }))
        });
        Ok(entries.collect())
    }

    fn find(&mut self, wanted: &RangeInclusive<JobId>, most: usize) -> io::Result<Vec<u32>> {
        let mut low = 0;
        let mut high = CHUNK_JOBS;
        while low < high {
            let middle = u32::midpoint(low, high);
            if self.read(IDS_START + middle * ID_BYTES, ID_BYTES)?.get_u128_le() < wanted.start().0
            {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        let count = u32::try_from(most).unwrap_or(u32::MAX).min(CHUNK_JOBS - low);
        let mut ids = self.read(IDS_START + low * ID_BYTES, count * ID_BYTES)?;
        let mut positions = Vec::new();
        while ids.has_remaining() && wanted.contains(&JobId(ids.get_u128_le())) {
            positions.push(ids.get_u32_le());
        }
        Ok(positions)
    }

    fn find_named(&mut self, hash: u32) -> io::Result<Vec<u32>> {
        let mut names = self.read(0, PLACES_START)?;
        Ok((0..CHUNK_JOBS).filter(|_| names.get_u32_le() == hash).collect())
    }
}

#[cfg(test)]
mod tests {
    use federation_state::state::scripts::NumberSet;
    use federation_wal::sim_disk::SimDisk;
    use specs::unit::Timestamp;

    use super::*;

    const JOBS: u32 = 2 * CHUNK_JOBS + 10;

    /// The ids and the numbers of scripts descend. Each array has ten elements.
    fn entry(number: u32) -> IndexEntry {
        let place = Place { file: number / 100, offset: number };
        let own = u64::from(JOBS + 10 - number);
        let script = ScriptEntry {
            number: own,
            array: own / 10 * 10,
            ended_at: Timestamp(number.into()),
            name_hash: number % 8_000,
        };
        IndexEntry {
            script,
            job: JobId((2 * (JOBS - number)).into()),
            name_hash: number % 8_000,
            place,
        }
    }

    fn filled(disk: &SimDisk) -> ArchiveIndex {
        let mut index = ArchiveIndex::new(Arc::new(disk.clone()));
        (1..=JOBS).for_each(|number| index.insert(number.into(), entry(number)));
        index
    }

    fn assert_found(index: &ArchiveIndex, number: u32) {
        let job = entry(number).job;
        assert_eq!(index.find(&(job..=JobId(job.0 + 1)), 9).unwrap(), [u64::from(number)]);
        assert_eq!(index.place(number.into()).unwrap().unwrap().offset, number);
    }

    #[test]
    fn entries_are_found_on_disk_and_without_disk_space() {
        for (space, files) in [(1 << 30, 2), (0, 0)] {
            let disk = SimDisk::new(space);
            let index = filled(&disk);
            assert_eq!(disk.list().unwrap().len(), files);
            for number in [1, 2, 77, CHUNK_JOBS, CHUNK_JOBS + 1, 2 * CHUNK_JOBS, JOBS] {
                assert_found(&index, number);
            }
            assert!(index.find(&(JobId(999)..=JobId(999)), 9).unwrap().is_empty());
            assert_eq!(index.find(&(JobId(0)..=JobId(99)), usize::MAX).unwrap().len(), 50);
            assert_eq!(index.find_named(390).unwrap(), [390, 8_390, 16_390]);
        }
    }

    #[test]
    fn scripts_are_found_by_number_name_and_time_across_chunks() {
        let mut index = filled(&SimDisk::new(1 << 30));
        // The first chunk is read back into memory.
        index.remove(1..2);
        let all = ScriptSearch { archived: u64::MAX, most: 4, ..ScriptSearch::default() };
        let numbers = Some(NumberSet { jobs: [15].into(), arrays: [8_210].into() });
        let cases: [(ScriptSearch, &[u64]); 5] = [
            (ScriptSearch { numbers, ..all.clone() }, &[15, 8_210, 8_211, 8_212]),
            (ScriptSearch { from: 18, ..all.clone() }, &[18, 19, 20, 21]),
            (ScriptSearch { name_hashes: vec![390], ..all.clone() }, &[14, 8_014, 16_014]),
            (ScriptSearch { ended_since: Timestamp(16_384), from: 19, ..all.clone() }, &[19, 20]),
            (ScriptSearch { archived: 3, ..all }, &[16_401, 16_402]),
        ];
        for (search, expected) in cases {
            assert_eq!(Vec::from_iter(index.find_scripts(&search).unwrap().into_keys()), expected);
        }
    }

    #[test]
    fn removal_names_the_chunk_that_it_cannot_read() {
        let disk = SimDisk::new(1 << 30);
        let mut index = filled(&disk);
        disk.remove(&file_name(8_193)).unwrap();
        assert_eq!(index.remove(0..9_000), Some(8_193));
        assert_eq!(index.len(), 10);
    }

    #[test]
    fn removal_keeps_the_other_entries_of_a_chunk() {
        let disk = SimDisk::new(1 << 30);
        let mut index = filled(&disk);
        index.remove(77..78);
        assert!(!index.contains(77));
        assert_found(&index, 78);
        index.insert(77, entry(77));
        assert_eq!(disk.list().unwrap().len(), 2);
        assert_found(&index, 77);

        index.remove(0..9_000);
        index.remove(9_002..u64::MAX);
        assert_eq!(index.len(), 2);
        assert_found(&index, 9_000);
        assert!(disk.list().unwrap().is_empty());
    }
}
