//! The output of tasks on this node: reading it, and deleting it when the disk is full.

pub mod disk_cleanup;
pub(crate) mod file_paths;
pub mod logs;
