//! Runs attempts on a node: their files, their isolation and their supervisors.
//!
//! ```text
//!   agent ─▶ supervisors ═socket═▶ supervisor ─▶ isolation ─▶ tasks
//!     └────▶ job_files, cache          └─▶ remote_shell, slurm, session
//! ```
//!
//! # Invariants
//! * A supervisor is a process of its own. It outlives its agent, and keeps the attempt's deadline.
//! * No task outlives both its supervisor and the agent's next start.
//!
//! Deliberately absent: reports and orders, which the daemon exchanges with the controllers.

pub mod cache;
pub mod files;
pub mod image;
pub mod isolation;
pub mod job_files;
pub mod kubernetes;
pub mod lifecycle;
pub mod output;
pub mod protocol;
pub mod remote_shell;
pub mod session;
pub mod slurm;
pub mod supervisor;
pub mod system;
pub mod task;
