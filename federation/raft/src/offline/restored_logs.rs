//! Writes the archive and the journals of a restored member.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use fabric_quic::atomic_file::sync_parent;
use federation_state::state::{Job, State};
use specs::codec::Message;
use specs::wire::client::{NumberedRecord, RecordLog};

use crate::archive::retention::{DROPPED, dropped_name};
use crate::archive::store::{ArchivedRecord, SUFFIX, frame_of};
use crate::journal::segment;
use crate::journal::store::{JournalKind, SEGMENT_BYTES, StoreIndex, save_index};

/// These files of the archive sort before those that a member writes.
const ARCHIVE_PREFIX: &str = "0-restored-";

/// Takes the records of each log in ascending order.
pub struct RestoredLogs {
    data_dir: PathBuf,
    file: Option<PendingFile>,
}

/// The frames of consecutive records.
struct PendingFile {
    log: RecordLog,
    first: u64,
    last: u64,
    bytes: Vec<u8>,
}

impl RestoredLogs {
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.to_owned(), file: None }
    }

    /// # Errors
    /// A file cannot be written, or a record of the archive is no job.
    pub fn push(&mut self, log: RecordLog, record: NumberedRecord) -> io::Result<()> {
        let NumberedRecord { number, bytes } = record;
        let continues = self.file.as_ref().is_some_and(|file| {
            file.log == log && file.last + 1 == number && (file.bytes.len() as u64) < SEGMENT_BYTES
        });
        if !continues {
            self.flush()?;
        }
        let file = self.file.get_or_insert(PendingFile {
            log,
            first: number,
            last: number,
            bytes: Vec::new(),
        });
        file.last = number;
        match log {
            RecordLog::Archive => {
                let job = Job::decode(&bytes.0).map_err(io::Error::other)?.id;
                file.bytes.extend(frame_of(&ArchivedRecord { number, job, bytes: bytes.0 })?);
            }
            RecordLog::Audit | RecordLog::Usage => {
                segment::put_frame(&bytes.0, blake3::hash(&bytes.0).as_bytes(), &mut file.bytes);
            }
        }
        Ok(())
    }

    /// Makes the logs continue after `state`. `dropped` returns the number up to which the site had
    /// deleted the records of a log.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn finish(mut self, state: &State, dropped: impl Fn(RecordLog) -> u64) -> io::Result<()> {
        self.flush()?;
        if dropped(RecordLog::Archive) > 0 {
            write(
                &self.dir(RecordLog::Archive).join(dropped_name(dropped(RecordLog::Archive))),
                &[0],
            )?;
        }
        for (kind, log) in
            [(JournalKind::Audit, RecordLog::Audit), (JournalKind::Usage, RecordLog::Usage)]
        {
            let index = StoreIndex {
                dropped: dropped(log),
                stored: kind.newest(state),
                wanted: Vec::new(),
            };
            if index.stored > 0 {
                save_index(&self.dir(log), &index)?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        let Some(PendingFile { log, first, bytes, .. }) = self.file.take() else { return Ok(()) };
        let path = match log {
            RecordLog::Archive => {
                self.dir(log).join(format!("{ARCHIVE_PREFIX}{first:020}{SUFFIX}"))
            }
            RecordLog::Audit | RecordLog::Usage => segment::path(&self.dir(log), first),
        };
        write(&path, &bytes)
    }

    fn dir(&self, log: RecordLog) -> PathBuf {
        self.data_dir.join(log.as_str())
    }
}

/// True for a file of the archive that a restore may have written.
#[must_use]
pub fn is_restored_archive_file(name: &str) -> bool {
    name.starts_with(ARCHIVE_PREFIX) || name.ends_with(DROPPED)
}

fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let mut file = File::create(path)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    sync_parent(path)
}
