//! Enforces the disk limit of an attempt by measuring its work folder and temporary directories.
//!
//! While the disk is nearly full, an attempt is also limited to its share of the space that was free
//! when it started. That holds whatever it has requested, because no space is reserved. What its
//! account's cache folder has gained since then counts against that share.
//!
//! Its output counts against that share too. Output is trimmed instead of ending the job, and already
//! when half of that free space is gone.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::Duration;

use fabric_quic::env::Env;
use gpu_agent_machine::process_table;
use specs::id::LeaseId;
use specs::job::files::WORK_FOLDER;
use specs::job::setup::CACHE_FOLDER;
use specs::unit::Millis;
use specs::wire::agent::{Cause, LogStream, Outcome};

use super::limits::MILLION;
use crate::cache::account_cache::{AccountCaches, HeldCache};
use crate::files::Attempts;
use crate::lifecycle::exceeded_limit::exceeded;
use crate::output::disk_cleanup::{OUTPUT_BYTES_MIN, keep_tail, shorten_ended, stored_bytes};
use crate::protocol::Assignment;
use crate::system::directory_tree::{DEPTH_MAX, DiskUsage};

const POLL_INTERVAL: Millis = Millis(250);
/// The pause after a measurement is this many times its duration.
const PAUSE_FACTOR: u64 = 10;
/// The lower limit of a share. Smaller users are not the reason for a full disk.
const SHARE_BYTES_MIN: u64 = 16 << 20;

/// Measures on a thread, because a disk may hang. The thread ends when this is dropped.
pub(super) struct DiskLimit {
    meter: Arc<DiskMeter>,
    thread: Option<Thread>,
}

pub(crate) struct DiskMeter {
    attempts: Attempts,
    lease: LeaseId,
    requested_bytes: Option<u64>,
    share_bytes: u64,
    /// Includes the space that was reclaimed for its output.
    free_at_start: AtomicU64,
    /// The size of its files at the last measurement.
    file_bytes: AtomicU64,
    logs: Vec<PathBuf>,
    /// Its logs are copied to other files, so only their writer knows when they may be trimmed.
    has_output_files: bool,
    has_container: bool,
    cache: Option<Arc<HeldCache>>,
    violation: OnceLock<Outcome>,
    is_stopped: AtomicBool,
}

impl DiskLimit {
    pub(super) fn new(
        attempts: &Attempts,
        assignment: &Assignment,
        share_ppm: u64,
        cache: Option<Arc<HeldCache>>,
    ) -> Self {
        let spec = &assignment.launch.spec;
        let free_at_start = attempts.disk_free().unwrap_or(u64::MAX);
        let share = free_at_start / MILLION * share_ppm;
        let logs = (0..spec.tasks_per_node).flat_map(|task| {
            [LogStream::Stdout, LogStream::Stderr]
                .map(|it| attempts.output(assignment.lease, task, it))
        });
        let meter = Arc::new(DiskMeter {
            attempts: attempts.clone(),
            lease: assignment.lease,
            requested_bytes: (spec.disk_mib > 0).then_some(u64::from(spec.disk_mib) << 20),
            // A job with the whole node has to reach its share before the disk is full.
            share_bytes: (share / 10 * 9).max(SHARE_BYTES_MIN),
            free_at_start: AtomicU64::new(free_at_start),
            file_bytes: AtomicU64::new(0),
            logs: logs.collect(),
            has_output_files: !spec.output_files.stdout.is_empty()
                || !spec.output_files.stderr.is_empty(),
            has_container: spec.container.is_some(),
            cache,
            violation: OnceLock::new(),
            is_stopped: AtomicBool::new(false),
        });
        Self { meter, thread: None }
    }

    pub(super) fn watch(&mut self, env: &Env) -> io::Result<()> {
        let meter = self.meter.clone();
        let env = env.clone();
        let thread = thread::Builder::new().name("disk-limit".into());
        self.thread = Some(thread.spawn(move || meter.run(&env))?.thread().clone());
        Ok(())
    }

    pub(super) fn meter(&self) -> Arc<DiskMeter> {
        self.meter.clone()
    }

    /// The result of the measurements so far. Never blocks.
    pub(super) fn violation(&self) -> Option<Outcome> {
        self.meter.violation.get().cloned()
    }

    /// Measures once more, for a job that has ended between two measurements.
    pub(super) fn final_violation(&self) -> Option<Outcome> {
        self.violation().or_else(|| self.meter.measure())
    }
}

impl Drop for DiskLimit {
    fn drop(&mut self) {
        self.meter.is_stopped.store(true, Ordering::Relaxed);
        if let Some(thread) = &self.thread {
            thread.unpark();
        }
    }
}

impl DiskMeter {
    /// Shortens the output of ended attempts. A series of jobs would fill the disk before the agent's
    /// next cleanup.
    pub(crate) fn reclaim_space(&self) {
        shorten_ended(&self.attempts);
        self.free_at_start.fetch_max(self.attempts.disk_free().unwrap_or(0), Ordering::Relaxed);
    }

    /// The limit that the output exceeds, if any. Tasks that are writing also have to leave as much
    /// space free as their output takes.
    pub(crate) fn exceeded_output_limit(&self) -> Option<u64> {
        let limit = self.output_share().min(self.scarce_space()?).max(OUTPUT_BYTES_MIN);
        (self.output_bytes() > limit).then_some(limit)
    }

    /// The free space, if the share limits the output.
    fn scarce_space(&self) -> Option<u64> {
        let free = self.attempts.disk_free()?;
        (free < self.free_at_start.load(Ordering::Relaxed) / 2 || self.attempts.is_nearly_full())
            .then_some(free)
    }

    fn output_bytes(&self) -> u64 {
        self.logs.iter().map(|log| stored_bytes(log)).sum()
    }

    /// What its files leave of its share.
    fn output_share(&self) -> u64 {
        self.share_bytes
            .saturating_sub(self.file_bytes.load(Ordering::Relaxed))
            .max(OUTPUT_BYTES_MIN)
    }

    /// Trims the logs to half of `bytes_max`. Short logs stay complete. Returns false if the file
    /// system has no holes.
    pub(crate) fn trim_output(&self, bytes_max: u64) -> bool {
        let each = bytes_max / 2 / self.logs.len().max(1) as u64;
        self.logs.iter().all(|log| keep_tail(log, each).is_ok())
    }

    fn run(&self, env: &Env) {
        let mut pause = POLL_INTERVAL;
        loop {
            thread::park_timeout(Duration::from_millis(pause.0));
            if self.is_stopped.load(Ordering::Relaxed) {
                return;
            }
            let begun = env.clock.now();
            if let Some(outcome) = self.measure() {
                self.violation.get_or_init(|| outcome);
                return;
            }
            pause = Millis(env.clock.now().since(begun).0 * PAUSE_FACTOR).max(POLL_INTERVAL);
        }
    }

    fn measure(&self) -> Option<Outcome> {
        let is_nearly_full = self.attempts.is_nearly_full();
        let output_bytes = self.scarce_space().map_or(0, |_| self.output_bytes());
        if self.requested_bytes.is_none() && !is_nearly_full && output_bytes <= OUTPUT_BYTES_MIN {
            return None;
        }
        let work = self.attempts.work(self.lease);
        let mut usage = DiskUsage::default();
        usage.add_tree(&work);
        usage.add_tree(&self.attempts.private(self.lease));
        let workdir = self.attempts.container(self.lease).map(|container| container.workdir);
        add_deleted_files(&mut usage, &work, workdir.as_deref());
        self.file_bytes.store(usage.bytes, Ordering::Relaxed);
        if !self.has_output_files && output_bytes > self.output_share() {
            self.trim_output(self.output_share());
        }
        if usage.is_too_deep {
            let detail = format!("its directories are nested more than {DEPTH_MAX} deep");
            return Some(exceeded(Cause::DiskLimit, detail));
        }
        if let Some(limit) = self.requested_bytes.filter(|limit| usage.bytes > *limit) {
            return Some(self.over_limit(usage.bytes, limit, "; raise `spec.resources.disk`"));
        }
        if is_nearly_full { self.exceeded_share(usage) } else { None }
    }

    fn exceeded_share(&self, mut usage: DiskUsage) -> Option<Outcome> {
        AccountCaches::beside(&self.attempts).free_space();
        let own_bytes = usage.bytes;
        if let Some(cache) = &self.cache {
            usage.add_changed(&cache.files, cache.since);
        }
        let mut remark = ", its share of a disk that is nearly full".to_owned();
        let cached_mib = (usage.bytes - own_bytes) >> 20;
        if usage.is_too_deep {
            remark += "; its account's cache folder is nested too deep to be measured";
        } else if cached_mib > 0 {
            remark += &format!("; {cached_mib} MiB of that are in its account's cache folder");
        }
        let is_exceeded = usage.bytes > self.share_bytes || usage.is_too_deep;
        (is_exceeded && self.attempts.is_nearly_full())
            .then(|| self.over_limit(usage.bytes, self.share_bytes, &remark))
    }

    fn over_limit(&self, used_bytes: u64, limit_bytes: u64, remark: &str) -> Outcome {
        let used = used_bytes.div_ceil(1 << 20);
        let limit = limit_bytes >> 20;
        let other = if self.has_container { "the files of its container" } else { "/tmp" };
        let detail = format!(
            "its work folder and {other} used {used} MiB, but its limit is {limit} MiB{remark}"
        );
        exceeded(Cause::DiskLimit, detail)
    }
}

/// Adds the deleted files that tasks hold open, as `tmpfile` does. Other file systems are not
/// queried, because they may hang. `workdir` is present for a container; see [`ContainerRecord`].
///
/// [`ContainerRecord`]: crate::files::ContainerRecord
fn add_deleted_files(usage: &mut DiskUsage, work: &Path, workdir: Option<&str>) {
    let Ok(disk) = rustix::fs::stat(work) else { return };
    let overlaid = workdir.filter(|path| !path.is_empty());
    let roots =
        [WORK_FOLDER, CACHE_FOLDER, "/tmp", "/var/tmp"].into_iter().chain(overlaid).map(Path::new);
    let roots: Vec<&Path> = roots.chain([work]).collect();
    for process in process_table::own_descendants(&process_table::processes()) {
        // The `/tmp` of a container is in its writable layer.
        let layers = workdir.map(|_| "").into_iter().chain(overlaid.map(|_| WORK_FOLDER));
        let layers =
            layers.flat_map(|it| rustix::fs::stat(format!("/proc/{}/root{it}", process.pid)));
        let devices: Vec<_> = layers.map(|layer| layer.st_dev).chain([disk.st_dev]).collect();
        let descriptors = fs::read_dir(format!("/proc/{}/fd", process.pid)).into_iter().flatten();
        for descriptor in descriptors.flatten().map(|entry| entry.path()) {
            let target: PathBuf = fs::read_link(&descriptor).unwrap_or_default();
            if target.to_string_lossy().ends_with(" (deleted)")
                && roots.iter().any(|root| target.starts_with(root))
                && let Ok(file) = rustix::fs::stat(&descriptor)
                && devices.contains(&file.st_dev)
                && file.st_nlink == 0
            {
                usage.add_file(&file);
            }
        }
    }
}
