//! Which jobs and nodes have changed after a revision. This is in the leader's memory only, and
//! decides nothing.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use federation_state::state::table::Table;
use federation_state::state::{BucketTask, FileWait, Job, JobFiles, Lease, Node, State};
use specs::id::{JobId, LeaseId, NodeId, Revision};
use specs::wire::bucket::BucketTaskId;
use specs::wire::listing::EventPosition;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangedObject {
    Job(JobId),
    Node(NodeId),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectChange {
    pub object: ChangedObject,
    /// The position of a reader that knows this change and all before it.
    pub position: EventPosition,
}

/// The recent changes of one leader's term.
#[derive(Debug)]
pub struct ChangeLog {
    jobs: Table<JobId, Job>,
    leases: Table<LeaseId, Lease>,
    nodes: Table<NodeId, Node>,
    /// These three decide the gaps of jobs.
    job_files: Table<JobId, JobFiles>,
    file_waits: Table<JobId, FileWait>,
    ended_bucket_tasks: Table<BucketTaskId, BucketTask>,
    /// The log has all changes after `oldest`, up to `newest`, at which the tables were cloned.
    oldest: Revision,
    newest: Revision,
    batches: VecDeque<ChangeBatch>,
    /// The number of objects in all batches.
    len: usize,
    capacity: usize,
}

specs::collections!(ChangeLog: batches);

/// What has changed after the previous batch, up to `revision`. Never empty.
#[derive(Debug)]
struct ChangeBatch {
    revision: Revision,
    objects: Vec<ChangedObject>,
}

impl ChangeLog {
    /// Records the changes after this state. It forgets the oldest beyond `capacity`.
    #[must_use]
    pub fn new(state: &State, capacity: usize) -> Self {
        Self {
            jobs: state.jobs.clone(),
            leases: state.leases.clone(),
            nodes: state.nodes.clone(),
            job_files: state.job_files.clone(),
            file_waits: state.file_waits.clone(),
            ended_bucket_tasks: state.ended_bucket_tasks.clone(),
            oldest: state.revision,
            newest: state.revision,
            batches: VecDeque::new(),
            len: 0,
            capacity,
        }
    }

    /// The position of a reader that knows all recorded changes.
    #[must_use]
    pub fn end(&self) -> EventPosition {
        EventPosition { revision: self.newest, skip: 0 }
    }

    /// Records the changes up to this state. The cost is proportional to the writes.
    pub fn follow(&mut self, state: &State) {
        if state.revision <= self.newest {
            return;
        }
        let objects = Vec::from_iter(self.changed_objects(state));
        self.jobs = state.jobs.clone();
        self.leases = state.leases.clone();
        self.nodes = state.nodes.clone();
        self.job_files = state.job_files.clone();
        self.file_waits = state.file_waits.clone();
        self.ended_bucket_tasks = state.ended_bucket_tasks.clone();
        self.newest = state.revision;
        if objects.is_empty() {
            return;
        }
        self.len += objects.len();
        self.batches.push_back(ChangeBatch { revision: state.revision, objects });
        while self.len > self.capacity
            && let Some(forgotten) = self.batches.pop_front()
        {
            self.len -= forgotten.objects.len();
            self.oldest = forgotten.revision;
        }
    }

    fn changed_objects(&self, state: &State) -> BTreeSet<ChangedObject> {
        let mut changed = BTreeSet::new();
        state.jobs.diff(&self.jobs, |id, job| {
            // The move of an ended job to the archive changes nothing for a reader.
            if job.is_some() || self.jobs.get(id).is_some_and(|before| !before.has_ended()) {
                changed.insert(ChangedObject::Job(*id));
            }
        });
        state.nodes.diff(&self.nodes, |id, _| {
            changed.insert(ChangedObject::Node(id.clone()));
        });
        // A lease holds the phase of its job, and the CPUs and the memory of its nodes.
        state.leases.diff(&self.leases, |id, lease| {
            let Some(lease) = lease.or_else(|| self.leases.get(id)) else { return };
            if state.is_own(&lease.home) {
                changed.insert(ChangedObject::Job(lease.job));
            }
            changed.extend(lease.parts.iter().map(|part| ChangedObject::Node(part.node.clone())));
        });
        changed.extend(self.changed_gaps(state).into_iter().map(ChangedObject::Job));
        changed
    }

    /// The jobs whose gaps may have changed without a change of the job.
    fn changed_gaps(&self, state: &State) -> Vec<JobId> {
        let mut jobs = Vec::new();
        state.job_files.diff(&self.job_files, |id, record| {
            let Some((record, before)) = record.zip(self.job_files.get(id)) else { return };
            let has_new_loss = record.carried_gap_count() != before.carried_gap_count();
            if record.discarded != before.discarded || record.lost != before.lost || has_new_loss {
                jobs.push(*id);
            }
        });
        state.file_waits.diff(&self.file_waits, |id, wait| {
            let has_ended = state.jobs.get(id).is_none_or(Job::has_ended);
            jobs.extend((wait.is_none() && has_ended).then_some(*id));
        });
        state
            .ended_bucket_tasks
            .diff(&self.ended_bucket_tasks, |id, task| jobs.extend(task.and(id.job)));
        jobs
    }

    /// The first `limit` changes after a position. `None` if the log does not reach back to it, or
    /// if it lies in the future.
    #[must_use]
    pub fn after(&self, mut position: EventPosition, limit: usize) -> Option<Vec<ObjectChange>> {
        if !(self.oldest..=self.newest).contains(&position.revision) {
            return None;
        }
        let mut changes = Vec::new();
        let first = self.batches.partition_point(|batch| batch.revision <= position.revision);
        for batch in self.batches.range(first..) {
            let rest = batch.objects.get(usize::try_from(position.skip).ok()?..)?;
            for object in rest {
                if changes.len() == limit {
                    return Some(changes);
                }
                position.skip += 1;
                if position.skip == batch.objects.len() as u64 {
                    position = EventPosition { revision: batch.revision, skip: 0 };
                }
                changes.push(ObjectChange { object: object.clone(), position });
            }
        }
        Some(changes)
    }
}
