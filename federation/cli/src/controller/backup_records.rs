//! Copies the archive, the audit log and the usage journal into a backup.

use federation_client::Client;
use federation_controller::{BackupFolder, BackupWriter, RecordCounts, Segment};
use federation_terminal::error::Outcome;
use federation_terminal::output::note;
use serde_json::{Value, json};
use specs::wire::client::{BackupRecords, NumberedRecord, RecordLog, RecordRange};
use specs::wire::method::rpc;

use crate::controller::refused;

pub(super) struct RecordCopy<'a> {
    pub(super) client: &'a mut Client,
    /// The controller's handle of the backup.
    pub(super) backup: u64,
    pub(super) writer: &'a mut BackupWriter,
    /// None for a backup in a single file.
    pub(super) folder: Option<&'a mut BackupFolder>,
}

impl RecordCopy<'_> {
    /// `earlier` are the shared segments of the folder's previous backup.
    pub(super) async fn run(mut self, ranges: &[RecordRange], earlier: &[Segment]) -> Outcome<()> {
        for of_log in ranges.chunk_by(|one, next| one.log == next.log) {
            let last = of_log.iter().map(|range| range.last).max().unwrap_or_default();
            self.copy_log(RecordRange { last, ..of_log[0] }, earlier).await?;
        }
        Ok(())
    }

    async fn copy_log(&mut self, mut rest: RecordRange, earlier: &[Segment]) -> Outcome<()> {
        let mut reused = earlier.to_vec();
        reused.retain(|it| it.range.overlap(rest) > 0 && it.range.last <= rest.last);
        while let Some(newest) = reused.last()
            && !self.is_current(newest).await?
        {
            reused.pop();
        }
        for segment in reused {
            if self.read(&segment).is_none() {
                note(&format!(
                    "a segment of `{}` is missing or damaged; copying it again",
                    rest.log
                ));
                continue;
            }
            self.copy_range(RecordRange { last: segment.range.first.saturating_sub(1), ..rest })
                .await?;
            rest.first = segment.range.last + 1;
            self.writer.push_segment(segment).map_err(refused)?;
        }
        self.copy_range(rest).await
    }

    /// A restore gives the numbers after its backup to other records. If the site still has the
    /// segment's last record, it also has the same earlier ones.
    async fn is_current(&mut self, segment: &Segment) -> Outcome<bool> {
        let Some(last) = self.read(segment).and_then(|mut records| records.pop()) else {
            return Ok(false);
        };
        Ok(self.fetch(RecordRange { first: last.number, ..segment.range }).await? == [last])
    }

    fn read(&mut self, segment: &Segment) -> Option<Vec<NumberedRecord>> {
        self.folder.as_mut()?.read(segment)
    }

    async fn copy_range(&mut self, mut rest: RecordRange) -> Outcome<()> {
        while rest.count() > 0 {
            let records = self.fetch(rest).await?;
            let Some(last) = records.last() else { break };
            rest.first = last.number + 1;
            let runs = records.chunk_by(|one, next| one.number + 1 == next.number);
            for mut segment in runs.filter_map(|run| Segment::new(rest.log, run)) {
                if let Some(folder) = &mut self.folder {
                    segment = folder.share(segment).map_err(refused)?;
                }
                self.writer.push_segment(segment).map_err(refused)?;
            }
        }
        Ok(())
    }

    async fn fetch(&mut self, range: RecordRange) -> Outcome<Vec<NumberedRecord>> {
        let request = BackupRecords { backup: self.backup, range };
        Ok(self.client.call(rpc::BackupRecords, &request).await?.records)
    }
}

/// Null for a backup without records.
pub(super) fn json(counts: &RecordCounts) -> Value {
    if !counts.are_included() {
        return Value::Null;
    }
    let logs = RecordLog::ALL.iter().map(|log| {
        (log.as_str(), json!({"stored": counts.stored(*log), "missing": counts.missing(*log)}))
    });
    logs.collect()
}

pub(super) fn text(counts: &RecordCounts) -> String {
    let texts =
        RecordLog::ALL.iter().map(|log| format!("{} {}", counts.stored(*log), plural(*log)));
    texts.collect::<Vec<_>>().join(", ")
}

pub(super) fn warn_if_incomplete(counts: &RecordCounts) {
    if !counts.are_included() {
        note(
            "warning: a backup by an earlier release has no archive, audit log or usage records; \
             keep those directories of a controller, and copy `archive` and `usage/*.log` into a \
             restored one before it starts",
        );
    }
    for log in RecordLog::ALL.iter().filter(|log| counts.missing(**log) > 0) {
        note(&format!("warning: the backup lacks {} {}", counts.missing(*log), plural(*log)));
    }
}

fn plural(log: RecordLog) -> &'static str {
    match log {
        RecordLog::Archive => "archived jobs",
        RecordLog::Audit => "audit entries",
        RecordLog::Usage => "usage entries",
    }
}
