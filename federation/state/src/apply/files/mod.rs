//! Stores, folders and the files of jobs in the log. See `specs/decisions/files.md`.

mod carried_outputs;
pub(crate) mod copies;
mod earlier_outputs;
pub(crate) mod folders;
pub(super) mod logs;
pub(crate) mod notebooks;
pub(crate) mod parts;
mod recovered;
pub(crate) mod stores;
pub(crate) mod waits;
