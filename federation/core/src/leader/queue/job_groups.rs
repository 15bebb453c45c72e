//! Queued jobs in groups. The jobs of a group have the same account and priority and ask for the same
//! places, so a rule that keeps one of them from starting keeps all: a plan asks once for each group,
//! however many jobs it has.
//!
//! # Invariants
//! * The groups follow from the state's queue. Following costs as much as was written to the queue; of
//!   what came to it only so much is taken in at a time, since a new leader finds all of it new.
//! * Every queued job is in one group. Jobs of different arrays are in different groups if their
//!   arrays limit how many jobs run.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};

use specs::id::{JobId, Revision};
use specs::packed::PackedSpec;
use specs::unit::Millis;

use crate::state::charge::is_own;
use crate::state::index::QueueKey;
use crate::state::table::Index;
use crate::state::{Job, State};

/// Queued jobs that are taken in at a time. While it does that, a controller does nothing else, and after a
/// quarter of a second the others elect another leader; this takes a tenth of that.
const TAKEN_IN_MAX: usize = 8_192;

/// The number of a group. Invariant: no number is used twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct GroupId(u64);

#[derive(Debug, Clone, Default)]
pub(crate) struct JobGroups {
    /// The queue that the groups follow from.
    seen: Index<QueueKey, Millis>,
    /// Newly queued jobs that are in no group yet. It may have left the queue since.
    new: VecDeque<QueueKey>,
    last: GroupId,
    /// By what the jobs of a group have in common, as bytes.
    by_common: BTreeMap<Arc<[u8]>, GroupId>,
    group_of: BTreeMap<JobId, GroupId>,
    members: BTreeMap<GroupId, GroupMembers>,
    /// The first job of each group.
    heads: BTreeMap<QueueKey, GroupId>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct GroupMembers {
    common: Arc<[u8]>,
    /// Invariant: not empty.
    jobs: BTreeSet<QueueKey>,
}

fn common(key: &QueueKey, job: &Job) -> Vec<u8> {
    let spec = &job.spec;
    let mut bytes = key.rank.to_be_bytes().to_vec();
    bytes.extend_from_slice(key.account.as_str().as_bytes());
    bytes.push(0);
    // An account that was removed holds back all jobs but those of its own user.
    bytes.push(u8::from(is_own(&key.account, &job.submitter)));
    let limit = spec.array_running_max();
    bytes.extend_from_slice(&limit.to_be_bytes());
    if limit > 0 {
        bytes.extend_from_slice(&key.order.0.to_be_bytes());
    }
    bytes.extend_from_slice(&spec.place_bytes());
    bytes
}

impl JobGroups {
    /// Takes over what was written to the queue since the last time, or a part of it. False if more is
    /// left, which the groups know nothing of.
    pub(crate) fn follow(&mut self, state: &State) -> bool {
        let changes = state.queue.changes(&mut self.seen);
        for key in changes.keys {
            if state.queue.contains(&key) {
                self.new.push_back(key);
            } else {
                self.remove(&key);
            }
        }
        let count = self.new.len().min(TAKEN_IN_MAX);
        let new: Vec<QueueKey> = self.new.drain(..count).collect();
        self.take_in(state, new);
        !self.is_behind()
    }

    pub(crate) fn follow_all(&mut self, state: &State) {
        while !self.follow(state) {}
    }

    /// True if some queued jobs are in no group yet.
    pub(crate) fn is_behind(&self) -> bool {
        !self.new.is_empty()
    }

    fn take_in(&mut self, state: &State, new: Vec<QueueKey>) {
        // The jobs of an array stand one after the other and share their spec.
        let mut last: Option<(Revision, &PackedSpec, GroupId)> = None;
        for key in new {
            // It may have left the queue since.
            if !state.queue.contains(&key) {
                continue;
            }
            // Its time limit may have been changed, and with that its group.
            self.remove(&key);
            let Some(job) = state.jobs.get(&key.job) else { continue };
            let known = last.filter(|(order, spec, group)| {
                *order == key.order && spec.is_same(&job.spec) && self.members.contains_key(group)
            });
            let group = known.map_or_else(|| self.group(common(&key, job)), |known| known.2);
            last = Some((key.order, &job.spec, group));
            self.add(key, group);
        }
    }

    /// The group of that; a new one if there is none.
    fn group(&mut self, common: Vec<u8>) -> GroupId {
        if let Some(known) = self.by_common.get(common.as_slice()) {
            return *known;
        }
        self.last.0 += 1;
        let group = self.last;
        let common = Arc::<[u8]>::from(common);
        self.by_common.insert(common.clone(), group);
        self.members.insert(group, GroupMembers { common, jobs: BTreeSet::new() });
        group
    }

    fn add(&mut self, key: QueueKey, group: GroupId) {
        let Some(members) = self.members.get_mut(&group) else { return };
        self.group_of.insert(key.job, group);
        if members.jobs.first().is_none_or(|first| key < *first) {
            if let Some(first) = members.jobs.first() {
                self.heads.remove(first);
            }
            self.heads.insert(key.clone(), group);
        }
        members.jobs.insert(key);
    }

    fn remove(&mut self, key: &QueueKey) {
        let Some(group) = self.group_of.remove(&key.job) else { return };
        let Some(members) = self.members.get_mut(&group) else { return };
        members.jobs.remove(key);
        let was_first = self.heads.remove(key).is_some();
        if let Some(first) = members.jobs.first() {
            if was_first {
                self.heads.insert(first.clone(), group);
            }
        } else {
            self.by_common.remove(&members.common);
            self.members.remove(&group);
        }
    }

    /// How many groups there are.
    pub(crate) fn len(&self) -> usize {
        self.heads.len()
    }

    /// The first job of the queue; it is the first of its group.
    pub(crate) fn first_head(&self) -> Option<(&QueueKey, GroupId)> {
        self.heads.first_key_value().map(|(key, group)| (key, *group))
    }

    /// The next job after a key that is the first of its group.
    pub(crate) fn head_after(&self, key: &QueueKey) -> Option<(&QueueKey, GroupId)> {
        let next = self.heads.range::<QueueKey, _>((Excluded(key), Unbounded)).next();
        next.map(|(key, group)| (key, *group))
    }

    /// The next job of the group after a key.
    pub(crate) fn next_alike(&self, key: &QueueKey, group: GroupId) -> Option<&QueueKey> {
        let members = self.members.get(&group)?;
        members.jobs.range::<QueueKey, _>((Excluded(key), Unbounded)).next()
    }

    /// Entries that do not follow from the state. Linear in the queue: for tests and for simulation.
    pub(crate) fn violations(&mut self, state: &State) -> Vec<String> {
        self.follow_all(state);
        let mut again = Self::default();
        again.follow_all(state);
        let all = |it: &Self| -> BTreeSet<GroupMembers> { it.members.values().cloned().collect() };
        let heads = |it: &Self| -> Vec<QueueKey> { it.heads.keys().cloned().collect() };
        let is_same = all(self) == all(&again)
            && heads(self) == heads(&again)
            && self.group_of.keys().eq(again.group_of.keys())
            && self.by_common.len() == self.members.len();
        if is_same { Vec::new() } else { alloc::vec!["the groups of jobs are others".into()] }
    }
}
