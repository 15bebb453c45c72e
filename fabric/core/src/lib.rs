//! The fabric's rules, without IO: identities, access control, the framing of requests, and the
//! format and proofs of tokens.
//!
//! ```text
//!   certificate facts ──trust──▶ Identity ──access(method)──▶ served, or a Fault
//!                                              ▲
//!   stream bytes ──frame──▶ RequestHeader ─────┘
//!   token text ──token──▶ Token ──join──▶ the bytes to prove (the shell holds the keys)
//! ```
//!
//! # Invariants
//! * An [`identity::Identity`] comes from a verified certificate or it is anonymous; never from a
//!   payload.
//! * What the table of [`access`] does not allow is forbidden.
//! * A length is checked against its limit before anything of that length is allocated.
//! * All functions are total; no input panics.
//!
//! Deliberately absent: sockets, clocks, randomness, keys, signatures and ciphers (`fabric-quic`
//! has them).
#![no_std]

extern crate alloc;

pub mod access;
pub mod delta;
pub mod frame;
pub mod identity;
pub mod join;
pub mod search;
pub mod short_report;
pub mod token;
pub mod trust;

pub use specs::backoff;
