//! Stores, folders and the files of jobs in the log. See decision 0063.

pub(super) mod copies;
mod earlier_outputs;
pub(super) mod folders;
pub(super) mod logs;
pub(super) mod notebooks;
pub(super) mod parts;
mod recovered;
pub(super) mod stores;
pub(super) mod waits;
