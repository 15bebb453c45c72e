//! The controller of a site: the shell around `federation-core`. It keeps the site's log with
//! openraft, answers users, agents and peers, and runs the leader's loop.
//!
//! ```text
//!            fabric-quic ──▶ service ──▶ Leader (core) ──commands──▶ raft ──▶ apply (core)
//!   users, agents, peers        ▲                                     │          │
//!                               └──────── orders, reports, views ◀────┴─ State ◀─┘
//!                                                                        │ effects
//!                                                       leader: plan, ask, nudge ◀┘
//! ```
//!
//! # Invariants
//! * Only `raft/` names openraft.
//! * Nothing is acknowledged before it is durable on a majority.
//! * Agents and peers are answered only by a leader that confirmed, after the question came, that
//!   it leads, and from a state read after that.
//! * Settings that are certain to be equal on all controllers are in the log; `controller.toml`
//!   says only who this process is.
//!
//! Deliberately absent: what any of it means (`federation-core`).

mod backup;
mod certificate_renewal;
mod data_dir;
mod error;
mod leader;
mod locks;
mod metrics;
mod progress_watchdog;
pub mod raft;
mod reachability;
mod serve;
mod service;
mod shared;
mod submit_lane;
mod timings;

pub use backup::file::{Backup, BackupMeta, BackupWriter, read_backup};
pub use backup::restore::{PendingRestore, RestoreOptions, RestoredSite};
pub use data_dir::doctor::{Finding, Findings, Level, certificate, examine, room};
pub use data_dir::file_system::disk_name;
pub use data_dir::layout::{
    ADMIN, InitOptions, Initialised, Joining, NewAdmin, address_of, check_init, discard_member,
    init, is_home_of, new_admin, pending_member, prepare_member, stage_init, write_member,
};
pub use data_dir::staging::Staged;
pub use data_dir::startup_check::check_startup;
pub use error::ControllerError;
pub use federation_core::KNOWN;
pub use serve::{METRICS_FILE, Ready, Reload, serve};
pub use submit_lane::SubmitLane;

/// A runtime for a controller, and for what asks controllers.
///
/// # Errors
/// The system grants no threads.
pub fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    let threads = worker_threads();
    tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()
}

/// A thread for every second core. The log writes on a thread of its own, and a submission is a chain of
/// short steps: of more threads each sleeps between two of them, and to wake one costs as much as a step.
fn worker_threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).div_ceil(2)
}
