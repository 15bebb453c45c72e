//! The history of jobs' files that the invariants compare with.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use specs::id::{Epoch, JobId};
use specs::job::JobSpec;
use specs::job::files::{Digest, FolderId};

use crate::machine::clock::Time;

#[derive(Debug, Clone, Default)]
pub(crate) struct FileOracle {
    /// The job for which each folder was uploaded.
    pub(crate) uploads: BTreeMap<Digest, Arc<JobSpec>>,
    /// The attempt that wrote each other folder.
    pub(crate) origins: BTreeMap<Digest, FolderOrigin>,
    pub(crate) attempts: BTreeMap<(JobId, Epoch), AttemptTruth>,
    /// What each folder with outputs has.
    pub(super) writes: BTreeMap<Digest, BTreeSet<OutputWrite>>,
    /// The shards that a home has recorded, by checkpoint and rank.
    pub(super) recorded: BTreeMap<JobId, BTreeMap<FolderOrigin, BTreeMap<u32, Digest>>>,
    /// The jobs of each site's notebook, in the order of their admission.
    pub(crate) notebook_starts: BTreeMap<usize, Vec<JobId>>,
    /// The sites that keep two copies.
    pub(crate) replicating: BTreeSet<usize>,
    /// The sites at which a store has lost its disk.
    pub(crate) damaged: BTreeSet<usize>,
    /// The folders whose senders were told that they have two copies.
    pub(super) confirmed: BTreeSet<FolderId>,
    /// The jobs that have had a checkpoint with two copies.
    pub(super) protected_jobs: BTreeSet<JobId>,
    /// The folders that were ever in a store of each site.
    pub(super) arrived: BTreeSet<(usize, FolderId)>,
}

/// Later checkpoints of a job compare as greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FolderOrigin {
    pub(crate) epoch: Epoch,
    pub(crate) step: u64,
}

/// What one node has added to the outputs in one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OutputWrite {
    pub(super) epoch: Epoch,
    pub(super) rank: u32,
    pub(super) step: u64,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct AttemptTruth {
    pub(super) writes: BTreeSet<OutputWrite>,
    /// The number of nodes that have packed their results.
    pub(crate) closed_nodes: u32,
    pub(crate) began_at: Option<Time>,
    /// The parts of the checkpoint that it saved on SIGTERM.
    pub(crate) final_parts: BTreeSet<Digest>,
    /// The last complete checkpoint at its placement.
    pub(super) starts_from: Vec<Digest>,
    /// When its home recorded its end, or last received a report of its pending files after that.
    pub(super) reported_at: Option<Time>,
    /// Its holders were silent for a loan term.
    pub(super) was_silent: bool,
    /// Why its home refused one of its results while it had the job.
    pub(super) refusal: Option<String>,
}
