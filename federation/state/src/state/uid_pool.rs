//! The records of the Unix user ids that the site has allocated to accounts.

use alloc::vec::Vec;

use specs::id::{AccountId, Revision, SiteId};
use specs::site::UidRange;

specs::message! {
    /// The identity of one of the site's own accounts. It is removed with the account.
    #[derive(Copy)]
    pub struct AccountIdentity {
        /// Zero while no id is available for it. Invariant: any other value never changes.
        1 => uid: u32,
        /// The revision at which the record was created; zero for an account that existed below
        /// `ClusterVersion::ISOLATION`. Hosts tell accounts of the same name apart by it.
        2 => generation: Revision,
    }

    /// Identifies an account of a peer.
    #[derive(PartialOrd, Ord)]
    pub struct GuestAccount {
        1 => home: SiteId,
        2 => account: AccountId,
        /// As in the home's [`AccountIdentity`].
        3 => generation: Revision,
    }

    /// The ids that were allocated, or that may have been allocated in a lost part of the log.
    #[derive(Default)]
    pub struct SpentUids {
        /// Invariant: sorted, with a gap between any two. No id ever leaves them.
        1 => ranges: Vec<UidRange>,
    }
}

impl SpentUids {
    #[must_use]
    pub fn contains(&self, uid: u32) -> bool {
        self.ranges.iter().any(|spent| spent.contains(uid))
    }

    /// The lowest id of the range that is not spent.
    pub fn next(&self, range: UidRange) -> Option<u32> {
        let spent = self.ranges.iter().find(|spent| spent.contains(range.first));
        let uid = spent.map_or(range.first, |spent| spent.last.saturating_add(1));
        range.contains(uid).then_some(uid)
    }

    /// Spends the lowest free id of the range, and returns it.
    pub(crate) fn take(&mut self, range: UidRange) -> Option<u32> {
        let uid = self.next(range)?;
        let at = self.ranges.partition_point(|spent| spent.first < uid);
        self.ranges.insert(at, UidRange { first: uid, last: uid });
        self.ranges.dedup_by(|later, earlier| {
            let is_adjacent = earlier.last.saturating_add(1) == later.first;
            if is_adjacent {
                earlier.last = later.last;
            }
            is_adjacent
        });
        Some(uid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_ranges_yield_each_id_once() {
        let mut spent = SpentUids::default();
        let narrow = UidRange { first: 1_002, last: 1_003 };
        let wide = UidRange { first: 1_000, last: 1_004 };
        let taken = [narrow, wide, narrow, narrow, wide, wide, wide].map(|range| spent.take(range));
        let expected = [1_002, 1_000, 1_003, 0, 1_001, 1_004, 0];
        assert_eq!(taken.map(Option::unwrap_or_default), expected);
        assert_eq!(spent.ranges, [wide]);
    }
}
