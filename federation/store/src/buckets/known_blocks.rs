//! Remembers which blocks earlier imports have made of which versions of objects.

use std::collections::BTreeMap;
use std::mem::take;

use fabric_files::pack::planned::BlockDigests;
use specs::job::files::Digest;

/// The size of one generation: about a million small objects, or 700 GiB of large ones.
const GENERATION_BYTES: usize = 32 << 20;
/// The size of an entry without its digests.
const ENTRY_BYTES: usize = 150;

/// An entry is forgotten after two generations without an import that has it.
#[derive(Default)]
pub(super) struct KnownBlocks {
    recent: BTreeMap<Digest, BlockDigests>,
    recent_bytes: usize,
    older: BTreeMap<Digest, BlockDigests>,
}

specs::collections!(KnownBlocks: recent, older);

impl KnownBlocks {
    pub(super) fn get(&self, source: &Digest) -> Option<BlockDigests> {
        self.recent.get(source).or_else(|| self.older.get(source)).cloned()
    }

    pub(super) fn insert(&mut self, source: Digest, digests: BlockDigests) {
        let bytes = ENTRY_BYTES + size_of_val(digests.pieces.as_slice());
        if self.recent.insert(source, digests).is_none() {
            self.recent_bytes += bytes;
        }
        if self.recent_bytes > GENERATION_BYTES {
            self.older = take(&mut self.recent);
            self.recent_bytes = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use fabric_files::block::BlockRef;

    use super::*;

    #[test]
    fn the_oldest_entries_are_forgotten_at_the_limit() {
        let mut known = KnownBlocks::default();
        for number in 0..4 {
            let pieces = vec![Digest::default(); GENERATION_BYTES / 64];
            known.insert(Digest([number; 32]), BlockDigests { block: BlockRef::of(b"a"), pieces });
        }
        assert!(known.get(&Digest([1; 32])).is_none());
        assert!(known.get(&Digest([2; 32])).is_some());
    }
}
