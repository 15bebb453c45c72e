//! Consensus within a site: a log that all controllers have in the same order, and the state that
//! results from it. No other crate names openraft.
//!
//! ```text
//!   propose ─▶ openraft ─▶ log::store ─▶ WAL         network ─▶ other members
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
mod archive;
mod config;
mod divergence;
pub mod journal;
mod log;
mod members;
mod node;
mod offline;
#[doc(hidden)]
pub mod probe;
mod propose;
mod raise_version;
mod shared_confirmation;
mod snapshot;
mod start;
mod state_machine;
#[cfg(test)]
mod tests;
mod transport;
mod types;
mod version_gate;
mod wire;

pub use archive::ArchiveView;
pub use archive::scripts::{FoundScripts, ScriptSearch, name_hash};
pub use config::{
    COMMAND_MAX_BYTES, CutLog, ElectionTimeout, ElectionTimeoutError, KEPT_ENTRIES, RaftConfig,
    SNAPSHOT_BYTES, SNAPSHOT_ENTRIES,
};
pub use federation_state::command::Committed;
pub use members::REACHABLE_SPAN;
pub use members::{Member, MembersWithout};
pub use node::{FoundError, Leadership, RaftMetricsView, RaftNode};
pub use offline::holder;
pub use offline::restored_logs::{RestoredLogs, is_restored_archive_file};
pub use offline::{Look, found_with, look};
pub use propose::ProposeError;
pub use propose::Urgency;
pub use raise_version::{MemberVersion, MemberVersions, RaiseError};
pub use shared_confirmation::SharedConfirmation;
pub use snapshot::{SnapshotLook, Threads};
pub use start::{StartError, Storage};
pub use state_machine::Applied;
pub use types::OnFatal;
pub use version_gate::BUILD;
