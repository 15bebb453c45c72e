//! The timeouts and limits of Raft, each with its reason.

mod election_timeout;

use std::path::PathBuf;

use federation_state::apply::version::KNOWN;
use federation_wal::SEGMENT_BYTES;
use openraft::{Config, ConfigError, SnapshotPolicy};
use specs::id::ControllerId;
use specs::unit::Millis;
use specs::version::Versions;

pub use election_timeout::{ElectionTimeout, ElectionTimeoutError};

/// The number of entries after which a snapshot is due. Until then they stay in memory, and a
/// restart applies them again at a few microseconds each.
pub const SNAPSHOT_ENTRIES: u64 = 1_000_000;
/// The size of the log in bytes at which a snapshot is due, or half the size of the state if that
/// is more. The log is in memory too. Snapshots write at most twice as many bytes as the log.
pub const SNAPSHOT_BYTES: u64 = 32 << 20;
/// The entries that are retained after a snapshot: a member that lags by less catches up without
/// one.
pub const KEPT_ENTRIES: u64 = 50_000;
/// Fewer are retained while the commands in the log exceed this size. An entry of a large site has
/// the commands of many nodes.
pub(crate) const KEPT_BYTES: u64 = 32 << 20;
/// A leader transfers leadership when a write to the log takes this long. That is ten times the
/// worst case of a spinning disk or a busy cloud volume, and as long as a failover may take.
pub(crate) const DISK_YIELDS: Millis = Millis(2_000);
/// A write that takes this long ends the process: clients have timed out by then.
pub(crate) const DISK_ENDS: Millis = Millis(10_000);
/// How often a leader compares what all members have applied. It costs each a few kilobytes.
pub(crate) const VERIFY: Millis = Millis(5_000);
/// The largest command, bytes. A record of the log holds twice as much.
pub const COMMAND_MAX_BYTES: usize = 8 << 20;

/// Entries of one message between members.
const APPEND_ENTRIES_MAX: u64 = 4_096;
/// Entries are purged in batches of this size: each batch costs a sync.
const PURGE_BATCH: u64 = 4_096;
/// The timeout of a snapshot transfer. openraft only passes it to the network layer, which limits
/// each piece instead: no single timeout suits files of every size.
const SNAPSHOT_SPAN: Millis = Millis(24 * 3_600_000);

/// When a snapshot is due.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SnapshotRule {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

/// How a member proceeds if its log was truncated when it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CutLog {
    /// The member does not vote until it has caught up.
    #[default]
    Abstain,
    /// The member votes at once. An operator chooses this when the voters that it would wait for
    /// are permanently lost. Acknowledged commands may be lost in that case.
    Accept,
}

/// How one member takes part in its group.
#[derive(Debug, Clone)]
pub struct RaftConfig {
    pub id: ControllerId,
    /// The parent of `wal` and `snapshots`, which are created if they are missing.
    pub dir: PathBuf,
    pub election_timeout: ElectionTimeout,
    pub snapshot_entries: u64,
    pub snapshot_bytes: u64,
    pub kept_entries: u64,
    /// Size of a segment of the log, bytes.
    pub segment_bytes: usize,
    pub cut_log: CutLog,
    pub disk_yields: Millis,
    pub disk_ends: Millis,
    pub verify: Millis,
    /// The site versions that this member supports. Tests set it to simulate another release.
    pub known: Versions,
}

impl RaftConfig {
    #[must_use]
    pub fn new(id: ControllerId, dir: PathBuf) -> Self {
        Self {
            id,
            dir,
            election_timeout: ElectionTimeout::default(),
            snapshot_entries: SNAPSHOT_ENTRIES,
            snapshot_bytes: SNAPSHOT_BYTES,
            kept_entries: KEPT_ENTRIES,
            segment_bytes: SEGMENT_BYTES,
            cut_log: CutLog::default(),
            disk_yields: DISK_YIELDS,
            disk_ends: DISK_ENDS,
            verify: VERIFY,
            known: KNOWN,
        }
    }

    /// Also raises the limits of a write: a disk that causes no election does not count as stalled.
    #[must_use]
    pub fn with_election_timeout(self, election_timeout: ElectionTimeout) -> Self {
        let disk_yields = self.disk_yields.max(election_timeout.longest());
        let disk_ends = self.disk_ends.max(disk_yields.times(3));
        Self { election_timeout, disk_yields, disk_ends, ..self }
    }

    pub(crate) fn snapshot_rule(&self) -> SnapshotRule {
        SnapshotRule { entries: self.snapshot_entries, bytes: self.snapshot_bytes }
    }

    pub(crate) fn openraft(&self) -> Result<Config, ConfigError> {
        let config = Config {
            cluster_name: "spillway".to_owned(),
            // A restarted leader would campaign at once, even if its log was truncated and it has to
            // abstain.
            enable_leader_restore: Some(false),
            // A member whose log was truncated at startup has fewer entries than it has
            // acknowledged. It does not vote until it has them again, so the leader only has to
            // resend them.
            allow_log_reversion: Some(true),
            // A partitioned member must not depose a healthy leader when it returns.
            enable_pre_vote: Some(true),
            heartbeat_interval: self.election_timeout.heartbeat().0,
            election_timeout_min: self.election_timeout.shortest().0,
            election_timeout_max: self.election_timeout.longest().0,
            // With five voters, a leader without a quorum could prevent the others from electing
            // one.
            quorum_loss_probe_interval: Some(self.election_timeout.longest().times(2).0),
            install_snapshot_timeout: SNAPSHOT_SPAN.0,
            max_payload_entries: APPEND_ENTRIES_MAX,
            // Replicate entries instead of a snapshot as long as they are in the log.
            replication_lag_threshold: u64::MAX / 2,
            // The state machine decides when a snapshot is due.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: self.kept_entries,
            purge_batch_size: PURGE_BATCH.min(self.kept_entries.max(1)),
            ..Config::default()
        };
        config.validate()
    }
}
