//! Machines: controllers with their shared log, nodes with their agents, supervisors and GPUs, and
//! stores.

mod buckets;
mod cache_checks;
pub(crate) mod clock;
mod controller;
mod copies;
mod gpu_health;
mod images;
mod input_cache;
mod leader;
pub(crate) mod log;
mod member;
mod node;
mod outbox;
mod overload;
mod pair_checks;
mod proofs;
mod setup_steps;
mod short_reports;
mod store;
mod store_requests;
mod supervisor;
