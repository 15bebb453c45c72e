//! Copies the audit log to a file or to syslog, one JSON document for each entry.
//!
//! Each destination has a position in the store, so a copy continues after an outage or a restart.
//! After a crash, the last entries may be copied twice.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::Duration;

use federation_client::documents::audit::audit_json;
use federation_raft::journal::segment::{self, Frames};
use specs::wire::client::AuditEntry;

/// Facility `log audit` (13) and severity `info` (6), and the program's tag.
const SYSLOG_PREFIX: &str = "<110>spillway-audit: ";
/// A longer entry is split into several messages, each with some of its objects.
const SYSLOG_OBJECTS_MAX: usize = 16;
const SYSLOG_TIMEOUT: Duration = Duration::from_secs(1);

/// Where a copy is written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Destination {
    File(PathBuf),
    /// The path of a datagram socket.
    Syslog(PathBuf),
}

/// A destination and its position.
#[derive(Debug)]
pub(crate) struct Export {
    pub(crate) destination: Destination,
    /// The last entry that was copied.
    pub(crate) copied: u64,
    /// The file that was read last, and the offset after the last copied entry in it.
    segment: u64,
    offset: u64,
}

impl Destination {
    fn position_file(&self, dir: &Path) -> PathBuf {
        dir.join(match self {
            Self::File(_) => "copied-to-file",
            Self::Syslog(_) => "copied-to-syslog",
        })
    }

    pub(crate) fn path(&self) -> &Path {
        match self {
            Self::File(path) | Self::Syslog(path) => path,
        }
    }
}

impl Export {
    pub(crate) fn resume(dir: &Path, destination: Destination) -> Self {
        let text = fs::read_to_string(destination.position_file(dir)).unwrap_or_default();
        Self { destination, copied: text.trim().parse().unwrap_or(0), segment: 0, offset: 0 }
    }

    /// Copies the entries after the position.
    pub(crate) fn catch_up(&mut self, dir: &Path) -> io::Result<()> {
        let before = self.copied;
        let firsts = segment::list_from(dir, self.copied + 1)?;
        let copied = firsts.into_iter().try_for_each(|first| self.copy_segment(dir, first));
        if self.copied > before {
            fs::write(self.destination.position_file(dir), format!("{}\n", self.copied))?;
        }
        copied
    }

    fn copy_segment(&mut self, dir: &Path, first: u64) -> io::Result<()> {
        if self.segment != first {
            self.segment = first;
            self.offset = 0;
        }
        let mut file = match File::open(segment::path(dir, first)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(self.offset))?;
        file.read_to_end(&mut bytes)?;
        let mut frames = Frames::<AuditEntry>::of(&bytes);
        let entries = frames.by_ref().map(|frame| frame.entry);
        let entries: Vec<AuditEntry> = entries.filter(|it| it.number > self.copied).collect();
        match self.destination.clone() {
            Destination::File(path) => self.append_to_file(&path, &entries)?,
            Destination::Syslog(path) => self.send_to_syslog(&path, &entries)?,
        }
        self.offset += frames.offset() as u64;
        Ok(())
    }

    /// Opens the file for each batch, so that it can be rotated without a signal.
    fn append_to_file(&mut self, path: &Path, entries: &[AuditEntry]) -> io::Result<()> {
        let Some(last) = entries.last() else { return Ok(()) };
        let lines: String =
            entries.iter().map(|entry| audit_json(entry).to_string() + "\n").collect();
        let mut file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        let length = file.metadata()?.len();
        if let Err(error) = file.write_all(lines.as_bytes()) {
            // The batch is written again, and must not follow a partial line.
            let _ = file.set_len(length);
            return Err(error);
        }
        self.copied = last.number;
        Ok(())
    }

    fn send_to_syslog(&mut self, path: &Path, entries: &[AuditEntry]) -> io::Result<()> {
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SYSLOG_TIMEOUT))?;
        for entry in entries {
            let mut part = AuditEntry { objects: Vec::new(), ..entry.clone() };
            let mut chunks = entry.objects.chunks(SYSLOG_OBJECTS_MAX);
            let first = chunks.next().unwrap_or_default();
            for objects in [first].into_iter().chain(chunks) {
                part.objects = objects.to_vec();
                socket.send_to(format!("{SYSLOG_PREFIX}{}", audit_json(&part)).as_bytes(), path)?;
            }
            self.copied = entry.number;
        }
        Ok(())
    }
}
