//! The waiting jobs, in the order in which a policy serves them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The position of a job in the queue: its grade, its key within the grade, and its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position<K> {
    pub(super) grade: u32,
    pub(super) key: K,
    pub(super) id: u32,
}

/// Waiting jobs by grade and size. Jobs of one grade and size fit in the same places, so only the
/// first of them has to be tried.
#[derive(Debug)]
pub(super) struct WaitingJobs<K> {
    queues: BTreeMap<(u32, u32), BTreeSet<Position<K>>>,
    /// The position and the size of each waiting job, by id.
    positions: Vec<Option<(Position<K>, u32)>>,
}

impl<K: Ord + Copy> WaitingJobs<K> {
    pub(super) fn new(jobs: usize) -> Self {
        Self { queues: BTreeMap::new(), positions: vec![None; jobs] }
    }

    /// Inserts a job, or moves it if it is already waiting.
    pub(super) fn insert(&mut self, position: Position<K>, size: u32) {
        self.remove(position.id);
        self.queues.entry((position.grade, size)).or_default().insert(position);
        self.positions[position.id as usize] = Some((position, size));
    }

    pub(super) fn remove(&mut self, id: u32) {
        let Some((position, size)) = self.positions[id as usize].take() else { return };
        let key = (position.grade, size);
        if let Some(queue) = self.queues.get_mut(&key) {
            queue.remove(&position);
            if queue.is_empty() {
                self.queues.remove(&key);
            }
        }
    }

    /// The lowest grade with a waiting job that is at least `grade`.
    pub(super) fn first_grade_from(&self, grade: u32) -> Option<u32> {
        self.queues.range((grade, 0)..).next().map(|(&(grade, _), _)| grade)
    }

    /// For each size in a grade, the first job behind `after`. The smallest size is first.
    pub(super) fn heads(
        &self,
        grade: u32,
        after: Option<Position<K>>,
    ) -> impl Iterator<Item = Position<K>> {
        let queues = self.queues.range((grade, 0)..=(grade, u32::MAX));
        let after = after.filter(|position| position.grade == grade);
        queues.filter_map(move |(_, queue)| match after {
            None => queue.first().copied(),
            Some(after) => queue.range((Bound::Excluded(after), Bound::Unbounded)).next().copied(),
        })
    }
}
