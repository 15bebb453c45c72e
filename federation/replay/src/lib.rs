//! Replays the jobs of trace files. Three published protocols compare the decisions of
//! `federation-core` with published policies. Simulations run the jobs on sites that an operator
//! describes.
//!
//! ```text
//!   file.csv[.gz] ─▶ read, trace ─┬▶ fgd       placement on a cluster that fills up ─▶ report
//!                                 ├▶ queue     order of gangs on one cluster        ─▶ report
//!                                 ├▶ spill     a home and a remote site             ─▶ report
//!                                 └▶ simulate  any sites, with their real leaders   ─▶ report
//! ```
//!
//! # Invariants
//! * Time is virtual and random numbers are seeded: equal arguments produce equal reports.
//! * In `queue` and `spill`, the policy `ours` is the planner that leaders run, driven by
//!   `simulate`. In `fgd` it is the leaders' score, and `live` is their index with that score.
//! * A report marks each policy that knows durations. `ours` never does.
//!
//! Deliberately absent: printing.

pub mod fgd;
mod node_pool;
mod protocol;
pub mod queue;
pub mod read;
mod rng;
pub mod simulate;
pub mod spill;
pub mod trace;
