//! Finds jobs by their numbers, and records the holds, start times and write-backs of batch scripts.

use alloc::collections::BTreeSet;
use alloc::string::String;
use core::cmp::Reverse;

use specs::id::{JobId, Revision};
use specs::job::folder_sync::FolderSync;
use specs::unit::Timestamp;

use super::job::{Job, StartWait};
use super::table::{Index, Table};

specs::message! {
    /// A collection or a write-back that is due or has not ended.
    pub struct PendingSync {
        1 => kind: FolderSync,
        /// For a collection, the first element of the array.
        2 => script: JobId,
        3 => admission: Revision,
    }
}

/// The indexes of the batch scripts in the state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScriptIndex {
    /// Every job that has a number, also if it is no script.
    pub all: Index<u64, JobId>,
    /// The scripts that have not ended, or whose files are being written back.
    pub active: Index<u64, JobId>,
    /// The active scripts that have a [`StartWait`].
    pub waiting: Index<StartKey, ()>,
    /// The active scripts of each submitter and name, the latest first.
    named: Index<ScriptNameKey, JobId>,
}

specs::collections!(ScriptIndex: all, active, waiting, named);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct ScriptNameKey {
    submitter: String,
    name: String,
    number: Reverse<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StartKey {
    /// Held jobs sort last, because no time ends their wait.
    pub wait: StartWait,
    pub job: JobId,
}

/// The numbers that a request names.
#[derive(Debug, Clone, Default)]
pub struct NumberSet {
    pub jobs: BTreeSet<u64>,
    /// The arrays with these numbers are included with all their elements.
    pub arrays: BTreeSet<u64>,
}

impl ScriptIndex {
    pub(super) fn of(jobs: &Table<JobId, Job>, syncs: &Table<JobId, PendingSync>) -> Self {
        let mut index = Self::default();
        jobs.values().for_each(|job| index.insert(job));
        let write_backs = syncs.values().filter(|sync| sync.kind == FolderSync::WriteBack);
        write_backs.filter_map(|sync| jobs.get(&sync.script)).for_each(|job| index.activate(job));
        index
    }

    pub(crate) fn insert(&mut self, job: &Job) {
        let Some(number) = job.number() else { return };
        self.all.insert(number, job.id);
        if job.has_ended() {
            return;
        }
        self.activate(job);
        if let Some(wait) = &job.start_wait {
            self.waiting.insert(StartKey { wait: **wait, job: job.id }, ());
        }
    }

    pub(crate) fn activate(&mut self, job: &Job) {
        let Some(number) = job.script_number() else { return };
        self.active.insert(number, job.id);
        self.named.insert(ScriptNameKey::of(job, number), job.id);
    }

    /// Removes the job from the indexes of active scripts.
    pub(crate) fn deactivate(&mut self, job: &Job) {
        let Some(number) = job.script_number() else { return };
        self.active.remove(&number);
        self.named.remove(&ScriptNameKey::of(job, number));
        if let Some(wait) = &job.start_wait {
            self.waiting.remove(&StartKey { wait: **wait, job: job.id });
        }
    }

    /// The latest active script below that number that has the job's submitter and name.
    pub(crate) fn predecessor(&self, job: &Job, number: u64) -> Option<JobId> {
        let earlier = ScriptNameKey::of(job, number.saturating_sub(1))..=ScriptNameKey::of(job, 0);
        self.named.range(earlier).next().map(|(_, id)| *id)
    }

    /// The jobs without a hold whose start time has come.
    pub(crate) fn due(&self, at: Timestamp) -> impl Iterator<Item = JobId> {
        let keys = self.waiting.keys();
        keys.take_while(move |key| !key.wait.is_held && key.wait.until <= at).map(|key| key.job)
    }
}

impl ScriptNameKey {
    fn of(job: &Job, number: u64) -> Self {
        let name = job.script_name().unwrap_or_default();
        Self { submitter: job.submitter.clone(), name, number: Reverse(number) }
    }
}

impl Job {
    /// The number of the job, or of its array's first element. None for a job that is no batch script
    /// and was admitted before all jobs had numbers.
    #[must_use]
    pub fn array_number(&self) -> Option<u64> {
        if self.first_number != 0 {
            return Some(self.first_number);
        }
        Some(self.spec.script()?.first_number)
    }

    /// The number of this element.
    #[must_use]
    pub fn number(&self) -> Option<u64> {
        Some(self.array_number()?.saturating_add(self.array_index.into()))
    }

    /// Its `SLURM_JOB_ID`; none unless it is a batch script.
    #[must_use]
    pub fn script_number(&self) -> Option<u64> {
        Some(self.spec.script()?.number(self.array_index))
    }

    /// Its `SLURM_JOB_NAME`; none unless it is a batch script.
    #[must_use]
    pub fn script_name(&self) -> Option<String> {
        let name = self.spec.script()?.job_name;
        Some(if name.is_empty() { self.spec().name().into() } else { name })
    }

    pub fn is_held(&self) -> bool {
        self.start_wait.as_ref().is_some_and(|wait| wait.is_held)
    }
}
