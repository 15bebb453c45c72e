//! Tests whether the disk had room for all that the tasks wrote. They write to it without help, so
//! a full disk cuts their output off, and only their supervisor can tell.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use specs::unit::Millis;

use super::pause;
use crate::attempt::files::Attempts;

const LOOK_SPAN: Millis = Millis(500);

/// Cheap to clone; all clones are one.
#[derive(Clone)]
pub(super) struct Room {
    attempts: Attempts,
    was_full: Arc<AtomicBool>,
    is_watched: Arc<AtomicBool>,
}

impl Room {
    pub(super) fn below(directory: &Path) -> Self {
        let attempts = Attempts::below(directory);
        Self { attempts, was_full: Arc::default(), is_watched: Arc::default() }
    }

    /// Begins to look at the disk for an attempt; on a thread of its own, for a disk may hang.
    pub(super) fn watch(&self) {
        self.was_full.store(false, Ordering::Relaxed);
        if self.is_watched.swap(true, Ordering::Relaxed) {
            return;
        }
        let flag = self.was_full.clone();
        let disk = self.attempts.clone();
        let look = move || {
            loop {
                flag.fetch_or(disk.is_full(), Ordering::Relaxed);
                pause(&mut [], LOOK_SPAN);
            }
        };
        // Without the thread, the last look still tells.
        let _ = thread::Builder::new().name("room".into()).spawn(look);
    }

    /// True if some output may be missing. For when all tasks have ended.
    pub(super) fn was_full(&self) -> bool {
        self.was_full.load(Ordering::Relaxed) || self.attempts.is_full()
    }
}
