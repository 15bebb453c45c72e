//! Consensus within a site: a log that all controllers have in the same order, and the state that
//! results from it. Nothing outside this module names openraft.
//!
//! ```text
//!   propose ─▶ openraft ─▶ log_store ─▶ WAL          network ─▶ other members
//!                 │            ▲                        │
//!                 │            └── serve ◀── lanes, calls
//!                 ▼
//!           state_machine ─▶ State (watch), Applied (mpsc) ─▶ snapshot
//! ```
//!
//! # Invariants
//! * [`RaftNode::propose`] returns after a majority has the command on disk and this member has
//!   applied it.
//! * The state that [`RaftNode::confirm`] returns includes every command that was acknowledged
//!   anywhere before the call.
//! * A leader that restarts is a follower first.
//! * A member whose log was truncated at startup votes for no candidate that could lack the
//!   truncated entries.
//! * The id of a controller is never reused, and a member that lost its disk never returns under
//!   its old id.
//!
//! Deliberately absent: clock-based reads (leader leases), witnesses, and the meaning of commands.

mod abstain;
mod append_acks;
mod archive;
mod commit_notices;
mod config;
mod disk_watchdog;
mod divergence;
mod divergence_audit;
mod links;
mod log_contents;
mod log_store;
mod marker;
mod member_calls;
mod members;
mod network;
mod node;
mod offline;
#[doc(hidden)]
pub mod probe;
mod propose;
mod raise_version;
mod record;
mod serve;
pub(crate) mod shared_confirmation;
pub(crate) mod snapshot;
mod snapshot_trigger;
mod start;
mod state_machine;
#[cfg(test)]
mod tests;
mod types;
mod verify;
mod version_gate;
mod wire;

pub use archive::ArchiveView;
pub use config::{
    COMMAND_MAX_BYTES, CutLog, ELECTION_MAX, ELECTION_MIN, HEARTBEAT, KEPT_ENTRIES, RaftConfig,
    SNAPSHOT_BYTES, SNAPSHOT_ENTRIES,
};
pub use federation_core::Committed;
pub(crate) use members::REACHABLE_SPAN;
pub use members::{Member, MembersWithout};
pub use node::{FoundError, Leadership, RaftMetricsView, RaftNode};
pub(crate) use offline::holder;
pub use offline::{Look, found_with, look};
pub use propose::ProposeError;
pub(crate) use propose::Urgency;
pub use raise_version::{MemberVersion, MemberVersions, RaiseError};
pub use snapshot::{SnapshotLook, Threads};
pub use start::{StartError, Storage};
pub use state_machine::Applied;
pub use types::OnFatal;
pub use version_gate::BUILD;
