//! The messages between processes.

pub mod agent;
pub mod bucket;
pub mod cached_copies;
pub(crate) mod cause;
pub mod client;
pub mod engine;
pub mod failure;
pub mod image;
pub mod infiniband;
pub mod job_call;
pub mod join;
pub mod listing;
pub mod method;
mod method_types;
pub mod network_check;
pub mod node;
pub mod output;
pub mod parts;
pub mod peer;
pub mod permission;
pub mod prefetch;
pub mod revocation;
pub mod rotation;
pub mod script_jobs;
pub mod secret;
pub mod session;
pub mod store;
