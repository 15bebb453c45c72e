//! Groups of equal queued jobs. The jobs of a group have the same account, priority and placement
//! request, so a rule that blocks one blocks all. A plan evaluates a group once, however large it
//! is.
//!
//! # Invariants
//! * The groups are derived from the state's queue, in time linear in the changes. New jobs are
//!   added in bounded batches, because the whole queue is new to a new leader.
//! * Every queued job is in one group. Jobs of different arrays are in different groups if their
//!   arrays limit the number of running jobs.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};

use specs::id::{JobId, Revision};
use specs::job::packed::PackedSpec;
use specs::unit::Millis;

use crate::state::charge::is_own;
use crate::state::index::QueueKey;
use crate::state::table::Index;
use crate::state::{Job, State};

/// The maximum number of queued jobs that one `follow` adds. The controller does nothing else
/// meanwhile, and its followers start an election after 250 ms. A batch takes a tenth of that.
const BATCH_MAX: usize = 8_192;

/// The number of a group. Invariant: no number is used twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct GroupId(u64);

#[derive(Debug, Clone, Default)]
pub(crate) struct JobGroups {
    /// The queue as of the last `follow`.
    seen: Index<QueueKey, Millis>,
    /// Newly queued jobs that are in no group yet. They may have left the queue since.
    new: VecDeque<QueueKey>,
    last: GroupId,
    /// By the encoded fields that the jobs of a group share.
    by_common: BTreeMap<Arc<[u8]>, GroupId>,
    group_of: BTreeMap<JobId, GroupId>,
    members: BTreeMap<GroupId, GroupMembers>,
    /// The first job of each group.
    heads: BTreeMap<QueueKey, GroupId>,
    /// The groups of jobs without GPUs.
    cpu_groups: BTreeSet<GroupId>,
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
    // A removed account blocks all jobs except those of its own user.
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
    /// Applies the changes of the queue since the last call, or one batch of them. Returns false if
    /// some queued jobs are still in no group.
    pub(crate) fn follow(&mut self, state: &State) -> bool {
        let changes = state.queue.changes(&mut self.seen);
        for key in changes.keys {
            if state.queue.contains(&key) {
                self.new.push_back(key);
            } else {
                self.remove(&key);
            }
        }
        let count = self.new.len().min(BATCH_MAX);
        let batch: Vec<QueueKey> = self.new.drain(..count).collect();
        self.add_batch(state, batch);
        !self.is_behind()
    }

    pub(crate) fn follow_all(&mut self, state: &State) {
        while !self.follow(state) {}
    }

    /// True if some queued jobs are in no group yet.
    pub(crate) fn is_behind(&self) -> bool {
        !self.new.is_empty()
    }

    fn add_batch(&mut self, state: &State, batch: Vec<QueueKey>) {
        // The jobs of an array are adjacent and share their spec.
        let mut last: Option<(Revision, &PackedSpec, GroupId)> = None;
        for key in batch {
            // The job may have left the queue since.
            if !state.queue.contains(&key) {
                continue;
            }
            // A changed time limit moves the job to another group.
            self.remove(&key);
            let Some(job) = state.jobs.get(&key.job) else { continue };
            let known = last.filter(|(order, spec, group)| {
                *order == key.order && spec.is_same(&job.spec) && self.members.contains_key(group)
            });
            let group = match known {
                Some((_, _, group)) => group,
                None => self.group(&key, job),
            };
            last = Some((key.order, &job.spec, group));
            self.add(key, group);
        }
    }

    /// Finds or creates the job's group.
    fn group(&mut self, key: &QueueKey, job: &Job) -> GroupId {
        let common = common(key, job);
        if let Some(known) = self.by_common.get(common.as_slice()) {
            return *known;
        }
        self.last.0 += 1;
        let group = self.last;
        let common = Arc::<[u8]>::from(common);
        self.by_common.insert(common.clone(), group);
        self.members.insert(group, GroupMembers { common, jobs: BTreeSet::new() });
        if job.spec.is_cpu_only() {
            self.cpu_groups.insert(group);
        }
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
            self.cpu_groups.remove(&group);
        }
    }

    /// How many groups there are.
    pub(crate) fn len(&self) -> usize {
        self.heads.len()
    }

    /// True if a job without GPUs is queued.
    pub(crate) fn has_cpu_jobs(&self) -> bool {
        !self.cpu_groups.is_empty()
    }

    /// The first job of the queue; it is the first of its group.
    pub(crate) fn first_head(&self) -> Option<(&QueueKey, GroupId)> {
        self.heads.first_key_value().map(|(key, group)| (key, *group))
    }

    /// The next job after `key` that is the first of its group.
    pub(crate) fn head_after(&self, key: &QueueKey) -> Option<(&QueueKey, GroupId)> {
        let next = self.heads.range::<QueueKey, _>((Excluded(key), Unbounded)).next();
        next.map(|(key, group)| (key, *group))
    }

    /// The next job of the group after `key`.
    pub(crate) fn next_alike(&self, key: &QueueKey, group: GroupId) -> Option<&QueueKey> {
        let members = self.members.get(&group)?;
        members.jobs.range::<QueueKey, _>((Excluded(key), Unbounded)).next()
    }

    /// Lists entries that contradict the state. Linear in the queue: for tests and simulation.
    pub(crate) fn violations(&mut self, state: &State) -> Vec<String> {
        self.follow_all(state);
        let mut rebuilt = Self::default();
        rebuilt.follow_all(state);
        let is_same = self.member_sets() == rebuilt.member_sets()
            && self.heads.keys().eq(rebuilt.heads.keys())
            && self.group_of.keys().eq(rebuilt.group_of.keys())
            && self.cpu_groups.len() == rebuilt.cpu_groups.len()
            && self.by_common.len() == self.members.len();
        if is_same { Vec::new() } else { alloc::vec!["the groups of jobs are others".into()] }
    }

    /// The groups without their numbers, which depend on history.
    fn member_sets(&self) -> BTreeSet<&GroupMembers> {
        self.members.values().collect()
    }
}
