//! Serves backups: a user reads the whole state in pieces while the site continues to run.

use std::sync::Arc;

use federation_core::{Audited, State};
use federation_raft::journal::segment::{EntryHead, Frames};
use federation_raft::journal::store::EntryRange;
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::usage::TimeSpan;
use specs::version::ClusterVersion;
use specs::wire::client::{
    BackupOpen, BackupOpened, BackupPiece, BackupRead, BackupRecords, NumberedRecord, RecordLog,
    RecordPage, RecordRange,
};

use super::lookup::archive_fault;
use crate::access::audited;
use crate::access::authenticate::{Consistency, authenticate_user};
use crate::journals;
use crate::request::ClientRequest;
use crate::shared::Shared;

/// Captures the state. It is confirmed to be the newest unless the caller accepts a stale one.
pub(crate) async fn open(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    BackupOpen { stale }: BackupOpen,
) -> Result<BackupOpened, Fault> {
    let heard = shared.group.heard();
    let state = if stale { shared.group.state() } else { shared.confirm().await? };
    record_read(shared, request, stale).await?;
    let backup = u64::from_be_bytes(shared.env.random_bytes());
    let revision = state.revision;
    let records = record_ranges(shared, &state);
    // Only the leader has the latest readings.
    let counted =
        shared.run_long(|| shared.with_leader(|leader, now| leader.state_for_backup(now, &state)));
    let state = counted.unwrap_or(state);
    shared.backups.open(backup, state, shared.env.clock.now())?;
    Ok(BackupOpened {
        backup,
        site: shared.site.clone(),
        revision,
        at: shared.env.clock.wall(),
        controller: shared.id,
        authority: Blob(shared.env.crypto.sha256(shared.authority().certificate()).to_vec()),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        heard,
        records,
    })
}

/// The records that belong to the state, without those that this controller has let expire.
fn record_ranges(shared: &Shared, state: &State) -> Vec<RecordRange> {
    let first_job = shared.group.archive().dropped + 1;
    let first_entry = shared.group.journals().audit.status().index.dropped + 1;
    let mut ranges = vec![
        RecordRange { log: RecordLog::Archive, first: first_job, last: state.archived },
        RecordRange { log: RecordLog::Audit, first: first_entry, last: state.access.audit_entries },
    ];
    for entries in state.usage.required_entries(TimeSpan::ALWAYS) {
        ranges.push(RecordRange {
            log: RecordLog::Usage,
            first: entries.start,
            last: entries.end - 1,
        });
    }
    ranges
}

/// Returns records for an open backup.
pub(crate) async fn records(
    shared: &Shared,
    BackupRecords { backup, range }: BackupRecords,
) -> Result<RecordPage, Fault> {
    shared.backups.touch(backup, shared.env.clock.now())?;
    let RecordRange { log, first, last } = range;
    let journal = match log {
        RecordLog::Archive => {
            let records = shared.group.archived_records(first, last).await;
            return Ok(RecordPage { records: records.map_err(|error| archive_fault(&error))? });
        }
        RecordLog::Audit => &shared.group.journals().audit,
        RecordLog::Usage => &shared.group.journals().usage,
    };
    let page = journal.off_thread(move |journal| {
        journal.flush(0);
        let bytes = journals::frames(journal, EntryRange { first, last })?;
        let records = Frames::<EntryHead>::of(&bytes).map(|frame| NumberedRecord {
            number: frame.entry.number,
            bytes: Blob(frame.body().to_vec()),
        });
        Ok(RecordPage { records: records.collect() })
    });
    page.await.map_err(|error| journals::unreadable(&error))
}

/// Records the backup in the audit log. A stale backup is the last resort of a site without a
/// leader, so its entry is sent once there is one.
async fn record_read(
    shared: &Shared,
    request: &ClientRequest,
    is_stale: bool,
) -> Result<(), Fault> {
    let state = shared.group.state();
    if state.version < ClusterVersion::USERS {
        return Ok(());
    }
    let objects = vec!["backup".to_owned()];
    if !is_stale {
        if request.gateway.is_none() {
            authenticate_user(shared, &state, request, Consistency::Leader).await?;
        }
        return audited::record(shared, request, objects).await;
    }
    tracing::warn!(
        user = request.user(),
        address = request.address,
        "serving a backup without the leader's confirmation; it may lack recent changes"
    );
    let read = Audited { objects, ..request.envelope(shared.env.clock.wall(), Vec::new()) };
    if shared.pending_audit.add_read(read) {
        return Ok(());
    }
    Err(Fault::new(FaultCode::Busy, "too many backups wait to be recorded in the audit log"))
}

/// Returns one piece of an open backup.
pub(crate) async fn read(
    shared: &Arc<Shared>,
    BackupRead { backup, piece, disk }: BackupRead,
) -> Result<BackupPiece, Fault> {
    let piece = shared.backups.read(backup, piece, shared.env.clock.now()).await?;
    if piece.last {
        shared.backups.note(shared.env.clock.wall(), disk);
    }
    Ok(piece)
}
