//! The rules for stores and the files of jobs. See decision 0063.

pub(crate) mod access;
pub(crate) mod cached_copies;
pub(crate) mod copies;
pub(crate) mod earlier_outputs;
pub(crate) mod imports;
pub(crate) mod incomplete;
pub(crate) mod inputs;
pub(crate) mod logs;
pub(crate) mod mounts;
pub(crate) mod notebooks;
pub(crate) mod parts;
pub(crate) mod recovered;
pub(crate) mod space;
pub(crate) mod stores;
