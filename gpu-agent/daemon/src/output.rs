//! Uploads the output of tasks to their jobs' homes.

mod follower;
mod segments;
mod streams;
mod tails;
pub(crate) mod upload;
