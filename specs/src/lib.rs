//! The vocabulary of Spillway: every word that more than one part must agree on.
//!
//! ```text
//!   job file, site file ──parse──▶ JobSpec, SiteSpec ─┐
//!                                                     ├─▶ wire messages ──codec──▶ bytes
//!   ids, units, GPU classes ──────────────────────────┘
//! ```
//!
//! The glossary is in `specs/manual/concepts.md`.
//!
//! # Invariants
//! * Nothing here decides, and nothing here knows a clock, a socket or a file.
//! * A value that has been decoded or parsed keeps the rules of its type; inside, it is not
//!   checked again.
//! * A tag or a number, once used, means the same for ever.
//!
//! Deliberately absent: what is agreed in a site (`federation-state`) and how bytes travel
//! (`fabric-core`).
#![no_std]

extern crate alloc;

pub mod address;
pub mod backoff;
pub mod codec;
pub mod collection_sizes;
pub mod fault;
pub mod gpu;
pub mod id;
pub mod isolation;
pub mod job;
pub mod jobfile;
pub mod quota;
pub mod random;
pub mod released;
pub mod shell;
pub mod signals;
pub mod site;
pub mod text;
pub mod unit;
pub mod usage;
pub mod version;
pub mod wire;

pub use job::host_list::node_names;
