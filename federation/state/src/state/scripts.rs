//! Finds batch scripts by their numbers, and records their holds and start times.

use alloc::collections::BTreeSet;
use alloc::string::String;
use core::cmp::Reverse;

use specs::id::JobId;
use specs::unit::Timestamp;

use super::job::{Job, StartWait};
use super::table::{Index, Table};

/// The indexes of the batch scripts in the state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScriptIndex {
    pub all: Index<u64, JobId>,
    /// The scripts that have not ended.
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
    pub(super) fn of(jobs: &Table<JobId, Job>) -> Self {
        let mut index = Self::default();
        jobs.values().for_each(|job| index.insert(job));
        index
    }

    pub(crate) fn insert(&mut self, job: &Job) {
        let Some(number) = job.script_number() else { return };
        self.all.insert(number, job.id);
        if job.has_ended() {
            return;
        }
        self.active.insert(number, job.id);
        self.named.insert(ScriptNameKey::of(job, number), job.id);
        if let Some(wait) = &job.start_wait {
            self.waiting.insert(StartKey { wait: **wait, job: job.id }, ());
        }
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
