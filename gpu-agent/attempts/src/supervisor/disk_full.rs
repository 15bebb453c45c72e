//! Detects whether the disk was full while the tasks ran. Tasks that are not isolated write to
//! their logs directly, so a full disk truncates their output, and only their supervisor can notice.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use specs::unit::Millis;

use super::pause;
use crate::files::Attempts;

const POLL_INTERVAL: Millis = Millis(500);

/// Cheap to clone; clones share their state.
#[derive(Clone)]
pub(super) struct DiskFullWatch {
    attempts: Attempts,
    was_full: Arc<AtomicBool>,
    is_watched: Arc<AtomicBool>,
}

impl DiskFullWatch {
    pub(super) fn below(directory: &Path) -> Self {
        let attempts = Attempts::below(directory);
        Self { attempts, was_full: Arc::default(), is_watched: Arc::default() }
    }

    /// Starts to watch the disk for an attempt. Uses a thread, because a disk may hang.
    pub(super) fn watch(&self) {
        self.was_full.store(false, Ordering::Relaxed);
        if self.is_watched.swap(true, Ordering::Relaxed) {
            return;
        }
        let flag = self.was_full.clone();
        let disk = self.attempts.clone();
        // Without the thread, the final check in `was_full` still works.
        let _ = thread::Builder::new().name("room".into()).spawn(move || {
            loop {
                flag.fetch_or(disk.is_full(), Ordering::Relaxed);
                pause(&mut [], POLL_INTERVAL);
            }
        });
    }

    /// True if some output may be missing. To be called when all tasks have ended.
    pub(super) fn was_full(&self) -> bool {
        self.was_full.load(Ordering::Relaxed) || self.attempts.is_full()
    }
}
