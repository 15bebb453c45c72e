//! A store: keeps the files of a site's jobs, and exchanges them with the stores of peers. It
//! also imports from buckets, exports to them, and relays sessions between users and running jobs.
//!
//! ```text
//!   users, agents, stores ──▶ service ──▶ catalog ──▶ disk
//!                               │ may it? record it        ▲
//!                               ▼                          │
//!   the site's leader ◀────── link ◀── reporter ──▶ transfers, forwarder ──▶ other stores
//! ```
//!
//! # Invariants
//! * A folder of this site is acknowledged only after its blocks are synced and the log has it.
//! * A folder of this site is deleted only if the log does not have it in this store, or if it is
//!   damaged.
//! * A part for another home is deleted only after that home has accepted or refused it, or after the
//!   peering has ended.
//!
//! Deliberately absent: decisions about access, eviction and placement. The leader makes them.

mod adoption;
mod buckets;
mod catalog;
mod disk;
mod forwarder;
mod guest_inputs;
mod link;
mod relay;
mod reporter;
mod service;
mod sessions;
mod space;
mod start;
mod store;
mod transfers;

pub use adoption::StoredIdentity;
pub use disk::StoreDirectory;
pub use space::{DiskSpace, GUEST_PERCENT_DEFAULT, SpaceLimits};
pub use start::{PORT_DEFAULT, StoreOptions, serve};
