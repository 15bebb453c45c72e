//! The output of tasks: reading it, uploading it, and deleting it when the disk is full.

pub(crate) mod disk_cleanup;
mod follower;
pub(crate) mod logs;
mod segments;
mod streams;
mod tails;
pub(crate) mod upload;
