//! The standard output and error of isolated tasks: pipes that a thread appends to the logs.
//!
//! With the log itself as its output, a task could rewrite it, and `echo x >/dev/stderr` would
//! truncate it.

use std::fs::{self, File};
use std::io::{self, PipeReader, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use rustix::event::{PollFd, PollFlags};
use specs::unit::Millis;

use super::pause;

const BUFFER_BYTES: usize = 64 << 10;
/// The most reads that empty a pipe of the largest size that a task can set.
const LAST_READS: u32 = 17;
/// How often the thread checks for the attempt's end if a pipe stays open.
const POLL_INTERVAL: Millis = Millis(200);

/// The pipes of an attempt, before its tasks start.
#[derive(Default)]
pub(super) struct OutputPipes {
    pipes: Vec<LogPipe>,
}

struct LogPipe {
    reader: PipeReader,
    log: File,
}

/// The thread that empties the pipes.
pub(super) struct PipeThread {
    thread: JoinHandle<bool>,
    is_finishing: Arc<AtomicBool>,
}

impl OutputPipes {
    /// Returns the end of a new pipe whose content is appended to `log`.
    pub(super) fn add(&mut self, log: File) -> io::Result<File> {
        let (reader, writer) = io::pipe()?;
        rustix::io::ioctl_fionbio(&reader, true)?;
        self.pipes.push(LogPipe { reader, log });
        Ok(OwnedFd::from(writer).into())
    }

    /// The pipes as the links in `/proc/<pid>/fd` name them.
    pub(super) fn names(&self) -> Vec<PathBuf> {
        let descriptors = self.pipes.iter().map(|pipe| pipe.reader.as_raw_fd());
        descriptors.filter_map(|fd| fs::read_link(format!("/proc/self/fd/{fd}")).ok()).collect()
    }

    /// None if there are no pipes.
    pub(super) fn start(self) -> io::Result<Option<PipeThread>> {
        if self.pipes.is_empty() {
            return Ok(None);
        }
        let is_finishing = Arc::new(AtomicBool::new(false));
        let flag = is_finishing.clone();
        let thread = thread::Builder::new().name("output-pipes".into());
        Ok(Some(PipeThread { thread: thread.spawn(move || self.copy(&flag))?, is_finishing }))
    }

    /// Returns false if a log is incomplete. Tasks continue when their output cannot be stored.
    fn copy(mut self, is_finishing: &AtomicBool) -> bool {
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut is_complete = true;
        let mut last_reads = 0;
        while !self.pipes.is_empty() && last_reads < LAST_READS {
            if is_finishing.load(Ordering::Acquire) {
                last_reads += 1;
            } else {
                self.wait();
            }
            self.pipes.retain_mut(|pipe| match pipe.reader.read(&mut buffer) {
                Ok(0) => false,
                Ok(len) => {
                    is_complete &= pipe.log.write_all(&buffer[..len]).is_ok();
                    true
                }
                // The pipe is empty.
                Err(_) => true,
            });
        }
        is_complete
    }

    fn wait(&self) {
        let events = self.pipes.iter().map(|pipe| PollFd::new(&pipe.reader, PollFlags::IN));
        pause(&mut events.collect::<Vec<_>>(), POLL_INTERVAL);
    }
}

impl PipeThread {
    /// Stores the rest of the output, and returns true if none is missing. To be called when no
    /// process of the attempt is left. May block on the disk.
    pub(super) fn finish(self) -> bool {
        self.is_finishing.store(true, Ordering::Release);
        self.thread.join().unwrap_or(false)
    }
}
