//! Runs attempts on a node: their files, their isolation and their supervisors.
//!
//! ```text
//!   agent ─▶ supervisors ═socket═▶ supervisor ─▶ isolation ─▶ tasks
//!     └────▶ job_files, caches         └─▶ remote_shell, slurm, session
//! ```
//!
//! # Invariants
//! * A supervisor is a process of its own. It outlives its agent, and keeps the attempt's deadline.
//! * No task outlives both its supervisor and the agent's next start.
//!
//! Deliberately absent: reports and orders, which the daemon exchanges with the controllers.

pub mod account_cache;
pub mod activity;
pub mod adopt;
mod cache_sweeper;
pub(crate) mod checkpoints;
pub mod cleanup;
pub(crate) mod descriptors;
pub mod directory_tree;
pub mod exceeded_limit;
pub mod files;
pub mod image;
pub mod input_cache;
pub mod input_metrics;
pub mod isolation;
pub mod job_calls;
pub mod job_files;
pub(crate) mod mount_wait;
pub(crate) mod mpi_job;
pub mod namespace;
pub mod output;
pub(crate) mod own_program;
pub mod pod_hosts;
pub mod pod_objects;
pub mod pod_options;
pub mod probe;
pub(crate) mod program;
pub mod protocol;
pub(crate) mod refusal;
pub mod remote_shell;
pub(crate) mod secrets;
pub mod session;
pub(crate) mod session_children;
pub(crate) mod setup_marker;
pub mod slurm;
mod socket_file;
pub mod supervisor;
pub mod supervisors;
pub mod task_commands;
pub(crate) mod task_context;
pub mod unreported_ends;
