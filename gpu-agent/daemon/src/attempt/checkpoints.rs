//! When attempts last saved their work: a job touches the file that [`FILE_VARIABLE`] names whenever a
//! checkpoint of it is whole, and its agent tells when that was.
//!
//! The file is the evidence: whoever looks, and however often, sees the same. Disks may be slow, so the
//! agent never waits for a look; it tells what the last one saw.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::UNIX_EPOCH;

use specs::id::LeaseId;
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::Checkpoint;

use crate::attempt::files::Attempts;

/// In the environment of each task.
pub(crate) const FILE_VARIABLE: &str = "SPILLWAY_CHECKPOINT_FILE";
/// Between two looks. Many short jobs make many reports, and each needs no look.
const LOOK_SPAN: Millis = Millis(500);

/// The state at the last look.
#[derive(Debug, Clone, Default)]
pub(crate) struct Checkpoints {
    seen: Arc<Mutex<BTreeMap<LeaseId, Timestamp>>>,
    is_looking: Arc<AtomicBool>,
    look_at: Instant,
}

impl Checkpoints {
    /// Looks at the files of these attempts, unless a look was a moment ago or has not come back yet.
    pub(crate) fn look(
        &mut self,
        now: Instant,
        attempts: &Attempts,
        leases: impl Iterator<Item = LeaseId>,
    ) {
        if now < self.look_at || self.is_looking.swap(true, Ordering::Relaxed) {
            return;
        }
        self.look_at = now.after(LOOK_SPAN);
        let it = self.clone();
        let attempts = attempts.clone();
        let leases = leases.collect::<Vec<_>>();
        let look = move || {
            let saved = |lease| Some((lease, saved_at(&attempts, lease)?));
            let seen = leases.into_iter().filter_map(saved).collect();
            *it.seen.lock().unwrap_or_else(PoisonError::into_inner) = seen;
            it.is_looking.store(false, Ordering::Relaxed);
        };
        if thread::Builder::new().name("checkpoints".into()).spawn(look).is_err() {
            self.is_looking.store(false, Ordering::Relaxed);
        }
    }

    pub(crate) fn seen(&self) -> Vec<Checkpoint> {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.iter().map(|(lease, at)| Checkpoint { lease: *lease, at: *at }).collect()
    }
}

/// When the file was last written or touched; none if it is not there.
pub(crate) fn saved_at(attempts: &Attempts, lease: LeaseId) -> Option<Timestamp> {
    let told = fs::metadata(attempts.checkpoint(lease)).ok()?;
    let since = told.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(since.as_millis()).ok().map(Timestamp)
}
