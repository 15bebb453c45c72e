//! The output of tasks: reading it, uploading it, and deleting it when the disk is full.

pub(crate) mod disk_cleanup;
pub(crate) mod logs;
pub(crate) mod upload;
