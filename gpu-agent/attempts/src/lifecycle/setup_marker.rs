//! An empty file whose name has the phase of an attempt's setup step. The supervisor renames it,
//! which needs no disk space. The agent reads it, also after a restart.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use specs::id::LeaseId;
use specs::job::setup::SetupPhase;
use specs::unit::Timestamp;

use super::checkpoints::modified_at;
use crate::files::{Attempts, touch};

/// The phases in their order. None follows the start of the tasks.
const PHASES: [Option<SetupPhase>; 3] =
    [Some(SetupPhase::Running), Some(SetupPhase::Waiting), None];

/// The times of files advance in ticks of at most 10 ms.
const FILE_TIME_TICK: Duration = Duration::from_millis(11);

#[derive(Clone)]
pub(crate) struct SetupMarker {
    directory: PathBuf,
}

#[derive(Clone, Copy)]
pub(crate) struct MarkedPhase {
    /// None once the tasks start.
    pub(crate) phase: Option<SetupPhase>,
    pub(crate) since: Timestamp,
}

impl SetupMarker {
    pub(crate) fn of(attempts: &Attempts, lease: LeaseId) -> Self {
        Self { directory: attempts.path(lease) }
    }

    pub(crate) fn create(&self) -> io::Result<()> {
        File::create(self.path(Some(SetupPhase::Running))).map(drop)
    }

    pub(crate) fn advance(&self, from: SetupPhase, to: Option<SetupPhase>) -> io::Result<()> {
        let path = self.path(Some(from));
        if to.is_none() {
            std::thread::sleep(FILE_TIME_TICK);
        }
        touch(&File::open(&path)?)?;
        fs::rename(path, self.path(to))
    }

    /// None if the attempt has no setup step.
    pub(crate) fn read(&self) -> Option<MarkedPhase> {
        PHASES.into_iter().find_map(|phase| {
            let since = modified_at(&fs::metadata(self.path(phase)).ok()?)?;
            Some(MarkedPhase { phase, since })
        })
    }

    /// A time in nanoseconds since 1970 that separates the step's files from those of the tasks. Zero
    /// without a step, and the latest time if the tasks have not started.
    pub(crate) fn end_time(&self) -> u64 {
        let Ok(marker) = fs::metadata(self.path(None)) else {
            return self.read().map_or(0, |_| u64::MAX);
        };
        marker.mtime().unsigned_abs() * 1_000_000_000 + marker.mtime_nsec().unsigned_abs()
    }

    fn path(&self, phase: Option<SetupPhase>) -> PathBuf {
        self.directory.join(format!("setup-{}", phase.map_or("done", SetupPhase::as_str)))
    }
}
