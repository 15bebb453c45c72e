//! The fabric's shell: authenticated connections between the processes of a federation, over
//! QUIC with TLS 1.3 on both sides.
//!
//! ```text
//!   Env ──▶ Endpoint ──connect / accept──▶ Connection ──call──▶ Service of the other end
//!             │ ▲                              └────lane────▶
//!     pki ────┘ └── TrustStore: whose authority is trusted, who is denied
//! ```
//!
//! # Invariants
//! * The caller's identity comes from its certificate alone. The access table is checked before the
//!   body of a request is read.
//! * A connection is established only after a response has arrived on it. By then each side has
//!   verified the other.
//! * A call has one of three results: the other side's response, certainly not delivered, or
//!   unknown.
//! * Either end may call, whichever of them dialed.
//! * An abandoned stream is reset, so that a partial message is never taken for a complete one.
//! * Everything from outside comes through [`env::Env`]. Only `env/system.rs` names the real ones.
//!
//! * A name is looked up only for a new connection, beside the attempts to make one.
//!
//! Deliberately absent: retries (the caller knows what may be repeated), resumption and early
//! data, what a request means, and the record of used tokens.

pub mod atomic_file;
pub mod connection;
pub mod crypto;
pub mod endpoint;
pub mod env;
pub mod lane;
pub mod pki;
pub mod pool;
pub mod reach;
pub mod redeem;
pub mod renew;
pub mod service;
pub mod settings;
pub mod trust;
pub mod verify;

// Shells depend only on this crate, so it re-exports the parts of the core that they need.
pub use fabric_core::{backoff, delta, identity, search, short_report, token};
