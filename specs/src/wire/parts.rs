//! Messages about the files of attempts, between agents, stores, controllers and peers.
//! `specs/decisions/files.md` describes the protocol.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use super::output::LogSegment;
use super::prefetch::{HostCache, LargeInput};
use crate::codec::OrDefault;
use crate::id::{AccountId, Epoch, JobId, KeyId, LeaseId, NodeId, Revision, SiteId, StoreId};
use crate::job::files::{Digest, Folder};
use crate::job::output_rules::OutputRules;
use crate::unit::Timestamp;

/// Longest label of a checkpoint, in bytes.
pub const LABEL_BYTES_MAX: usize = 128;
/// Longest note of a part, and longest obstacle of pending files, in bytes.
pub const NOTE_BYTES_MAX: usize = 300;
/// Most attempts with pending files in one report.
pub const PENDING_MAX: usize = 20_000;
/// Most stores of a site.
pub const STORES_MAX: usize = 64;

crate::enumeration! {
    pub enum PartKind {
        /// A checkpoint, or this node's shard of one.
        1 => Checkpoint = "checkpoint",
        /// A checkpoint was not sent. The note has the reason.
        2 => Discarded = "discarded",
        /// The attempt has ended on this node. `saved_at` names its last checkpoint.
        3 => End = "end",
        /// The outputs after the attempt's end.
        4 => Result = "result",
        /// A copy of the outputs of a running attempt.
        5 => Snapshot = "snapshot",
        /// A segment of the tasks' output. It never waits in an outbox. Since `ClusterVersion::COPIES`.
        320 => Log = "log",
        /// A copy of the outputs for the next attempt. It never waits in a node's outbox. Since
        /// `ClusterVersion::V35`.
        2000 => Outputs = "outputs",
    }
}

crate::message! {
    /// What one node of an attempt sends to the job's home.
    pub struct Part {
        1 => kind: PartKind,
        2 => home: SiteId,
        3 => job: JobId,
        4 => epoch: Epoch,
        5 => node: NodeId,
        6 => rank: u32,
        /// None if it has no files.
        7 => folder: Option<Folder>,
        /// When the job announced the checkpoint, by the node's clock.
        8 => saved_at: Timestamp,
        /// Empty unless the checkpoint is sharded.
        9 => label: String,
        /// What is missing or was left out, for people.
        10 => note: String,
        /// Files of a result could not be read.
        11 => is_incomplete: bool,
        /// The attempt ended by itself on this node, so its end may count even if it is late.
        12 => has_exited: bool,
        /// The request that a snapshot answers.
        13 => request: Revision,
        /// The digest of the paths of a result's files outside the checkpoint. Without it, the home
        /// keeps the result only if the attempt's end counts: it has no such files, or its tasks
        /// were killed without notice.
        200 => kept_names: Option<Digest>,
        /// A checkpoint has only restored files and logs, so it is no progress.
        201 => is_unchanged: bool,
        /// Present for a log.
        320 => segment: Option<LogSegment>,
        /// The size of the attempt if the job is elastic, and otherwise zero. A home needs it only
        /// after a restore, for attempts that its backup lacks.
        1140 => nodes: u32,
        /// The node has started with the files that the job's [`OutputRules`] restore. Such parts
        /// from all nodes replace those of earlier attempts.
        2000 => has_restored: bool,
        /// A copy of the outputs was made after the attempt's end.
        2001 => is_last: bool,
        /// A result of a job that names no outputs.
        2002 => is_default: bool,
        /// For a result, one bit for each named output that does not exist on this node.
        2003 => missing_outputs: Option<u64>,
        /// A gap that only the node knows. For a default result, it arises if another attempt
        /// follows.
        2004 => loss: String,
    }

    /// Files of an attempt that a node or a store holds, and that are not at their home yet.
    pub struct PendingFiles {
        1 => home: SiteId,
        2 => job: JobId,
        3 => epoch: Epoch,
        4 => bytes: u64,
        /// Why the last transfer failed; usually empty.
        5 => obstacle: String,
        /// The obstacle is a full store or a quota.
        6 => waits_for_space: bool,
        /// No checkpoint is among them, so no restart waits for them.
        200 => lacks_checkpoint: bool,
    }

    /// Where a store is reached.
    pub struct StoreAddress {
        1 => name: StoreId,
        2 => address: String,
        /// Callers refuse a store with another key.
        3 => key: KeyId,
        /// Its directory, if nodes may read it in place.
        4 => shared_dir: String,
        /// It takes no new files: it is being removed, or it is a built-in store on standby.
        5 => is_read_only: bool,
        /// Most space for the inputs of guests; none if it is unknown.
        6 => guest_bytes_max: Option<u64>,
    }

    /// A folder, and the node that wrote it.
    pub struct NodeFolder {
        /// None for an upload.
        1 => node: Option<NodeId>,
        2 => folder: Folder,
    }

    /// The outputs of a job's interrupted attempts. They fill the paths that its results lack.
    pub struct EarlierOutputs {
        /// The latest attempt first.
        1 => parts: Vec<NodeFolder>,
        /// Their files at this path do not count.
        2 => checkpoint_path: Option<String>,
        /// The number of parts of each of the first attempts. What one of them has deleted is
        /// deleted from those before it. The remaining parts only fill paths.
        2000 => attempt_sizes: Vec<u32>,
    }

    /// An input of an attempt: the path `from` in the union of the parts, placed at `to`.
    pub struct InputFiles {
        1 => parts: Vec<NodeFolder>,
        2 => from: String,
        3 => to: String,
        /// Absent below `ClusterVersion::REPAIRS`.
        200 => earlier: Option<EarlierOutputs>,
        /// The job sees it read-only, and never sends it home. Never below `ClusterVersion::DATA`.
        900 => is_data_set: bool,
    }

    /// The files that an attempt starts with. A node may read only these.
    pub struct StartFiles {
        /// The job's account at its home.
        1 => account: AccountId,
        2 => inputs: Vec<InputFiles>,
        /// The parts of the last complete checkpoint, by rank. With `restore: own`, a launch has
        /// only those of [`StartFiles::with_own_shard`].
        3 => checkpoint: Vec<Folder>,
        /// A line for the attempt's standard error, if a newer checkpoint was lost or an input is
        /// incomplete. Empty below `ClusterVersion::COPIES`.
        300 => loss_notice: String,
        /// This field and the next are absent below `ClusterVersion::V35`.
        2000 => output_rules: OrDefault<OutputRules>,
        /// The outputs that the attempt starts with.
        2001 => outputs: Option<EarlierOutputs>,
    }

    /// An attempt on a node that sends files home.
    pub struct SendingAttempt {
        1 => lease: LeaseId,
        /// The latest request for a snapshot; zero if there is none.
        2 => snapshot: Revision,
        /// See [`SnapshotOrder::checkpoint_at`].
        2000 => checkpoint_at: Timestamp,
    }

    /// The part of a node's orders that concerns files.
    #[derive(Default)]
    pub struct FileOrders {
        /// The stores that are up.
        1 => stores: Vec<StoreAddress>,
        2 => attempts: Vec<SendingAttempt>,
        /// The inputs of waiting jobs that the node's cache is to have.
        940 => prefetch: Vec<LargeInput>,
    }

    /// The part of a host's report that concerns files.
    #[derive(Default)]
    pub struct PeerFiles {
        /// The stores that are up.
        1 => stores: Vec<StoreAddress>,
        /// What its reachable nodes and stores hold for the recipient.
        2 => pending: Vec<PendingFiles>,
        /// No living node and no store can hold more than that.
        200 => is_complete: bool,
        550 => abandoned: Vec<AbandonedAttempt>,
        /// The nodes with a cache on which the recipient has an idle GPU or a prefetch.
        940 => caches: Vec<HostCache>,
        /// As a home, the sender answers `peer.cache-check`.
        960 => checks_copies: bool,
    }

    /// An attempt whose temporary nodes are gone, with all files that they still had.
    pub struct AbandonedAttempt {
        1 => job: JobId,
        /// One of those nodes. No other attempt has run there.
        2 => node: NodeId,
    }

    /// A home's requests for copies of the outputs of a running job.
    #[derive(Copy)]
    pub struct SnapshotOrder {
        1 => job: JobId,
        2 => request: Revision,
        /// When the attempt saved its last complete checkpoint, or zero. When this changes, each
        /// node sends the outputs that the next attempt gets.
        2000 => checkpoint_at: Timestamp,
    }
}

/// Its name and its address, for messages.
impl fmt::Display for StoreAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the store {}", self.name)?;
        if self.address.is_empty() { Ok(()) } else { write!(f, " at {}", self.address) }
    }
}

impl InputFiles {
    /// Its parts, and then those of earlier attempts.
    pub fn all_parts(&self) -> impl Iterator<Item = &NodeFolder> {
        self.parts.iter().chain(self.earlier.iter().flat_map(|earlier| &earlier.parts))
    }
}

impl StartFiles {
    /// Adds to the text at the beginning of the attempt's standard error.
    pub fn add_notice(&mut self, notice: &str) {
        let separator = if self.loss_notice.is_empty() { "" } else { "; " };
        self.loss_notice.extend([separator, notice]);
    }

    /// The same files with only the first shard and, last, the shard of `rank`.
    #[must_use]
    pub fn with_own_shard(&self, rank: usize) -> Self {
        let first = self.checkpoint.first().filter(|_| rank > 0);
        let checkpoint = first.into_iter().chain(self.checkpoint.get(rank)).cloned().collect();
        Self {
            account: self.account.clone(),
            inputs: self.inputs.clone(),
            checkpoint,
            loss_notice: self.loss_notice.clone(),
            output_rules: self.output_rules,
            outputs: self.outputs.clone(),
        }
    }

    /// All folders that it names.
    pub fn folders(&self) -> impl Iterator<Item = &Folder> {
        let parts = self.inputs.iter().flat_map(InputFiles::all_parts);
        let parts = parts.chain(self.outputs.iter().flat_map(|outputs| &outputs.parts));
        parts.map(|part| &part.folder).chain(&self.checkpoint)
    }

    /// The size of those folders. A folder that it names twice counts once.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let sizes: BTreeMap<_, _> = self.folders().map(|it| (&it.id, it.bytes)).collect();
        sizes.into_values().fold(0, u64::saturating_add)
    }
}

impl Part {
    /// A part without files.
    #[must_use]
    pub fn empty(kind: PartKind, home: SiteId, job: JobId, epoch: Epoch, node: NodeId) -> Self {
        Self {
            kind,
            home,
            job,
            epoch,
            node,
            rank: 0,
            folder: None,
            saved_at: Timestamp(0),
            label: String::new(),
            note: String::new(),
            is_incomplete: false,
            has_exited: false,
            request: Revision(0),
            kept_names: None,
            is_unchanged: false,
            segment: None,
            nodes: 0,
            has_restored: false,
            is_last: false,
            is_default: false,
            missing_outputs: None,
            loss: String::new(),
        }
    }

    /// What a holder sends instead of a part that no store has space for. None if it waits for space.
    #[must_use]
    pub fn without_space(&self, reason: &str) -> Option<Self> {
        let gives_way =
            self.is_default || matches!(self.kind, PartKind::Outputs | PartKind::Snapshot);
        (gives_way && self.folder.is_some()).then(|| Self {
            folder: None,
            note: short_note(reason),
            is_incomplete: true,
            ..self.clone()
        })
    }

    /// Check this before storing or using a received value.
    #[must_use]
    pub fn is_well_formed(&self) -> bool {
        let is_own = self
            .folder
            .as_ref()
            .is_none_or(|folder| folder.id.home == self.home && folder.id.job == Some(self.job));
        let fits_kind = match self.kind {
            PartKind::Checkpoint => self.folder.is_some(),
            PartKind::Discarded | PartKind::End => self.folder.is_none(),
            PartKind::Result | PartKind::Snapshot | PartKind::Outputs => true,
            PartKind::Log => {
                let described = self.segment.as_ref().zip(self.folder.as_ref());
                described.is_some_and(|(segment, folder)| segment.describes(folder))
            }
        };
        is_own
            && fits_kind
            && self.label.len() <= LABEL_BYTES_MAX
            && self.note.len() <= NOTE_BYTES_MAX
            && self.loss.len() <= NOTE_BYTES_MAX
    }
}

/// The text, shortened to [`NOTE_BYTES_MAX`].
#[must_use]
pub fn short_note(text: &str) -> String {
    text[..text.floor_char_boundary(NOTE_BYTES_MAX)].into()
}
