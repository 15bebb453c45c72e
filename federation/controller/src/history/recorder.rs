//! The histories in memory, together with their files.

use std::path::Path;

use federation_core::{Principal, State};
use parking_lot::Mutex;
use specs::id::{AccountId, JobId};
use specs::unit::Timestamp;
use specs::wire::client::{HistoryQuery, HistoryView, series};

use super::file::HistoryFile;
use super::jobs::{JobHistories, JobSamples};
use super::samples::{History, Sample};

pub(crate) struct Recorder {
    history: Mutex<History>,
    file: Mutex<HistoryFile>,
    jobs: Mutex<JobHistories>,
    jobs_file: Mutex<HistoryFile>,
}

impl Recorder {
    /// Reads what is intact of the files in a data directory.
    pub(crate) fn open(dir: &Path) -> Self {
        let (file, history) = HistoryFile::open(dir.join("history"), History::record);
        let (jobs_file, jobs) = HistoryFile::open(dir.join("job-history"), JobHistories::record);
        Self {
            history: Mutex::new(history),
            file: Mutex::new(file),
            jobs: Mutex::new(jobs),
            jobs_file: Mutex::new(jobs_file),
        }
    }

    /// Blocks on the disk.
    pub(super) fn record(&self, state: &State, sample: &Sample) {
        let mut file = self.file.lock();
        let mut history = self.history.lock();
        let has_forgotten = history.forget_purged(state);
        history.record(sample);
        let write = file.prepare(&*history, sample, has_forgotten);
        drop(history);
        file.write(&write);
    }

    /// Blocks on the disk. While an earlier write hangs, the samples are dropped.
    pub(super) fn record_jobs(&self, samples: &JobSamples) {
        let Some(mut file) = self.jobs_file.try_lock() else { return };
        let mut jobs = self.jobs.lock();
        jobs.record(samples);
        let write = file.prepare(&*jobs, samples, false);
        drop(jobs);
        file.write(&write);
    }

    pub(super) fn view_of_jobs(&self, ids: &[JobId]) -> HistoryView {
        self.jobs.lock().view(ids)
    }

    pub(super) fn samples_after(&self, at: Timestamp) -> usize {
        self.history.lock().samples_after(at)
    }

    /// The series that the principal may see.
    pub(super) fn view(
        &self,
        state: &State,
        principal: &Principal,
        query: &HistoryQuery,
        now: Timestamp,
    ) -> HistoryView {
        let history = self.history.lock();
        history.view(query, now, |name| is_visible(state, &history, principal, name))
    }
}

/// The series of an account that was purged since the last sample belongs to its former owner.
fn is_visible(state: &State, history: &History, principal: &Principal, name: &str) -> bool {
    let Some(account) = name.strip_prefix(series::ACCOUNT) else { return true };
    account.parse::<AccountId>().is_ok_and(|account| {
        principal.sees_account(&account) && !history.awaits_purge(state, &account)
    })
}
