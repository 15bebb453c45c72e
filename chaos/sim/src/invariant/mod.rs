//! The promises, one property per file, each with its source. A property compares what really
//! happened with the replicated state, and returns the violations.

pub(crate) mod access;
pub(crate) mod agreed_state;
pub(crate) mod backfill;
pub(crate) mod burn_ins;
pub(crate) mod capacity_index;
mod cpu_jobs;
pub(crate) mod data;
mod dependencies;
mod elastic_growth;
pub(crate) mod elastic_sizes;
pub(crate) mod engines;
mod enrolment;
mod evictions;
pub(crate) mod file_history;
pub(crate) mod files;
mod free_stops;
mod gpu_faults;
mod host_networks;
pub(crate) mod images;
pub(crate) mod isolation;
mod job_calls;
mod l1_recovery;
mod l3_cancel;
pub(crate) mod l5_repair;
pub(crate) mod launches;
mod monotonic_counters;
pub(crate) mod network_checks;
pub(crate) mod no_early_fence;
mod no_unrequested_stop;
mod node_blame;
mod node_constraints;
mod observer;
pub(crate) mod peer_proofs;
mod pods;
pub(crate) mod preemption;
pub(crate) mod quiet_nodes;
mod reboots;
mod reserved_nodes;
mod restarts;
mod s1_one_copy;
mod s2_nothing_lost;
mod s3_finished_kept;
mod s4_one_owner;
mod s5_escrow;
mod s6_quota;
mod s7_residency;
pub(crate) mod s8_proven;
pub(crate) mod sessions;
mod time_limit;
mod usage;
mod yielding;

/// Violations: the name of each property, and the details.
pub(crate) type BrokenProperties = Vec<(&'static str, String)>;
mod recalls;
