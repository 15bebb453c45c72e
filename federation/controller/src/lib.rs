//! The controller of a site: the shell around `federation-core`. It replicates the site's log with
//! `federation-raft`, and serves users, agents and peers, and runs the leader's loop.
//!
//! ```text
//!            fabric-quic ──▶ service ──▶ Leader (core) ──commands──▶ raft ──▶ apply (core)
//!   users, agents, peers        ▲                                     │          │
//!                               └──────── orders, reports, views ◀────┴─ State ◀─┘
//!                                                                        │ effects
//!                                                       leader: plan, call, wake ◀┘
//! ```
//!
//! # Invariants
//! * Nothing is acknowledged before it is durable on a majority.
//! * Only a leader answers agents and peers. It confirms its leadership after the request has
//!   arrived, and reads the state after that.
//! * Settings that must be equal on all controllers are in the log. `controller.toml` configures
//!   only this process.
//!
//! Deliberately absent: the meaning of commands and state (`federation-state`).

mod access;
mod audit;
mod backup;
mod built_in_store;
mod certificate_renewal;
mod data_dir;
mod error;
mod founding;
mod history;
mod journals;
mod leader;
mod leader_lock;
mod metrics;
mod progress_watchdog;
mod reachability;
mod request;
mod serve;
mod service;
mod shared;
mod timings;
mod usage;

pub use backup::file::{Backup, BackupMeta, BackupWriter, read_backup};
pub use backup::folder::BackupFolder;
pub use backup::restore::{PendingRestore, RestoreOptions, RestoredSite};
pub use backup::segments::{RecordCounts, Segment};
pub use built_in_store::{BuiltInStore, STORE_REMOVED_FILE};
pub use data_dir::config_file::read_config_table;
pub use data_dir::doctor::{Finding, Findings, Level, certificate, disk_space, examine};
pub use data_dir::file_system::disk_name;
pub use data_dir::layout::{
    ADMIN, InitOptions, Initialised, Joining, LocalMember, MemberOptions, NewAdmin, address_of,
    check_init, discard_member, init, is_home_of, member_of, new_admin, pending_member,
    prepare_member, stage_init, write_member,
};
pub use data_dir::staging::Staged;
pub use data_dir::startup_check::check_startup;
pub use data_dir::store_config::{BuiltInStoreConfig, STORE_DIR, StoreListen};
pub use error::ControllerError;
pub use federation_core::KNOWN;
pub use federation_raft::{CutLog, ElectionTimeout, REACHABLE_SPAN};
pub use serve::{METRICS_FILE, Ready, Reload, ServeOptions, serve};
pub use service::check_provider;

/// Builds the runtime for a controller or for a client of controllers.
///
/// # Errors
/// The threads cannot be created.
pub fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    let threads = worker_threads();
    tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()
}

/// One thread for every two cores. The log has its own writer thread, and a submission is a chain
/// of short steps. With more threads, each would sleep between steps, and a wakeup costs as much as
/// a step.
fn worker_threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).div_ceil(2)
}
