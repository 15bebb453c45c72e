//! The output of isolated tasks, and of tasks in pods: pipes that a thread appends to the logs.
//!
//! With the log itself as its output, a task could rewrite it, and `echo x >/dev/stderr` would
//! truncate it.

use std::fs::File;
use std::io::{self, PipeReader, Read, Write};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use rustix::event::{PollFd, PollFlags};
use specs::unit::Millis;

use super::output_limit::OutputLimit;
use super::pause;

const BUFFER_BYTES: usize = 64 << 10;
/// The most reads that empty a pipe of the largest size that a task can set.
const LAST_READS: u32 = 17;
/// How often the thread checks for the attempt's end if a pipe stays open.
const POLL_INTERVAL: Millis = Millis(200);

/// The pipes of an attempt.
#[derive(Default)]
pub(super) struct OutputPipes {
    /// Empty once the thread has them.
    pipes: Vec<LogPipe>,
    thread: Option<JoinHandle<bool>>,
    /// The thread could not be started, which has closed the pipes.
    has_lost_pipes: bool,
    is_finishing: Arc<AtomicBool>,
}

struct LogPipe {
    reader: PipeReader,
    log: File,
}

impl LogPipe {
    fn is_empty(&self) -> bool {
        rustix::io::ioctl_fionread(&self.reader) == Ok(0)
    }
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
        let files = self.pipes.iter().filter_map(|pipe| rustix::fs::fstat(&pipe.reader).ok());
        files.map(|file| format!("pipe:[{}]", file.st_ino).into()).collect()
    }

    /// Starts the thread that empties the pipes, if there are any.
    pub(super) fn start(&mut self, limit: Option<OutputLimit>) -> io::Result<()> {
        if self.pipes.is_empty() {
            return Ok(());
        }
        let pipes = std::mem::take(&mut self.pipes);
        let flag = self.is_finishing.clone();
        let thread = thread::Builder::new().name("output-pipes".into());
        let started = thread.spawn(move || copy(pipes, &flag, limit));
        self.has_lost_pipes = started.is_err();
        self.thread = Some(started?);
        Ok(())
    }

    /// Stores the rest of the output, and returns true if none is missing. To be called when no
    /// process of the attempt is left. May block on the disk.
    pub(super) fn finish(self) -> bool {
        self.is_finishing.store(true, Ordering::Release);
        match self.thread {
            Some(thread) => thread.join().unwrap_or(false),
            None if self.pipes.iter().all(LogPipe::is_empty) => !self.has_lost_pipes,
            None => copy(self.pipes, &self.is_finishing, None),
        }
    }
}

/// Returns false if a log is incomplete. Tasks continue when their output cannot be stored.
fn copy(
    mut pipes: Vec<LogPipe>,
    is_finishing: &AtomicBool,
    mut limit: Option<OutputLimit>,
) -> bool {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut is_complete = true;
    let mut last_reads = 0;
    while !pipes.is_empty() && last_reads < LAST_READS {
        if is_finishing.load(Ordering::Acquire) {
            last_reads += 1;
        } else {
            let events = pipes.iter().map(|pipe| PollFd::new(&pipe.reader, PollFlags::IN));
            pause(&mut events.collect::<Vec<_>>(), POLL_INTERVAL);
        }
        pipes.retain_mut(|pipe| match pipe.reader.read(&mut buffer) {
            Ok(0) => false,
            Ok(len) => {
                let has_space = limit.as_mut().is_none_or(|it| it.admit(len, is_finishing));
                is_complete &= has_space && pipe.log.write_all(&buffer[..len]).is_ok();
                true
            }
            // The pipe is empty.
            Err(_) => true,
        });
    }
    is_complete
}
