//! Removes what attempts leave behind: their temporary directories, the work folder of one that
//! exceeded its disk limit, and the cgroups, secret files and spare sandbox of a killed supervisor.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use specs::id::LeaseId;

use crate::files::Attempts;
use crate::isolation::cgroup;
use crate::job_files;
use crate::system::directory_tree;
use crate::task::secrets;

/// A cgroup is busy for a moment after its last process was killed.
const CGROUP_TRIES: u32 = 20;
const CGROUP_PAUSE: Duration = Duration::from_millis(25);
/// Temporary directories without files are removed when no attempt has ended for this long. On a
/// disk mounted with `discard`, each removal delays the writes of starting attempts.
const QUIET_SPAN: Duration = Duration::from_millis(250);
/// The most attempts whose removal is deferred.
const DEFERRED_MAX: usize = 4_096;
/// An attempt with more temporary directories is not deferred.
const DEFERRED_DIRECTORIES_MAX: usize = 4;

/// Works on a thread, because deleting a large directory takes long.
pub struct Cleaner {
    ended: Sender<LeaseId>,
}

impl Cleaner {
    /// Begins with all attempts but the running ones. Their cgroups and all spare sandboxes are gone
    /// when this returns.
    pub fn start(attempts: &Attempts, running: &BTreeSet<LeaseId>) -> io::Result<Self> {
        let (ended, queue) = mpsc::channel();
        let cleaner = Self { ended };
        for lease in attempts.leases()?.into_iter().filter(|lease| !running.contains(lease)) {
            remove_cgroups(&attempts.path(lease));
            remove_secrets(attempts, lease);
            cleaner.clean(lease);
        }
        for spare in attempts.spares() {
            remove_spare(&spare);
        }
        let attempts = attempts.clone();
        thread::Builder::new().name("cleaner".into()).spawn(move || run(&attempts, &queue))?;
        Ok(cleaner)
    }

    /// To be called when no process of the attempt is left.
    pub fn clean(&self, lease: LeaseId) {
        // The thread ends only after this value is dropped.
        let _ = self.ended.send(lease);
    }
}

fn run(attempts: &Attempts, queue: &Receiver<LeaseId>) {
    let mut deferred = Vec::new();
    let mut timeout = Duration::MAX;
    loop {
        timeout = match queue.recv_timeout(timeout) {
            Ok(lease) => {
                remove_cgroups(&attempts.path(lease));
                remove_secrets(attempts, lease);
                if deferred.len() < DEFERRED_MAX && can_wait(attempts, lease) {
                    deferred.push(lease);
                } else {
                    remove_leftovers(attempts, lease);
                }
                QUIET_SPAN
            }
            Err(RecvTimeoutError::Timeout) => match deferred.pop() {
                Some(lease) => {
                    remove_leftovers(attempts, lease);
                    Duration::ZERO
                }
                None => Duration::MAX,
            },
            Err(RecvTimeoutError::Disconnected) => return,
        };
    }
}

/// True if only empty directories have to be removed.
fn can_wait(attempts: &Attempts, lease: LeaseId) -> bool {
    directory_tree::has_only_directories(&attempts.private(lease), DEFERRED_DIRECTORIES_MAX)
        && attempts.exit(lease).is_some_and(|exit| exit.outcome.is_success())
}

fn remove_leftovers(attempts: &Attempts, lease: LeaseId) {
    if let Err(error) = remove_files(attempts, lease) {
        tracing::warn!(
            %lease, %error,
            "cannot delete the files of an attempt; they keep using disk space"
        );
    }
}

fn remove_secrets(attempts: &Attempts, lease: LeaseId) {
    if let Err(error) = secrets::remove_unisolated(&attempts.path(lease)) {
        tracing::warn!(
            %lease, %error,
            "cannot delete the secret files of an attempt; they stay in /dev/shm"
        );
    }
}

fn remove_files(attempts: &Attempts, lease: LeaseId) -> io::Result<()> {
    attempts.remove_private(lease)?;
    // Otherwise the agent would free a full disk by deleting the older output of other jobs.
    if attempts.has_exceeded_disk_limit(lease) && !job_files::is_saving_notebook(attempts, lease) {
        directory_tree::remove(&attempts.work(lease))?;
    }
    Ok(())
}

/// Removes the spare sandbox of a supervisor that will start no attempt.
pub(crate) fn remove_spare(directory: &Path) {
    remove_cgroups(directory);
    if let Err(error) = directory_tree::remove(directory) {
        tracing::warn!(
            directory = %directory.display(), %error,
            "cannot delete a spare sandbox; its directory stays on disk"
        );
    }
}

pub fn remove_cgroups(directory: &Path) {
    for _ in 1..CGROUP_TRIES {
        if cgroup::remove(directory).is_ok() {
            return;
        }
        thread::sleep(CGROUP_PAUSE);
    }
    if let Err(error) = cgroup::remove(directory) {
        tracing::warn!(
            directory = %directory.display(), %error,
            "cannot remove the cgroup of an attempt; processes in it may still hold resources"
        );
    }
}
