//! Placement proposes assignments and grants outside the log. `apply` checks them again.

pub(crate) mod borrowed_gpus;
pub(crate) mod capacity;
pub(crate) mod capacity_index;
pub(crate) mod capacity_summary;
pub(crate) mod dry_run;
pub(crate) mod feasibility;
pub(crate) mod file_locations;
pub(crate) mod fragmentation;
mod grant_slots;
mod interner;
pub(crate) mod lend;
pub(crate) mod node_caches;
pub(crate) mod peer_copies;
pub(crate) mod pending_jobs;
pub(crate) mod plan;
pub(crate) mod prefetches;
pub(crate) mod replacements;
pub mod score;
pub(crate) mod shapes;
pub(crate) mod sites;
pub(crate) mod spill;
pub(crate) mod start_check;
