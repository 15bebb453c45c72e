//! Access to a member's directory without running the member: writes a restored state, and inspects
//! the log and the snapshot.

pub(crate) mod restored_logs;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::Path;

use fabric_quic::env::Env;
use federation_state::state::State;
use federation_wal::{Disk, LOCK_FILE, RealDisk, Report, inspect};
use openraft::impls::BasicNode;
use specs::codec::Message;
use specs::id::ControllerId;

use crate::log::contents::LogMemory;
use crate::log::record::LogRecord;
use crate::snapshot::{SnapshotLook, Snapshots, TransferLimit, newest_in};
use crate::start::{StartError, Storage};
use crate::types::{CommittedLeaderId, LogId, Membership, SnapshotMeta, StoredMembership};

/// The term and index of a restored group's last entry, which exists only in its snapshot. No
/// leader has this term, so every later entry has a higher one.
const RESTORED_AT: (u64, u64) = (0, 1);

/// Creates the directory of a single-member group that starts with `state`.
///
/// # Errors
/// The directory cannot be written.
pub fn found_with(
    env: &Env,
    dir: &Path,
    id: ControllerId,
    address: &str,
    state: &State,
) -> Result<(), StartError> {
    let storage = Storage::real(dir)?;
    let alone = BTreeMap::from([(id.0, BasicNode::new(address))]);
    let membership = Membership::new(vec![BTreeSet::from([id.0])], alone);
    let membership = membership.map_err(|error| StartError::Config(error.to_string()))?;
    let (term, index) = RESTORED_AT;
    let at = LogId { leader_id: CommittedLeaderId::new(term), index };
    let meta = SnapshotMeta {
        last_log_id: Some(at),
        last_membership: StoredMembership::new(Some(at), membership),
    };
    let pace = TransferLimit::by(env.clock.clone());
    let (snapshots, _) = Snapshots::open(storage.snapshots, storage.threads, pace)?;
    snapshots.save(&meta, state).map_err(|source| StartError::Directory {
        what: dir.join("snapshots").display().to_string(),
        source,
    })?;
    Ok(())
}

/// The files that a member left on disk.
#[derive(Debug, Default)]
pub struct Look {
    /// The process that has the log open, if one has.
    pub held_by: Option<String>,
    /// None if there is no directory of a log.
    pub log: Option<Report>,
    /// Why the records of an undamaged log cannot be replayed.
    pub nonsense: Option<String>,
    /// The indexes of the first and the last entry in the log.
    pub entries: Option<(u64, u64)>,
    /// The last purged entry.
    pub purged: Option<u64>,
    /// The newest snapshot: its name, and its contents or why it is unusable.
    pub snapshot: Option<(String, Result<SnapshotLook, String>)>,
    /// The names of the markers next to the log.
    pub notes: Vec<String>,
}

/// Inspects a member's directory without changing it. The member may be running.
///
/// # Errors
/// The directory cannot be read.
pub fn look(dir: &Path) -> io::Result<Look> {
    let mut look = Look::default();
    let wal = dir.join("wal");
    if wal.is_dir() {
        look.held_by = holder(&wal)?;
        let mut memory = LogMemory::default();
        let mut nonsense = None;
        let disk = RealDisk::existing(&wal)?;
        let report = inspect(&disk, |seq, bytes| {
            let applied = LogRecord::decode(bytes)
                .map_err(|error| error.to_string())
                .and_then(|it| memory.apply(it, Some(seq)).map_err(|error| error.to_string()));
            if let Err(why) = applied {
                nonsense.get_or_insert(format!("record {seq}: {why}"));
            }
        });
        let report = report.map_err(|error| io::Error::other(error.source))?;
        if let Err(error) = memory.check_beginning() {
            nonsense.get_or_insert(error.to_string());
        }
        look.purged = memory.purged().map(|id| id.index);
        let first = look.purged.map_or(0, |index| index + 1);
        look.entries = memory.last().map(|id| (first, id.index)).filter(|(from, to)| from <= to);
        look.notes = notes(&disk)?;
        look.log = Some(report);
        look.nonsense = nonsense;
    }
    let snapshots = dir.join("snapshots");
    if snapshots.is_dir() {
        let newest = newest_in(&RealDisk::existing(&snapshots)?)?;
        look.snapshot = newest.map(|(name, read)| (name, read.map_err(|error| error.to_string())));
    }
    Ok(look)
}

/// The process that has the log open. The check takes a shared lock, but only for a moment.
pub fn holder(wal: &Path) -> io::Result<Option<String>> {
    let path = wal.join(LOCK_FILE);
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(None),
        Err(std::fs::TryLockError::WouldBlock) => {
            Ok(Some(std::fs::read_to_string(&path)?.trim().to_owned()))
        }
        Err(std::fs::TryLockError::Error(error)) => Err(error),
    }
}

/// The markers next to the log.
fn notes(disk: &dyn Disk) -> io::Result<Vec<String>> {
    let known = ["quarantine", "cut-log"];
    Ok(disk.list()?.into_iter().filter(|name| known.contains(&name.as_str())).collect())
}
