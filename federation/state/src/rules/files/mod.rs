//! The rules for stores and the files of jobs. See `specs/decisions/files.md`.

pub mod access;
pub mod cached_copies;
pub mod carried_outputs;
pub mod copies;
pub mod earlier_outputs;
pub mod gaps;
pub mod imports;
pub mod incomplete;
pub mod inputs;
pub mod logs;
pub mod mounts;
pub mod notebooks;
pub mod parts;
pub(crate) mod recovered;
pub mod space;
pub mod stores;
