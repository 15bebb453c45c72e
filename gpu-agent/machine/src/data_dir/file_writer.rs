//! Replaces files on a background thread. A disk on which jobs write checkpoints may take a minute
//! for that, and meanwhile the agent's loop has to send the reports that renew all leases.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use crate::data_dir::atomic_file;

/// The longest wait for pending writes.
const FLUSH_SPAN: Duration = Duration::from_secs(5);

enum WriteRequest {
    Replace(PathBuf, Vec<u8>),
    /// Acknowledges when all earlier requests are written.
    Flush(Sender<()>),
}

/// Replaces files in batches, in the order of the requests. If several versions of a file are
/// pending, only the last one is written.
pub struct FileWriter(Sender<WriteRequest>);

impl FileWriter {
    pub fn start() -> Self {
        let (sender, tasks) = mpsc::channel();
        if let Err(error) = thread::Builder::new().name("scribe".into()).spawn(|| write(tasks)) {
            tracing::warn!(
                %error,
                "cannot start the thread that saves GPU health; burn-ins may be repeated after a \
                 restart"
            );
        }
        Self(sender)
    }

    pub fn replace(&self, path: PathBuf, bytes: Vec<u8>) {
        // Fails only without the thread, which `start` has logged.
        let _ = self.0.send(WriteRequest::Replace(path, bytes));
    }

    /// Waits for pending writes, with a timeout.
    pub fn flush(&self) {
        let (done, is_done) = mpsc::channel();
        if self.0.send(WriteRequest::Flush(done)).is_ok() {
            let _ = is_done.recv_timeout(FLUSH_SPAN);
        }
    }
}

impl Drop for FileWriter {
    fn drop(&mut self) {
        self.flush();
    }
}

fn write(tasks: Receiver<WriteRequest>) {
    while let Ok(first) = tasks.recv() {
        let mut files = BTreeMap::new();
        let mut waiting = Vec::new();
        for task in std::iter::once(first).chain(tasks.try_iter()) {
            match task {
                WriteRequest::Replace(path, bytes) => drop(files.insert(path, bytes)),
                WriteRequest::Flush(done) => waiting.push(done),
            }
        }
        for (path, bytes) in files {
            if let Err(error) = atomic_file::replace(&path, &bytes) {
                // The next lifetime then repeats the burn-in, or learns of a quarantine from the
                // controllers.
                tracing::warn!(
                    path = %path.display(), %error,
                    "cannot write a GPU health file; burn-ins may be repeated after a restart"
                );
            }
        }
        for done in waiting {
            // The caller may have timed out.
            let _ = done.send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn flush_and_drop_write_the_last_version() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        let writer = FileWriter::start();
        for version in 0..100_u8 {
            writer.replace(path.clone(), vec![version]);
        }
        writer.flush();
        assert_eq!(fs::read(&path).unwrap(), [99]);
        writer.replace(path.clone(), vec![7]);
        drop(writer);
        assert_eq!(fs::read(&path).unwrap(), [7]);
    }
}
