//! Attempts on this node: their files, their supervisors, and the engine that starts supervisors.

pub(crate) mod activity;
pub(crate) mod adopt;
pub(crate) mod checkpoints;
pub(crate) mod cleanup;
pub(crate) mod directory_tree;
pub(crate) mod engine;
pub(crate) mod exceeded_limit;
pub(crate) mod files;
pub(crate) mod image;
pub(crate) mod isolation;
pub(crate) mod job_calls;
pub(crate) mod job_files;
pub(crate) mod mount_wait;
pub(crate) mod namespace;
pub(crate) mod pod_options;
pub(crate) mod probe;
pub(crate) mod process_table;
pub(crate) mod program;
pub mod protocol;
pub(crate) mod refusal;
pub(crate) mod secrets;
pub(crate) mod session_children;
pub(crate) mod slurm_commands;
mod socket_file;
pub(crate) mod supervisor;
pub(crate) mod task_context;
pub(crate) mod unreported_ends;
