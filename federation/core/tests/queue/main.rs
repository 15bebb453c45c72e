//! Scheduling at one site, or at a home with a host: quota, queue order, preemption, reservations,
//! loans and their explanations.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

#[path = "../common/mod.rs"]
mod common;

mod astray;
mod behind;
mod blocked;
mod carried;
mod causes;
mod dependencies;
mod evict;
mod fair;
mod hints;
mod kept;
mod launch;
mod leaving;
mod loans;
mod preempt;
mod proofs;
mod quota;
mod reclaim;
mod reserve;
mod shown;
mod sized;
mod turns;
mod twins;
mod verdict;
