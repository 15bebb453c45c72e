//! The requests behind `squeue`, `sacct`, `scancel`, `scontrol` and `sinfo`
//! (`specs/decisions/batch-scripts.md`).
//!
//! A client changes jobs in two steps: it lists them, and then names the attempts that it has seen.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::codec::Blob;
use crate::fault::Fault;
use crate::id::{AccountId, Epoch, JobId, NodeId, Revision, SiteId, UserId};
use crate::job::JobSpec;
use crate::job::script_number::ScriptNumber;
use crate::job::user_signal::UserSignal;
use crate::unit::{Millis, Timestamp};
use crate::wire::client::{Empty, JobAttempt, NodeView};

/// Most numbers of one [`ScriptQuery`].
pub const QUERY_NUMBERS_MAX: usize = 50_000;
/// Most names, and most users, of one [`ScriptQuery`].
pub const QUERY_NAMES_MAX: usize = 256;
/// Most attempts of one [`ScriptChange`].
pub const CHANGED_JOBS_MAX: usize = crate::job::ARRAY_MAX as usize;

crate::enumeration! {
    /// The state of a job in Slurm's terms. Slurm prints the text in upper case.
    pub enum ScriptState {
        1 => Pending = "pending",
        2 => Running = "running",
        3 => Completing = "completing",
        4 => Completed = "completed",
        5 => Failed = "failed",
        6 => Cancelled = "cancelled",
        7 => Timeout = "timeout",
        8 => OutOfMemory = "out_of_memory",
        9 => NodeFail = "node_fail",
        10 => Preempted = "preempted",
    }
}

crate::message! {
    /// Asks for the visible batch scripts that match all that is given. An empty list matches all.
    #[derive(Default)]
    pub struct ScriptQuery {
        /// An unknown or hidden number matches nothing, and is no error.
        1 => numbers: Vec<ScriptNumber>,
        /// Values of `SLURM_JOB_NAME`.
        2 => names: Vec<String>,
        /// The names of submitters, at the site or in Unix.
        3 => users: Vec<String>,
        /// Only the caller's own jobs match.
        4 => is_own: bool,
        5 => states: Vec<ScriptState>,
        /// Jobs that ended at or after this time match too, also in the archive. Without it, only
        /// jobs that have not ended match.
        6 => ended_since: Option<Timestamp>,
        7 => submitted_until: Option<Timestamp>,
        /// The `next` of the last answer; zero for the first page.
        8 => from: u64,
    }

    /// One page of jobs, in the order of their numbers.
    pub struct ScriptPage {
        1 => revision: Revision,
        /// The leader's clock.
        2 => at: Timestamp,
        3 => groups: Vec<ScriptGroup>,
        /// Where the next page begins; zero at the end. A page before the end may be empty.
        4 => next: u64,
    }

    /// Consecutive jobs of one submission that have the same spec. An array may have several groups.
    pub struct ScriptGroup {
        /// It has `script`, and neither command nor environment.
        1 => spec: Arc<JobSpec>,
        2 => submitter: String,
        3 => unix_user: String,
        4 => account: AccountId,
        5 => submitted_at: Timestamp,
        6 => jobs: Vec<ScriptJob>,
    }

    /// A plain job, or one element of an array.
    pub struct ScriptJob {
        1 => id: JobId,
        /// `SLURM_JOB_ID`. The array's number is `first_number` in the spec's script.
        2 => number: u64,
        /// `SLURM_ARRAY_TASK_ID`.
        3 => index: Option<u32>,
        4 => state: ScriptState,
        /// One of Slurm's reason codes, such as `Dependency`; empty for none.
        5 => reason: String,
        /// Zero if a signal ended the script.
        6 => exit_code: i32,
        7 => signal: u32,
        /// The last attempt, counted from one; zero before the first.
        8 => epoch: Epoch,
        /// Zero while it is pending.
        9 => started_at: Timestamp,
        10 => ended_at: Timestamp,
        /// Empty while it is pending.
        11 => nodes: Vec<NodeId>,
    }

    /// Applies an action to jobs of a [`ScriptPage`]. A repetition has no further effect.
    pub struct ScriptChange {
        /// The epochs matter only for signals and requeues.
        1 => attempts: Vec<JobAttempt>,
        2 => action: ScriptAction,
        /// The revision of the last page.
        3 => listed: Revision,
    }

    pub struct ScriptsChanged {
        /// The other jobs were changed. Cancelling a job that has ended is no error.
        1 => refusals: Vec<ScriptRefusal>,
        /// Warnings about agents and sites that cannot apply the change.
        2 => remarks: Vec<String>,
    }

    pub struct ScriptRefusal {
        1 => job: JobId,
        2 => fault: Fault,
    }

    /// The caller, and one page of the site's nodes. Engines are nodes, and name their partitions.
    pub struct ScriptSite {
        1 => site: SiteId,
        2 => user: UserId,
        3 => unix_user: String,
        /// The first is the default. It is empty for a user that cannot submit.
        4 => accounts: Vec<AccountId>,
        /// It is empty for a job at a peer.
        5 => nodes: Vec<NodeView>,
        /// Where the next page begins; empty at the end.
        6 => next: Blob,
    }
}

crate::choice! {
    /// What `scancel` or `scontrol` does to a job.
    pub enum ScriptAction {
        1 => Cancel(Empty),
        2 => Signal(UserSignal),
        3 => Requeue(Empty),
        /// Zero removes the limit.
        4 => TimeLimit(Millis),
        /// A running job continues, and is held if it is queued again.
        5 => Hold(Empty),
        6 => Release(Empty),
    }
}

impl ScriptState {
    /// True for a state that a job never leaves.
    #[must_use]
    pub fn is_terminal(self) -> bool {
        !matches!(self, Self::Pending | Self::Running | Self::Completing)
    }
}
