//! The agreed state of a site, and the commands that change it. All that must give equal results on
//! every controller is in this crate. No IO and no clock.
//!
//! ```text
//!   Command ─▶ apply ─▶ State, effects
//!                └─ rules ◀─ the leader, before it proposes
//! ```
//!
//! # Invariants
//! * `apply` is total and deterministic: it uses no clock, no randomness and no unordered map. An
//!   obsolete command changes only the revision.
//! * A command that ends something identifies it exactly: a suspicion by the revision at which it
//!   was applied, an agent by its incarnation, a lease by an id that is never reused, a home's
//!   orders by their revision.
//! * A job's epochs only grow. A new one begins only after the previous attempt is known to have
//!   ended, or after its lease or loan has certainly expired.
//! * `apply` rechecks everything that a plan proposes.
//!
//! Deliberately absent: planning (`federation-core`), certificates and signatures (`fabric-quic`),
//! and replication and storage of the log (`federation-raft`, `federation-wal`).
#![no_std]

extern crate alloc;

pub mod apply;
pub mod command;
pub mod rules;
pub mod state;
