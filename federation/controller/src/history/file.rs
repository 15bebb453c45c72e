//! The file of a history: a frame with all of it, then a frame for each later sample. It is
//! rewritten when the samples outgrow the first frame.
//!
//! ```text
//!   frame: length (4 bytes, little endian) | CRC-32C (4) | message
//! ```
//!
//! Samples are not synced, and reading stops at the first damaged frame. No fault of this file stops
//! the controller.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use fabric_quic::atomic_file::{self, Flush};
use specs::codec::Message;

/// The file is not rewritten for fewer appended bytes.
const APPENDED_BYTES_MIN: usize = 1 << 20;

pub(super) struct HistoryFile {
    path: PathBuf,
    /// The bytes that may be appended before the next rewrite. Zero while the file's end is unknown.
    space: usize,
    has_warned: bool,
}

pub(super) enum FileWrite {
    Append(Vec<u8>),
    Replace(Vec<u8>),
}

impl HistoryFile {
    /// `record` adds a sample to the history.
    pub(super) fn open<H: Message + Default, S: Message>(
        path: PathBuf,
        record: fn(&mut H, &S),
    ) -> (Self, H) {
        let bytes = fs::read(&path).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(
                    %error, path = %path.display(),
                    "cannot read the history file; the web page's charts start empty"
                );
                set_aside(&path);
            }
            Vec::new()
        });
        let mut rest = bytes.as_slice();
        let first = next_frame::<H>(&mut rest);
        if first.is_none() && !bytes.is_empty() {
            tracing::warn!(
                path = %path.display(),
                "the history file is damaged; the web page's charts start empty"
            );
            set_aside(&path);
            rest = &[];
        }
        let mut history = first.unwrap_or_default();
        while let Some(sample) = next_frame::<S>(&mut rest) {
            record(&mut history, &sample);
        }
        (Self { path, space: 0, has_warned: false }, history)
    }

    /// The write that stores `history`, whose newest sample is `sample`.
    pub(super) fn prepare(
        &self,
        history: &impl Message,
        sample: &impl Message,
        rewrites: bool,
    ) -> FileWrite {
        let appended = frame(sample);
        if rewrites || appended.len() > self.space {
            return FileWrite::Replace(frame(history));
        }
        FileWrite::Append(appended)
    }

    pub(super) fn write(&mut self, write: &FileWrite) {
        let outcome = self.try_write(write);
        if let Err(error) = &outcome
            && !self.has_warned
        {
            tracing::warn!(
                %error, path = %self.path.display(),
                "cannot write the history file; a restart will lose the newest samples of the web \
                 page's charts"
            );
        }
        self.has_warned = outcome.is_err();
        self.space = outcome.unwrap_or(0);
    }

    /// Returns the space that is left.
    fn try_write(&self, write: &FileWrite) -> io::Result<usize> {
        match write {
            FileWrite::Append(bytes) => {
                OpenOptions::new().append(true).open(&self.path)?.write_all(bytes)?;
                Ok(self.space.saturating_sub(bytes.len()))
            }
            FileWrite::Replace(bytes) => {
                let draft = self.path.with_extension("tmp");
                let replaced = atomic_file::replace(&self.path, &draft, 0o600, Flush::Data, bytes);
                // On a full disk, the site's log needs the space.
                replaced.inspect_err(|_| drop(fs::remove_file(&draft)))?;
                Ok(bytes.len().max(APPENDED_BYTES_MIN))
            }
        }
    }
}

/// Keeps a file that the first sample would replace.
fn set_aside(path: &Path) {
    let _ = fs::rename(path, path.with_extension("damaged"));
}

fn frame(message: &impl Message) -> Vec<u8> {
    let body = message.encode();
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
    [&length.to_le_bytes(), &crc32c::crc32c(&body).to_le_bytes(), body.as_slice()].concat()
}

/// Zeros after a power loss would be a valid frame without a body, so that is refused.
fn next_frame<M: Message>(bytes: &mut &[u8]) -> Option<M> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let (checksum, rest) = rest.split_first_chunk::<4>()?;
    let (body, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    if body.is_empty() || crc32c::crc32c(body) != u32::from_le_bytes(*checksum) {
        return None;
    }
    *bytes = rest;
    M::decode(body).ok()
}

#[cfg(test)]
mod tests {
    use specs::unit::Timestamp;

    use super::*;
    use crate::history::samples::{History, Sample};

    const FILE: &str = "history";

    /// Opens the file, and records a sample for each number.
    fn record(dir: &Path, numbers: impl IntoIterator<Item = u32>) -> History {
        let (mut file, mut history) = HistoryFile::open(dir.join(FILE), History::record);
        for number in numbers {
            let at = Timestamp(1_800_000_000_000 + u64::from(number) * 10_000);
            let sample = Sample { at, values: [("jobs/queued".to_owned(), number)].into() };
            history.record(&sample);
            file.write(&file.prepare(&history, &sample, false));
        }
        history
    }

    #[test]
    fn a_file_that_ends_at_any_byte_yields_a_beginning_of_its_samples() {
        let dir = tempfile::tempdir().unwrap();
        let whole = record(dir.path(), 0..4);
        assert_eq!(record(dir.path(), []), whole);
        let bytes = fs::read(dir.path().join(FILE)).unwrap();
        for length in 0..bytes.len() {
            fs::write(dir.path().join(FILE), [&bytes[..length], &[0; 64]].concat()).unwrap();
            let slots = record(dir.path(), []).samples.slots;
            assert!(whole.samples.slots.starts_with(&slots), "{length}");
            let continued = record(dir.path(), 4..6);
            assert_eq!(record(dir.path(), []), continued, "{length}");
        }
    }

    #[test]
    fn the_file_stays_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let history = record(dir.path(), 0..60_000);
        assert!(fs::metadata(dir.path().join(FILE)).unwrap().len() < 1_300_000);
        assert_eq!(record(dir.path(), []), history);
    }
}
