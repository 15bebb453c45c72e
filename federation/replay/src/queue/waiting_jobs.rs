//! The jobs that wait, in the order in which a rule serves them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Where a waiting job stands in the line: its grade, its key within the grade, and its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Spot<K> {
    pub(super) grade: u32,
    pub(super) key: K,
    pub(super) id: u32,
}

/// Waiting jobs by grade and, within one, by size. Jobs of one grade and size find room alike, so
/// that the first of them answers for all.
#[derive(Debug)]
pub(super) struct WaitingLine<K> {
    queues: BTreeMap<(u32, u32), BTreeSet<(K, u32)>>,
    /// By job: where it stands, and under which size.
    spots: Vec<Option<(Spot<K>, u32)>>,
}

impl<K: Ord + Copy> WaitingLine<K> {
    pub(super) fn new(jobs: usize) -> Self {
        Self { queues: BTreeMap::new(), spots: vec![None; jobs] }
    }

    /// Puts a job into the line, or elsewhere in it.
    pub(super) fn put(&mut self, spot: Spot<K>, size: u32) {
        self.remove(spot.id);
        self.queues.entry((spot.grade, size)).or_default().insert((spot.key, spot.id));
        self.spots[spot.id as usize] = Some((spot, size));
    }

    pub(super) fn remove(&mut self, id: u32) {
        let Some((spot, size)) = self.spots[id as usize].take() else { return };
        let at = (spot.grade, size);
        if let Some(queue) = self.queues.get_mut(&at) {
            queue.remove(&(spot.key, id));
            if queue.is_empty() {
                self.queues.remove(&at);
            }
        }
    }

    /// The first grade that somebody is in, from that one on.
    pub(super) fn grade_from(&self, grade: u32) -> Option<u32> {
        self.queues.range((grade, 0)..).next().map(|(&(grade, _), _)| grade)
    }

    /// The first of each size of a grade that comes after `passed`, the smallest size first.
    pub(super) fn heads(
        &self,
        grade: u32,
        passed: Option<Spot<K>>,
    ) -> impl Iterator<Item = Spot<K>> {
        let queues = self.queues.range((grade, 0)..=(grade, u32::MAX));
        let after = passed.filter(|spot| spot.grade == grade).map(|spot| (spot.key, spot.id));
        queues.filter_map(move |(_, queue)| {
            let head = match after {
                None => queue.first(),
                Some(after) => queue.range((Bound::Excluded(after), Bound::Unbounded)).next(),
            };
            head.map(|&(key, id)| Spot { grade, key, id })
        })
    }
}
