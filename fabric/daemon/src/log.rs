//! The log of a process. A dedicated thread writes the lines, so that a slow reader or a full disk
//! neither blocks nor ends the process. Lines that cannot be written are dropped, and their number
//! is logged once writing succeeds again.

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// Lines that wait to be written.
const QUEUE: usize = 1_024;
/// How long the last lines may take when the process ends.
const FLUSH_SPAN: Duration = Duration::from_millis(500);

enum Order {
    Line(Vec<u8>),
    /// The file may have been moved away.
    Reopen,
    End,
}

/// A guard that flushes the log when it is dropped.
pub struct Log {
    /// Closed when the thread that writes has ended.
    done: Receiver<()>,
    lines: Lines,
}

/// Reopens the log file. It has no effect on a log on standard error.
#[derive(Clone)]
pub struct Reopen(SyncSender<Order>);

/// Starts to log, to a file or else to standard error. Call it once, and keep the result.
///
/// # Errors
/// The file cannot be opened, or there is no thread to write with.
pub fn start(filter: Targets, file: Option<PathBuf>) -> io::Result<Log> {
    let out = match file {
        Some(path) => Out::File(open(&path)?, path),
        None => Out::StandardError,
    };
    let is_coloured = matches!(out, Out::StandardError) && io::stderr().is_terminal();
    let (orders, queue) = sync_channel::<Order>(QUEUE);
    let (end, done) = sync_channel::<()>(0);
    let lines = Lines { orders, lost: Arc::default() };
    let writer = Writer { out, lost: lines.lost.clone(), is_torn: false };
    thread::Builder::new().name("log".into()).spawn(move || {
        writer.run(&queue);
        drop(end);
    })?;
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_writer(lines.clone())
        .with_ansi(is_coloured)
        .finish()
        .with(filter)
        .init();
    Ok(Log { done, lines })
}

impl Log {
    #[must_use]
    pub fn reopen(&self) -> Reopen {
        Reopen(self.lines.orders.clone())
    }
}

impl Reopen {
    pub fn now(&self) {
        let _ = self.0.try_send(Order::Reopen);
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        // The subscriber never drops its sender, so the end needs an explicit order.
        let _ = self.lines.orders.try_send(Order::End);
        match self.done.recv_timeout(FLUSH_SPAN) {
            Ok(()) | Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {}
        }
    }
}

fn open(path: &PathBuf) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

enum Out {
    StandardError,
    File(File, PathBuf),
}

struct Writer {
    out: Out,
    lost: Arc<AtomicU64>,
    /// The last line was cut off.
    is_torn: bool,
}

impl Writer {
    fn run(mut self, queue: &Receiver<Order>) {
        while let Ok(order) = queue.recv() {
            match order {
                Order::Line(line) => self.write(&line),
                Order::Reopen => self.reopen(),
                Order::End => return,
            }
        }
    }

    fn write(&mut self, line: &[u8]) {
        let lost = self.lost.load(Ordering::Relaxed);
        let mut text = Vec::new();
        if self.is_torn {
            text.push(b'\n');
        }
        if lost > 0 {
            text.extend(
                format!("log lines dropped because they could not be written: {lost}\n").bytes(),
            );
        }
        text.extend(line);
        let written = match &mut self.out {
            Out::StandardError => io::stderr().write_all(&text),
            Out::File(file, _) => file.write_all(&text),
        };
        if written.is_ok() {
            self.lost.fetch_sub(lost, Ordering::Relaxed);
            self.is_torn = false;
        } else {
            self.lost.fetch_add(1, Ordering::Relaxed);
            self.is_torn = true;
        }
    }

    fn reopen(&mut self) {
        let Out::File(file, path) = &mut self.out else { return };
        match open(path) {
            Ok(new) => *file = new,
            Err(error) => {
                let text = format!("cannot open {} again: {error}\n", path.display());
                let _ = io::stderr().write_all(text.as_bytes());
                self.write(text.as_bytes());
            }
        }
    }
}

#[derive(Clone)]
struct Lines {
    orders: SyncSender<Order>,
    /// Lines that were not written.
    lost: Arc<AtomicU64>,
}

impl<'a> MakeWriter<'a> for Lines {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}

impl Write for Lines {
    /// The subscriber writes a line at a time.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.orders.try_send(Order::Line(line.to_vec())).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes lines to a file that is full in between.
    #[test]
    fn a_full_disk_costs_lines_and_says_how_many() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
        let lost = Arc::new(AtomicU64::new(0));
        let out = Out::File(full, path.clone());
        let mut writer = Writer { out, lost, is_torn: false };
        writer.write(b"one\n");
        writer.write(b"two\n");
        writer.reopen();
        writer.write(b"three\n");
        writer.write(b"four\n");
        let text = std::fs::read_to_string(&path).unwrap();
        assert_eq!(text, "\nlog lines dropped because they could not be written: 2\nthree\nfour\n");
    }

    #[test]
    fn a_file_that_was_moved_away_is_made_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let out = Out::File(open(&path).unwrap(), path.clone());
        let mut writer = Writer { out, lost: Arc::default(), is_torn: false };
        writer.write(b"one\n");
        std::fs::rename(&path, folder.path().join("log.1")).unwrap();
        writer.reopen();
        writer.write(b"two\n");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "two\n");
    }
}
