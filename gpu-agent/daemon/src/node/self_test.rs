//! Tests whether new attempts can start on this node: its disk is writable, and processes start. If
//! not, each report includes the reason, and the site places nothing new here.
//!
//! ```text
//!   a probe every few seconds ─┐
//!   a failed start ────────────┴─▶ trouble ─▶ NodeReport ─▶ the site places jobs elsewhere
//! ```

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::thread;

use rustix::io::Errno;
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::{Cause, Ending, NodeTrouble, Outcome};
use tokio::sync::Notify;

use crate::attempt::files::Attempts;
use crate::node;
use crate::output::disk_cleanup;
use crate::output::logs::Shelf;

/// How often the disk is probed.
const LOOK_SPAN: Millis = Millis(5_000);
/// A disk that takes longer for one small file counts as hung.
const ANSWER_SPAN: Millis = Millis(60_000);
/// The pause after a failed start. It doubles until a start succeeds.
const PAUSE_MIN: Millis = Millis(10_000);
const PAUSE_MAX: Millis = Millis(300_000);

/// The state of the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Disk {
    Good,
    Full,
    ReadOnly,
    Unwritable,
}

impl Disk {
    fn of(looked: &io::Result<()>) -> Self {
        match looked.as_ref().err().map(Errno::from_io_error) {
            None => Self::Good,
            Some(Some(Errno::NOSPC | Errno::DQUOT)) => Self::Full,
            Some(Some(Errno::ROFS)) => Self::ReadOnly,
            Some(Some(_) | None) => Self::Unwritable,
        }
    }

    fn why(self) -> Option<&'static str> {
        match self {
            Self::Good => None,
            Self::Full => Some("its disk is full"),
            Self::ReadOnly => Some("its disk is read-only"),
            Self::Unwritable => Some("its disk cannot be written"),
        }
    }
}

/// The result of the last probe, shared with the thread that runs it.
#[derive(Debug, Default)]
struct DiskLook {
    disk: AtomicU8,
    is_looking: AtomicBool,
}

impl DiskLook {
    fn disk(&self) -> Disk {
        let all = [Disk::Good, Disk::Full, Disk::ReadOnly, Disk::Unwritable];
        let found = self.disk.load(Ordering::Relaxed);
        all.into_iter().find(|disk| *disk as u8 == found).unwrap_or(Disk::Unwritable)
    }

    /// Returns true if the state has changed.
    fn set(&self, disk: Disk) -> bool {
        self.disk.swap(disk as u8, Ordering::Relaxed) != disk as u8
    }
}

/// Tracks the conditions that prevent new attempts from starting here.
#[derive(Debug)]
pub(crate) struct Soundness {
    attempts: Attempts,
    shelf: Shelf,
    /// Notified when the state of the disk changes.
    wake: Arc<Notify>,
    seen: Arc<DiskLook>,
    looked_at: Option<Instant>,
    /// The end of the pause after a failed start, and the reason for the failure.
    resting: Option<(Instant, String)>,
    pause: Millis,
}

impl Soundness {
    pub(crate) fn new(attempts: Attempts, shelf: Shelf, wake: Arc<Notify>) -> Self {
        let seen = Arc::default();
        Self { attempts, shelf, wake, seen, looked_at: None, resting: None, pause: PAUSE_MIN }
    }

    /// Frees disk space and probes the disk when that is due. Uses a thread, because a disk may
    /// hang.
    pub(crate) fn tend(&mut self, now: Instant, wall: Timestamp) {
        let is_due = self.looked_at.is_none_or(|at| now.since(at) >= LOOK_SPAN);
        if !is_due || self.seen.is_looking.swap(true, Ordering::Relaxed) {
            return;
        }
        self.looked_at = Some(now);
        let attempts = self.attempts.clone();
        let seen = self.seen.clone();
        let wake = self.wake.clone();
        let shelf = self.shelf.clone();
        let spawned = thread::Builder::new().name("disk".into()).spawn(move || {
            disk_cleanup::make(&attempts, &shelf, wall);
            let has_changed = seen.set(Disk::of(&attempts.probe()));
            seen.is_looking.store(false, Ordering::Relaxed);
            if has_changed {
                wake.notify_one();
            }
        });
        if spawned.is_err() {
            self.seen.is_looking.store(false, Ordering::Relaxed);
        }
    }

    /// An attempt has ended. If this node refused it, it would refuse others too.
    pub(crate) fn learn(&mut self, now: Instant, outcome: &Outcome) {
        if outcome.ending != Ending::Refused {
            return;
        }
        match outcome.cause() {
            Some(Cause::Disk) => {
                if self.seen.disk() == Disk::Good {
                    self.seen.set(Disk::Full);
                }
                self.looked_at = Some(now);
            }
            Some(Cause::Start) => {
                self.resting = Some((now.after(self.pause), outcome.detail.clone()));
                self.pause = Millis(self.pause.0.saturating_mul(2)).min(PAUSE_MAX);
            }
            Some(
                Cause::Exit
                | Cause::TimeLimit
                | Cause::Directory
                | Cause::Site
                | Cause::Recalled
                | Cause::Evicted
                | Cause::Dependency
                | Cause::Reservation
                | Cause::Node
                | Cause::Lease,
            )
            | None => {}
        }
    }

    /// An attempt has started.
    pub(crate) fn learn_start(&mut self) {
        self.resting = None;
        self.pause = PAUSE_MIN;
    }

    /// Why nothing new can start here; none if it can.
    pub(crate) fn trouble(&self, now: Instant) -> Option<NodeTrouble> {
        let is_hanging = self.seen.is_looking.load(Ordering::Relaxed)
            && self.looked_at.is_some_and(|at| now.since(at) >= ANSWER_SPAN);
        if is_hanging {
            return Some(node::trouble(Cause::Disk, "its disk does not answer"));
        }
        if let Some(why) = self.seen.disk().why() {
            return Some(node::trouble(Cause::Disk, why));
        }
        let (until, why) = self.resting.as_ref()?;
        (now < *until).then(|| node::trouble(Cause::Start, why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn soundness(directory: &tempfile::TempDir) -> Soundness {
        let attempts = Attempts::below(directory.path());
        attempts.create_all().unwrap();
        Soundness::new(attempts, Shelf::default(), Arc::default())
    }

    fn cause(soundness: &Soundness, now: u64) -> Option<Cause> {
        let trouble = soundness.trouble(Instant(now));
        trouble.and_then(|trouble| Cause::from_number(trouble.cause_number))
    }

    #[test]
    fn failed_start_pauses_new_attempts_with_backoff() {
        let directory = tempfile::tempdir().unwrap();
        let mut soundness = soundness(&directory);
        assert_eq!(cause(&soundness, 0), None);
        let refused = Outcome::of(Ending::Refused, "cannot fork").by(Cause::Start);
        soundness.learn(Instant(0), &refused);
        assert_eq!(cause(&soundness, PAUSE_MIN.0 - 1), Some(Cause::Start));
        assert_eq!(cause(&soundness, PAUSE_MIN.0), None);
        soundness.learn(Instant(0), &refused);
        assert_eq!(cause(&soundness, PAUSE_MIN.0), Some(Cause::Start), "twice as long");
        soundness.learn_start();
        assert_eq!(cause(&soundness, 0), None);
    }

    #[test]
    fn job_errors_are_not_node_trouble() {
        let directory = tempfile::tempdir().unwrap();
        let mut soundness = soundness(&directory);
        for outcome in [
            Outcome::of(Ending::Refused, "no such directory").by(Cause::Directory),
            Outcome::of(Ending::Refused, "its GPU is sick"),
            Outcome::exited(1, 0),
        ] {
            soundness.learn(Instant(0), &outcome);
        }
        assert_eq!(cause(&soundness, 0), None);
    }

    #[test]
    fn disk_is_full_until_a_probe_succeeds() {
        let directory = tempfile::tempdir().unwrap();
        let mut soundness = soundness(&directory);
        let refused = Outcome::of(Ending::Refused, "no space left").by(Cause::Disk);
        soundness.learn(Instant(0), &refused);
        assert_eq!(cause(&soundness, 0), Some(Cause::Disk));
        assert!(soundness.attempts.probe().is_ok(), "there is room for a probe");
        soundness.seen.set(Disk::of(&soundness.attempts.probe()));
        assert_eq!(cause(&soundness, 0), None);
    }

    #[test]
    fn unwritable_disk_reports_its_reason() {
        let failed = |errno: Errno| Disk::of(&Err(errno.into())).why();
        assert_eq!(failed(Errno::NOSPC), Some("its disk is full"));
        assert_eq!(failed(Errno::ROFS), Some("its disk is read-only"));
        assert_eq!(failed(Errno::IO), Some("its disk cannot be written"));
    }
}
