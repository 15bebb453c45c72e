//! Divides a directory that exceeds the limits of one folder among several.

use std::collections::{BTreeMap, BTreeSet};

use super::SHARED_BLOCK_BYTES;
use crate::block::BLOCK_BYTES_MAX;
use crate::manifest::{BLOCKS_MAX, ENTRIES_MAX, Entry, EntryKind, LISTING_BYTES_MAX};
use crate::path;

/// The encoded size of an entry without its path and its target is below this.
const ENTRY_BYTES: usize = 80;

/// An estimate of how much of each limit some entries take.
#[derive(Default)]
struct FolderLoad {
    entries: usize,
    listing_bytes: u64,
    large_blocks: u64,
    small_bytes: u64,
}

/// `entries` are those of a finished scan. Each file is in one part, and each part has the
/// directories above its entries. There is at least one part.
#[must_use]
pub fn split(entries: Vec<Entry>) -> Vec<Vec<Entry>> {
    let mut parts = Vec::new();
    let mut open = Vec::new();
    let mut load = FolderLoad::default();
    for entry in entries {
        load.add(&entry);
        if load.is_full() && !open.is_empty() {
            parts.push(std::mem::take(&mut open));
            load = FolderLoad::default();
            load.add(&entry);
        }
        open.push(entry);
    }
    parts.push(open);
    if parts.len() > 1 {
        repeat_directories(&mut parts);
    }
    parts
}

fn repeat_directories(parts: &mut [Vec<Entry>]) {
    let mut earlier: BTreeMap<Vec<u8>, Entry> = BTreeMap::new();
    for part in parts {
        let needed: BTreeSet<&[u8]> =
            part.iter().flat_map(|it| path::ancestors(&it.path.0)).collect();
        let repeated: Vec<Entry> =
            needed.into_iter().filter_map(|it| earlier.get(it)).cloned().collect();
        let directories = part.iter().filter(|entry| entry.kind == EntryKind::Directory);
        earlier.extend(directories.map(|entry| (entry.path.0.clone(), entry.clone())));
        part.splice(..0, repeated);
    }
}

impl FolderLoad {
    fn add(&mut self, entry: &Entry) {
        self.entries += 1;
        self.listing_bytes += (ENTRY_BYTES + entry.path.0.len() + entry.target.0.len()) as u64;
        if entry.bytes < SHARED_BLOCK_BYTES {
            self.small_bytes += entry.bytes;
        } else {
            // A large file also ends the block of the small files before it.
            self.large_blocks += entry.bytes.div_ceil(BLOCK_BYTES_MAX as u64) + 1;
        }
    }

    /// The other half of each limit is for repeated directories, and for errors of the estimate.
    fn is_full(&self) -> bool {
        self.entries > ENTRIES_MAX / 2
            || self.listing_bytes > LISTING_BYTES_MAX / 2
            || self.large_blocks + self.small_bytes / SHARED_BLOCK_BYTES > BLOCKS_MAX as u64 / 2
    }
}

#[cfg(test)]
mod tests {
    use specs::codec::Blob;

    use super::*;

    /// A size of zero stands for a directory.
    fn parts(sizes_gib: &[(&str, u64)]) -> Vec<Vec<String>> {
        let entries = sizes_gib.iter().map(|(path, gib)| Entry {
            path: Blob(path.as_bytes().to_vec()),
            kind: if *gib == 0 { EntryKind::Directory } else { EntryKind::File },
            mode: 0o755,
            bytes: gib << 30,
            digest: None,
            target: Blob::default(),
            modified: 0,
        });
        let parts = split(entries.collect());
        parts.iter().map(|part| part.iter().map(|it| path::display(&it.path.0)).collect()).collect()
    }

    #[test]
    fn a_directory_within_the_limits_stays_whole() {
        assert_eq!(parts(&[("a", 0), ("a/x", 300), ("b", 300)]), [["a", "a/x", "b"]]);
    }

    #[test]
    fn each_part_has_the_directories_of_all_its_files_in_order() {
        let found = parts(&[("a", 0), ("a.1", 500), ("a.2", 500), ("a/b", 0), ("a/b/x", 1_200)]);
        assert_eq!(found, [&["a", "a.1"][..], &["a", "a.2", "a/b"], &["a", "a/b", "a/b/x"]]);
    }
}
