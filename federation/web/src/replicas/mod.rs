//! The sessions to the replicas of endpoints (`specs/decisions/endpoints.md`).
//!
//! ```text
//!   table ─▶ endpoint: lookups, choice ─▶ replica: session, probes, drain ─▶ link: connections
//! ```
//!
//! # Invariants
//! * A request to a ready replica makes no call to a controller.
//! * A replica's watch stream stays open until its last request has ended.

mod endpoint;
mod headers;
mod health;
mod keep_alive;
mod link;
mod probe;
pub(crate) mod readiness;
mod replica;
mod site_client;
mod stream_io;
mod table;

pub(crate) use endpoint::ReplicaFilter;
pub(crate) use headers::CREDENTIAL_HEADERS;
pub(crate) use link::{BusyConnection, ReplicaAnswer};
pub(crate) use replica::ReplicaSlot;
pub use table::ReplicaTable;
