//! Reads this controller's copy of the usage journal, and signs batches of records.

pub(crate) mod batches;
mod copied;
pub(crate) mod reader;
pub(crate) mod signatures;
