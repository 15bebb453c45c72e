//! The caches that outlive an attempt: inputs, and the folders of accounts.

pub mod account_cache;
pub(crate) mod cache_sweeper;
pub mod input_cache;
pub mod input_metrics;
