//! Scheduling at one site, or at a home with a host: quota, queue order, preemption, reservations,
//! loans and their explanations.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod backfill;
mod call_backs;
mod claims;
pub(crate) mod cpu_jobs;
mod cpu_quota;
mod dependencies;
mod displacement;
mod domains;
mod duplicate_nodes;
mod eviction;
mod fair_share;
mod goodput;
mod hard_budgets;
mod head_of_line;
mod held_gpus;
mod idle_grants;
mod job_calls;
mod launch;
mod lease_terms;
mod loan_cpu_memory;
pub(crate) mod loan_requirements;
mod missing_workdir;
mod outliers;
mod peer_proofs;
mod preemption;
mod proof_demands;
mod quota;
mod reasons;
mod replanning;
mod reservations;
mod restarts;
mod retries;
mod script_commands;
mod script_shapes;
mod shared_gpus;
mod sized_classes;
mod spill;
mod starvation;
mod why_constraints;
mod why_hints;
