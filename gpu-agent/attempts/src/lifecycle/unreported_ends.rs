//! Tracks ended attempts whose outcome no controller has yet. Most are reported within
//! milliseconds. The others are synced to disk, so that they survive a power loss.

use std::collections::BTreeMap;
use std::io;
use std::thread;

use specs::id::LeaseId;
use specs::unit::{Instant, Millis};

use crate::files::Attempts;

/// An outcome that is unreported for this long is synced.
const PATIENCE: Millis = Millis(200);

#[derive(Debug, Default)]
pub struct UnreportedEnds {
    /// When each is to be synced.
    due: BTreeMap<LeaseId, Instant>,
}

specs::collections!(UnreportedEnds: due);

impl UnreportedEnds {
    /// Ends that earlier processes left.
    pub fn of(now: Instant, leases: impl Iterator<Item = LeaseId>) -> Self {
        Self { due: leases.map(|lease| (lease, now.after(PATIENCE))).collect() }
    }

    pub fn add(&mut self, now: Instant, lease: LeaseId) {
        self.due.insert(lease, now.after(PATIENCE));
    }

    /// The controllers have the outcome.
    pub fn remove(&mut self, lease: LeaseId) {
        self.due.remove(&lease);
    }

    pub fn poll_timeout(&self) -> Option<Instant> {
        self.due.values().min().copied()
    }

    /// Syncs the attempts that are due. Uses a thread, because disks are slow.
    pub fn handle_timeout(&mut self, now: Instant, attempts: &Attempts) {
        let due: Vec<LeaseId> =
            self.due.extract_if(.., |_, at| *at <= now).map(|it| it.0).collect();
        if due.is_empty() {
            return;
        }
        let attempts = attempts.clone();
        let spawned = thread::Builder::new().name("untold".into()).spawn(move || {
            for lease in due {
                sync(&attempts, lease);
            }
        });
        if let Err(error) = spawned {
            tracing::warn!(
                %error,
                "cannot start the thread that syncs the outcomes of attempts; a power failure may \
                 lose the unreported ones"
            );
        }
    }
}

fn sync(attempts: &Attempts, lease: LeaseId) {
    match attempts.sync(lease) {
        // It was refused before it had a directory.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => {
            tracing::warn!(
                %lease, %error,
                "cannot sync an attempt's outcome to disk; a power failure may lose it before it \
                 is reported"
            )
        }
        Ok(()) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ends_that_wait_are_synced_and_each_once() {
        let directory = tempfile::tempdir().unwrap();
        let mut untold = UnreportedEnds::default();
        let attempts = Attempts::below(directory.path());
        untold.add(Instant(0), LeaseId(1));
        untold.add(Instant(50), LeaseId(2));
        untold.remove(LeaseId(1));
        assert_eq!(untold.poll_timeout(), Some(Instant(50).after(PATIENCE)));
        untold.handle_timeout(Instant(200), &attempts);
        assert!(untold.poll_timeout().is_some());
        untold.handle_timeout(Instant(250), &attempts);
        assert_eq!(untold.poll_timeout(), None);
    }
}
