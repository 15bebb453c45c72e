//! Tracks when attempts last saved a checkpoint. A job touches the file that [`FILE_VARIABLE`]
//! names whenever a checkpoint is complete, and the agent reports its modification time.
//!
//! The file is the only state, so every reader sees the same time. Disks may be slow, so the agent
//! never waits for a scan: it reports the result of the last one.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use specs::id::LeaseId;
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::Checkpoint;

use crate::attempt::files::Attempts;

/// In the environment of each task.
pub(crate) const FILE_VARIABLE: &str = "SPILLWAY_CHECKPOINT_FILE";
/// The shortest interval between scans. Many short jobs cause many reports, and not each of them
/// needs a scan.
const POLL_INTERVAL: Millis = Millis(500);

/// The result of the last scan.
#[derive(Debug, Clone, Default)]
pub(crate) struct Checkpoints {
    latest: Arc<Mutex<BTreeMap<LeaseId, Timestamp>>>,
    is_running: Arc<AtomicBool>,
    scan_at: Instant,
}

specs::collections!(Checkpoints: latest.lock());

impl Checkpoints {
    /// Starts a scan of these attempts, unless the last one is recent or still running.
    pub(crate) fn scan(
        &mut self,
        now: Instant,
        attempts: &Attempts,
        leases: impl Iterator<Item = LeaseId>,
    ) {
        if now < self.scan_at || self.is_running.swap(true, Ordering::Relaxed) {
            return;
        }
        self.scan_at = now.after(POLL_INTERVAL);
        let shared = self.clone();
        let attempts = attempts.clone();
        let leases = leases.collect::<Vec<_>>();
        let spawned = thread::Builder::new().name("checkpoints".into()).spawn(move || {
            let latest = leases
                .into_iter()
                .filter_map(|lease| Some((lease, saved_at(&attempts, lease)?)))
                .collect();
            *shared.latest.lock() = latest;
            shared.is_running.store(false, Ordering::Relaxed);
        });
        if spawned.is_err() {
            self.is_running.store(false, Ordering::Relaxed);
        }
    }

    pub(crate) fn latest(&self) -> Vec<Checkpoint> {
        let latest = self.latest.lock();
        latest.iter().map(|(lease, at)| Checkpoint { lease: *lease, at: *at }).collect()
    }
}

/// When the file was last written or touched; none if it is not there.
pub(crate) fn saved_at(attempts: &Attempts, lease: LeaseId) -> Option<Timestamp> {
    let metadata = fs::metadata(attempts.checkpoint(lease))
        .or_else(|_| fs::symlink_metadata(attempts.private_checkpoint(lease)))
        .ok()?;
    let since = metadata.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(since.as_millis()).ok().map(Timestamp)
}
