//! The agent's background work on the files of attempts: it indexes, uploads, syncs and deletes
//! them, and scans them for activity. Nothing here blocks on the disk.

use fabric_quic::env::Env;
use gpu_agent_attempts::files::Attempts;
use gpu_agent_attempts::job_files::JobFiles;
use gpu_agent_attempts::lifecycle::activity::ActivityScanner;
use gpu_agent_attempts::lifecycle::cleanup::Cleaner;
use gpu_agent_attempts::lifecycle::unreported_ends::UnreportedEnds;
use gpu_agent_attempts::output::disk_cleanup::Sweeper;
use gpu_agent_attempts::output::logs::LogIndex;
use gpu_agent_attempts::protocol::{Assignment, ExitRecord};
use specs::id::{LeaseId, SiteId};
use specs::unit::{Instant, Timestamp};
use specs::wire::failure::GpuFault;

use crate::metrics::Metrics;
use crate::output::upload::Uploader;

pub(super) struct AttemptStore {
    files: Attempts,
    pub(super) scanner: ActivityScanner,
    log_index: LogIndex,
    uploads: Uploader,
    /// Ended attempts whose standard error may still get a line about their last checkpoint.
    open_logs: Vec<LeaseId>,
    unreported: UnreportedEnds,
    sweeper: Sweeper,
    cleaner: Cleaner,
    pub(super) job_files: JobFiles,
}

specs::collections!(AttemptStore: scanner, log_index, uploads, open_logs, unreported, job_files);

impl AttemptStore {
    /// `unreported` are the attempts that ended under earlier processes and are not reported yet.
    pub(super) fn new(
        now: Instant,
        files: Attempts,
        log_index: LogIndex,
        uploads: Uploader,
        cleaner: Cleaner,
        job_files: JobFiles,
        unreported: impl Iterator<Item = LeaseId>,
    ) -> Self {
        Self {
            files,
            scanner: ActivityScanner::default(),
            log_index,
            uploads,
            open_logs: Vec::new(),
            unreported: UnreportedEnds::of(now, unreported),
            sweeper: Sweeper::new(now),
            cleaner,
            job_files,
        }
    }

    /// Makes the attempt's output readable, and begins to upload it.
    pub(super) fn handle_start(&mut self, assignment: &Assignment) {
        self.log_index.begin(assignment);
        self.uploads.handle_start(assignment);
    }

    /// See [`Uploader::awaiting_homes`].
    pub(super) fn awaiting_homes(&self) -> Vec<SiteId> {
        self.uploads.awaiting_homes()
    }

    /// True until the output of all ended attempts has been uploaded.
    pub(super) fn has_unsent_output(&self) -> bool {
        !self.open_logs.is_empty() || self.uploads.is_busy()
    }

    /// Marks the attempt's output as complete, uploads it, and deletes its temporary files.
    pub(super) fn handle_exit(&mut self, lease: LeaseId, exit: &ExitRecord) {
        self.cleaner.clean(lease);
        if self.job_files.may_discard(lease) {
            return self.open_logs.push(lease);
        }
        self.log_index.end(lease);
        if exit.is_silent {
            self.uploads.cancel(lease);
        } else {
            self.uploads.handle_end(lease);
        }
    }

    /// Completes the output of the attempts whose last checkpoint has been handled.
    pub(super) fn close_logs(&mut self) {
        for lease in self.open_logs.extract_if(.., |lease| !self.job_files.may_discard(*lease)) {
            self.log_index.end(lease);
            self.uploads.handle_end(lease);
        }
    }

    /// Schedules a sync of the attempt's outcome, unless a controller receives it first.
    pub(super) fn add_unreported(&mut self, now: Instant, lease: LeaseId) {
        self.unreported.add(now, lease);
    }

    /// Records that the controllers have the attempt's outcome.
    pub(super) fn forget(&mut self, env: &Env, lease: LeaseId) {
        self.unreported.remove(lease);
        let files = self.files.clone();
        env.spawn(async move {
            if let Err(error) = files.forget(lease).await {
                // The next lifetime then reports it once more.
                tracing::warn!(
                    %lease, %error,
                    "cannot mark an attempt's outcome as reported; the agent will report it again \
                     after a restart"
                );
            }
        });
    }

    pub(super) fn sync_unreported(&mut self, now: Instant) {
        self.unreported.handle_timeout(now, &self.files);
    }

    /// When [`AttemptStore::sync_unreported`] is next due.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.unreported.poll_timeout()
    }

    /// Deletes old output, if that is due.
    pub(super) fn sweep(&mut self, now: Instant, wall: Timestamp, metrics: &Metrics) {
        self.sweeper.handle_timeout(now, wall, &self.files, &self.log_index, &metrics.disk_free);
    }

    /// See [`ActivityScanner::scan`].
    pub(super) fn scan(&mut self, env: &Env, started: impl Iterator<Item = (LeaseId, Timestamp)>) {
        self.scanner.scan(env.clock.now(), env.clock.wall(), &self.files, started);
    }

    /// Stores the fault for the agent's next process.
    pub(super) fn add_gpu_fault(&self, env: &Env, fault: GpuFault) {
        let files = self.files.clone();
        env.spawn(async move {
            if let Err(error) = files.write_gpu_fault(&fault).await {
                tracing::debug!(lease = %fault.lease, %error, "cannot store a GPU's fault");
            }
        });
    }

    /// See [`Uploader::flush`].
    pub(super) async fn flush_uploads(&mut self) {
        self.close_logs();
        self.uploads.flush().await;
    }
}
