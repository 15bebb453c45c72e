//! Tracks when running attempts last wrote output, touched their progress file, or saved a
//! checkpoint.
//!
//! The files are the only durable state, so a restart of the agent resets nothing. Disks may be
//! slow, so the agent never waits for a scan: it reports the result of the last one.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use parking_lot::Mutex;
use specs::id::LeaseId;
use specs::job::progress::PROGRESS_RESOLUTION;
use specs::job::setup::SetupPhase;
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::{Checkpoint, LogStream};
use specs::wire::failure::AttemptActivity;

use super::checkpoints::{modified_at, saved_at};
use super::setup_marker::SetupMarker;
use crate::files::Attempts;

/// Names the progress file in the environment of each task.
pub(crate) const PROGRESS_VARIABLE: &str = "SPILLWAY_PROGRESS_FILE";
/// The shortest interval between scans.
const INTERVAL_MIN: Millis = Millis(PROGRESS_RESOLUTION.0 / 2);

#[derive(Debug, Default)]
pub struct ActivityScanner {
    latest: Arc<Mutex<BTreeMap<LeaseId, ScannedAttempt>>>,
    thread: Option<JoinHandle<()>>,
    scanned_at: Instant,
}

specs::collections!(ActivityScanner: latest.lock());

#[derive(Debug, Clone, Copy, Default)]
struct ScannedAttempt {
    tasks: u32,
    setup: Option<SetupPhase>,
    start: LastChange,
    output: LastChange,
    touch: LastChange,
    checkpoint: LastChange,
}

/// A wall-clock time, and how long it has not changed. Only the first scan compares it with the wall
/// clock, so that a step of that clock is no stall.
#[derive(Debug, Clone, Copy, Default)]
struct LastChange {
    at: Option<Timestamp>,
    age: Option<Millis>,
}

#[derive(Debug, Clone, Copy)]
enum ScanTime {
    First(Timestamp),
    After(Millis),
}

impl ActivityScanner {
    /// Starts a scan if one is due. `started` has the running attempts, with their start times.
    pub fn scan(
        &mut self,
        now: Instant,
        wall: Timestamp,
        attempts: &Attempts,
        started: impl Iterator<Item = (LeaseId, Timestamp)>,
    ) {
        let elapsed = now.since(self.scanned_at);
        if elapsed < INTERVAL_MIN || self.thread.as_ref().is_some_and(|it| !it.is_finished()) {
            return;
        }
        self.scanned_at = now;
        let started: BTreeMap<LeaseId, Timestamp> = started.collect();
        if started.is_empty() {
            return self.latest.lock().clear();
        }
        let latest = self.latest.clone();
        let attempts = attempts.clone();
        let spawned = thread::Builder::new().name("activity".into()).spawn(move || {
            let mut scanned = BTreeMap::new();
            for (lease, started_at) in started {
                let before = latest.lock().get(&lease).copied();
                let time = before.map_or(ScanTime::First(wall), |_| ScanTime::After(elapsed));
                let mut attempt = before.unwrap_or_default();
                attempt.read_files(&attempts, lease, started_at, time);
                scanned.insert(lease, attempt);
            }
            *latest.lock() = scanned;
        });
        self.thread = spawned.ok();
    }

    pub fn checkpoints(&self) -> Vec<Checkpoint> {
        let latest = self.latest.lock();
        latest
            .iter()
            .filter_map(|(lease, it)| Some(Checkpoint { lease: *lease, at: it.checkpoint.at? }))
            .collect()
    }

    pub fn activity(&self) -> Vec<AttemptActivity> {
        let latest = self.latest.lock();
        let all = latest.iter().map(|(lease, attempt)| AttemptActivity {
            lease: *lease,
            since_start: attempt.start.age.unwrap_or_default(),
            since_output: attempt.output.age,
            since_touch: attempt.touch.age,
            since_checkpoint: attempt.checkpoint.age,
            setup: attempt.setup,
        });
        all.collect()
    }
}

impl ScannedAttempt {
    fn read_files(
        &mut self,
        attempts: &Attempts,
        lease: LeaseId,
        started_at: Timestamp,
        time: ScanTime,
    ) {
        if self.tasks == 0 {
            self.tasks = attempts.record(lease).map_or(0, |record| record.tasks);
        }
        let logs = (0..self.tasks).flat_map(|task| {
            [LogStream::Stdout, LogStream::Stderr]
                .map(|stream| attempts.output(lease, task, stream))
        });
        let written = logs.filter_map(|path| fs::metadata(path).ok()).filter(|log| log.len() > 0);
        let mut written_at = written.filter_map(|log| modified_at(&log)).max();
        let marked = SetupMarker::of(attempts, lease).read();
        self.setup = marked.and_then(|it| it.phase);
        let start = Some(marked.map_or(started_at, |it| it.since));
        if self.setup.is_some() {
            // A setup step may be silent for as long as tasks may take for their first progress.
            return self.start.update(start.max(written_at), time);
        }
        // The step's last output may reach the log a moment after its end.
        written_at.take_if(|at| marked.is_some_and(|it| at.since(it.since) < INTERVAL_MIN));
        self.start.update(start, time);
        self.output.update(written_at, time);
        // A full disk drops the output of tasks that do make progress.
        if attempts.is_full() {
            self.output.age = Some(Millis::ZERO);
        }
        let touched = fs::symlink_metadata(attempts.progress(lease))
            .or_else(|_| fs::symlink_metadata(attempts.private_progress(lease)));
        self.touch.update(touched.ok().as_ref().and_then(modified_at), time);
        self.checkpoint.update(saved_at(attempts, lease), time);
    }
}

impl LastChange {
    fn update(&mut self, at: Option<Timestamp>, time: ScanTime) {
        self.age = match time {
            ScanTime::First(wall) => at.map(|at| wall.since(at)),
            ScanTime::After(_) if at != self.at => Some(Millis::ZERO),
            ScanTime::After(elapsed) => self.age.map(|age| age.plus(elapsed)),
        };
        self.at = at;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_survives_a_restart_and_any_change_resets_it() {
        let mut change = LastChange::default();
        change.update(Some(Timestamp(5_000)), ScanTime::First(Timestamp(9_000)));
        change.update(Some(Timestamp(5_000)), ScanTime::After(Millis(1_000)));
        assert_eq!(change.age, Some(Millis(5_000)));
        change.update(Some(Timestamp(1)), ScanTime::After(Millis(1_000)));
        assert_eq!(change.age, Some(Millis::ZERO));
    }
}
