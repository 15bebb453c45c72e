//! Removes what isolated attempts leave behind: their temporary directories, the work folder of one
//! that exceeded its disk limit, and the cgroups of a supervisor that was killed.

use std::collections::BTreeSet;
use std::io;
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::Duration;

use specs::id::LeaseId;
use specs::wire::agent::Cause;

use crate::attempt::directory_tree;
use crate::attempt::files::Attempts;
use crate::attempt::isolation::cgroup;

/// A cgroup is busy for a moment after its last process was killed.
const CGROUP_TRIES: u32 = 20;
const CGROUP_PAUSE: Duration = Duration::from_millis(25);

/// Works on a thread, because deleting a large directory takes long.
pub(crate) struct Cleaner {
    ended: Sender<LeaseId>,
}

impl Cleaner {
    /// Begins with all attempts but the running ones. Their cgroups are gone when this returns.
    pub(crate) fn start(attempts: &Attempts, running: &BTreeSet<LeaseId>) -> io::Result<Self> {
        let (ended, queue) = mpsc::channel();
        let cleaner = Self { ended };
        for lease in attempts.leases()?.into_iter().filter(|lease| !running.contains(lease)) {
            remove_cgroups(attempts, lease);
            cleaner.clean(lease);
        }
        let attempts = attempts.clone();
        thread::Builder::new().name("cleaner".into()).spawn(move || {
            for lease in queue {
                remove_cgroups(&attempts, lease);
                if let Err(error) = remove_files(&attempts, lease) {
                    tracing::warn!(%lease, %error, "cannot delete the files of an attempt");
                }
            }
        })?;
        Ok(cleaner)
    }

    /// To be called when no process of the attempt is left.
    pub(crate) fn clean(&self, lease: LeaseId) {
        // The thread ends only after this value is dropped.
        let _ = self.ended.send(lease);
    }
}

fn remove_files(attempts: &Attempts, lease: LeaseId) -> io::Result<()> {
    attempts.remove_private(lease)?;
    // Otherwise the agent would free a full disk by deleting the older output of other jobs.
    if attempts.exit(lease).is_some_and(|exit| exit.outcome.cause() == Some(Cause::DiskLimit)) {
        directory_tree::remove(&attempts.work(lease))?;
    }
    Ok(())
}

fn remove_cgroups(attempts: &Attempts, lease: LeaseId) {
    let record = attempts.cgroup_record(lease);
    for _ in 1..CGROUP_TRIES {
        if cgroup::remove(&record).is_ok() {
            return;
        }
        thread::sleep(CGROUP_PAUSE);
    }
    if let Err(error) = cgroup::remove(&record) {
        tracing::warn!(%lease, %error, "cannot remove the cgroup of an attempt");
    }
}
