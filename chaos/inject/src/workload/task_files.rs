//! The files and the log of a job with `files`, as its task writes them.
//!
//! The task copies each line of its log to a journal in the run's folder, which no fault reaches.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use anyhow::{Context, bail, ensure};
use chaos_scenario::history::{AttemptFiles, RunTime};

use crate::workload::heartbeat_job::now;

pub(super) const UPLOAD: &str = "upload";
pub(super) const CHECKPOINT: &str = "checkpoint";
pub(super) const RESULT: &str = "result";
/// An output to which each attempt appends the lines of its log.
pub(super) const ROWS: &str = "rows";
/// With this variable, a task verifies its upload and exits.
pub(super) const VERIFY_ONLY: &str = "CHAOS_VERIFY_ONLY";

const FILE_LINES: usize = 4_096;
const RESTORED: &str = "restored";
const SAVED: &str = "saved";

/// A task in its work folder. `done` is always the job's work so far, in milliseconds.
pub(super) struct TaskFiles<'a> {
    journal: File,
    job: &'a str,
    epoch: &'a str,
}

/// An attempt according to the journal.
#[derive(Default)]
pub(super) struct JournalAttempt<'a> {
    pub(super) files: AttemptFiles,
    pub(super) lines: Vec<&'a str>,
}

impl<'a> TaskFiles<'a> {
    pub(super) fn open(journal: &Path, job: &'a str, epoch: &'a str) -> io::Result<Self> {
        Ok(Self { journal: File::options().create(true).append(true).open(journal)?, job, epoch })
    }

    /// Verifies the checkpoint that the attempt starts with, and returns its work; 0 without one.
    pub(super) fn restore(&mut self) -> anyhow::Result<u64> {
        fs::create_dir_all(CHECKPOINT)?;
        let mut done = 0;
        if let Some(entry) = fs::read_dir(CHECKPOINT)?.next().transpose()? {
            done = entry.file_name().to_string_lossy().parse()?;
            verify(&entry.path(), &format!("{} {done}", self.job))?;
        }
        self.print(RESTORED, done)?;
        Ok(done)
    }

    /// Replaces the previous checkpoint. The caller announces it.
    pub(super) fn save(&mut self, previous: u64, done: u64) -> io::Result<()> {
        fs::write(format!("{CHECKPOINT}/{done}"), content(&format!("{} {done}", self.job)))?;
        if previous > 0 && previous != done {
            fs::remove_file(format!("{CHECKPOINT}/{previous}"))?;
        }
        self.print(SAVED, done)
    }

    pub(super) fn finish(&mut self, done: u64) -> io::Result<()> {
        fs::write(RESULT, content(self.job))?;
        self.print("finished", done)
    }

    pub(super) fn print(&mut self, event: &str, done: u64) -> io::Result<()> {
        let line = format!("{} {} {event} {done}\n", self.epoch, now());
        File::options().create(true).append(true).open(ROWS)?.write_all(line.as_bytes())?;
        io::stdout().write_all(line.as_bytes())?;
        self.journal.write_all(line.as_bytes())
    }
}

/// The content of a file. Each label has its own, so that no file shares a block with another.
pub(super) fn content(label: &str) -> String {
    format!("{label}\n").repeat(FILE_LINES)
}

pub(super) fn verify(path: &Path, label: &str) -> anyhow::Result<()> {
    let bytes = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(bytes == content(label).as_bytes(), "{} has the wrong content", path.display());
    Ok(())
}

pub(super) fn journal_name(job: &str) -> String {
    format!("journal-{job}")
}

/// The attempts by epoch. Times count from `start`.
pub(super) fn parse_journal(
    text: &str,
    start: RunTime,
) -> anyhow::Result<BTreeMap<u64, JournalAttempt<'_>>> {
    let mut attempts: BTreeMap<u64, JournalAttempt<'_>> = BTreeMap::new();
    for line in text.lines() {
        let [epoch, at, event, done] = line.split(' ').collect::<Vec<_>>()[..] else {
            bail!("cannot parse `{line}` in a job's journal");
        };
        let attempt = attempts.entry(epoch.parse()?).or_default();
        attempt.lines.push(line);
        attempt.files.printed.push(at.parse::<RunTime>()?.saturating_sub(start));
        match event {
            RESTORED => attempt.files.restored = done.parse()?,
            SAVED => attempt.files.saved.push(done.parse()?),
            _ => {}
        }
    }
    Ok(attempts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_journal_has_the_checkpoints_and_lines_of_each_attempt() {
        let text = "1 110 restored 0\n1 115 saved 5\n1 117 running 7\n3 150 restored 5\n";
        let attempts = parse_journal(text, 100).unwrap();
        let first = AttemptFiles {
            restored: 0,
            saved: vec![5],
            printed: vec![10, 15, 17],
            ..AttemptFiles::default()
        };
        assert_eq!(attempts[&1].files, first);
        assert_eq!(attempts[&3].files.restored, 5);
        assert_eq!(attempts[&3].lines, ["3 150 restored 5"]);
    }
}
