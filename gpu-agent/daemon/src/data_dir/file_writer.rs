//! Replaces files beside the agent's only loop: a disk on which jobs save their work may take a minute for it, and the leases of
//! all jobs need the agent's questions meanwhile.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use crate::data_dir::atomic_file;

/// How long anybody waits until all is written.
const FLUSH_SPAN: Duration = Duration::from_secs(5);

enum ScribeTask {
    Replace(PathBuf, Vec<u8>),
    /// Tells when all that was asked for before is written.
    Tell(Sender<()>),
}

/// Files are replaced in the order in which that was asked for. Of several versions that wait, the last one is written.
pub(crate) struct Scribe(Sender<ScribeTask>);

impl Scribe {
    pub(crate) fn start() -> Self {
        let (sender, tasks) = mpsc::channel();
        if let Err(error) = thread::Builder::new().name("scribe".into()).spawn(|| write(tasks)) {
            tracing::warn!(%error, "cannot keep what is known of the GPUs");
        }
        Self(sender)
    }

    pub(crate) fn replace(&self, path: PathBuf, bytes: Vec<u8>) {
        // Without its thread nothing is kept, as was said.
        let _ = self.0.send(ScribeTask::Replace(path, bytes));
    }

    /// Waits for the disk, but not for ever.
    pub(crate) fn flush(&self) {
        let (done, is_done) = mpsc::channel();
        if self.0.send(ScribeTask::Tell(done)).is_ok() {
            let _ = is_done.recv_timeout(FLUSH_SPAN);
        }
    }
}

impl Drop for Scribe {
    fn drop(&mut self) {
        self.flush();
    }
}

fn write(tasks: Receiver<ScribeTask>) {
    while let Ok(first) = tasks.recv() {
        let mut files = BTreeMap::new();
        let mut waiting = Vec::new();
        for task in std::iter::once(first).chain(tasks.try_iter()) {
            match task {
                ScribeTask::Replace(path, bytes) => drop(files.insert(path, bytes)),
                ScribeTask::Tell(done) => waiting.push(done),
            }
        }
        for (path, bytes) in files {
            if let Err(error) = atomic_file::replace(&path, &bytes) {
                // Then the next life burns in again, or hears of a quarantine from the controllers.
                tracing::warn!(path = %path.display(), %error, "cannot keep what is known of the GPUs");
            }
        }
        for done in waiting {
            // Nobody may wait any more.
            let _ = done.send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_last_version_is_there_when_the_scribe_is_gone() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        let scribe = Scribe::start();
        for version in 0..100_u8 {
            scribe.replace(path.clone(), vec![version]);
        }
        scribe.flush();
        assert_eq!(fs::read(&path).unwrap(), [99]);
        scribe.replace(path.clone(), vec![7]);
        drop(scribe);
        assert_eq!(fs::read(&path).unwrap(), [7]);
    }
}
