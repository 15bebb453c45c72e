//! Reads the driver's events from the kernel log. The log has every event, even if several occur at
//! once, which NVML does not ([`super::nvml_events`]).

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Seek, SeekFrom};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use gpu_agent_core::health::{Evidence, Recovery};
use gpu_agent_core::xid::{self, Source};
use rustix::fs::OFlags;
use specs::gpu::GpuInfo;
use specs::id::GpuIndex;
use tokio::sync::mpsc;

use super::HealthUpdate;
use crate::inventory;

/// The pause at the end of the log.
const PAUSE: Duration = Duration::from_millis(200);

/// The sequence number of the last line that was read; 0 for none.
#[derive(Debug, Clone, Default)]
pub(super) struct LogCursor(Arc<AtomicU64>);

impl LogCursor {
    pub(super) fn after(last: Option<u64>) -> Self {
        Self(Arc::new(AtomicU64::new(last.unwrap_or(0))))
    }

    /// Marks all existing lines as read.
    fn skip_existing(&self, log: &Path) -> std::io::Result<()> {
        let mut lines = BufReader::new(open(log)?);
        let mut line = Vec::new();
        loop {
            match lines.read_until(b'\n', &mut line) {
                Ok(0) => return Ok(()),
                Ok(_) => self.advance(xid::sequence(&String::from_utf8_lossy(&line))),
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {}
                Err(error) => return Err(error),
            }
            line.clear();
        }
    }

    fn advance(&self, number: Option<u64>) {
        self.0.fetch_max(number.unwrap_or(0), Ordering::Relaxed);
    }

    pub(super) fn get(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|last| *last > 0)
    }
}

/// The kernel returns one line per read, from the oldest on, and `WouldBlock` at the end.
fn open(path: &Path) -> std::io::Result<File> {
    let flags = OFlags::NONBLOCK.bits().cast_signed();
    OpenOptions::new().read(true).custom_flags(flags).open(path)
}

/// Follows the log on a separate thread, from the last line that an earlier lifetime read, or else
/// from its end.
pub(super) fn follow(
    path: &Path,
    gpus: Vec<GpuInfo>,
    cursor: LogCursor,
    sender: mpsc::Sender<HealthUpdate>,
) {
    let path = path.to_owned();
    let thread = thread::Builder::new().name("kernel-log".into());
    let spawned = thread.spawn(move || {
        if let Err(error) = read(&path, &gpus, &cursor, &sender) {
            let path = path.display();
            tracing::warn!(
                %path, %error,
                "cannot read the kernel log; Xid events that appear only there will be missed"
            );
        }
    });
    if let Err(error) = spawned {
        tracing::warn!(
            %error,
            "cannot start the kernel log reader; Xid events that appear only in that log will be \
             missed"
        );
    }
}

fn read(
    path: &Path,
    gpus: &[GpuInfo],
    cursor: &LogCursor,
    sender: &mpsc::Sender<HealthUpdate>,
) -> std::io::Result<()> {
    let mut file = open(path)?;
    // Skip existing lines without an earlier lifetime, and always in a copy of the log.
    let is_kernels = file.metadata()?.file_type().is_char_device();
    let mut missed_after = if is_kernels { cursor.get() } else { None };
    if missed_after.is_none() {
        file.seek(SeekFrom::End(0))?;
        if is_kernels {
            cursor.skip_existing(path)?;
        }
    }
    let mut lines = BufReader::new(file);
    // Query the bus ids now: the driver no longer reports them for a GPU that is lost.
    let mut places = inventory::places(gpus);
    let mut line = Vec::new();
    loop {
        match lines.read_until(b'\n', &mut line) {
            // The end of a regular file; an incomplete line is continued by the next read.
            Ok(_) if line.last() != Some(&b'\n') => thread::sleep(PAUSE),
            Ok(_) => {
                let text = String::from_utf8_lossy(&line);
                let number = xid::sequence(&text).unwrap_or(0);
                let event = xid::parse(&text);
                line.clear();
                cursor.advance(Some(number));
                let is_new = missed_after.is_none_or(|last| number > last);
                let Some(event) = event.filter(|_| is_new) else { continue };
                if of_place(&places, &event.place).is_none() && places.len() < gpus.len() {
                    places = inventory::places(gpus);
                }
                let Some(index) = of_place(&places, &event.place) else { continue };
                let update = match event.recovery.and_then(Recovery::of) {
                    Some(recovery) => HealthUpdate::Evidence(index, Evidence::Recovery(recovery)),
                    None => HealthUpdate::DriverEvent(index, event.event, Source::KernelLog),
                };
                if sender.blocking_send(update).is_err() {
                    return Ok(());
                }
            }
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                missed_after = None;
                thread::sleep(PAUSE);
            }
            // The kernel skips lines that were overwritten before they were read.
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => line.clear(),
            Err(error) => return Err(error),
        }
        if sender.is_closed() {
            return Ok(());
        }
    }
}

fn of_place(places: &[(String, GpuIndex)], wanted: &str) -> Option<GpuIndex> {
    places.iter().find(|(place, _)| place == wanted).map(|(_, index)| *index)
}
