//! The client of a site. The `federation` command and the stores use it.
//!
//! ```text
//!   jobs: submit, wait, logs, files ──▶ Client ──▶ any controller ──▶ the leader
//!                              └──────────────────▶ the site's stores
//!   answers ──▶ documents: JSON and the rows of tables
//! ```
//!
//! # Invariants
//! * A retried request reuses its id, so that it takes effect once.
//! * An unknown outcome is reported as unknown.
//!
//! Deliberately absent: printing, flags and configuration files. Messages for people go to the
//! caller's [`Observer`]. `examples/submit.rs` is a complete program.

pub mod api_tokens;
mod connection;
pub mod data_sets;
pub mod display;
pub mod documents;
pub mod endpoint_keys;
mod error;
pub mod jobs;
pub mod login;
mod observer;
pub mod pages;
pub mod statement;
pub mod usage;

pub use connection::lane::SubmitLane;
pub use connection::turns::CallTurns;
pub use connection::{BUDGET, Client, GatewayCaller, Stale, Target};
pub use error::{ClientError, ClientResult};
pub use observer::{Observer, Unobserved};
