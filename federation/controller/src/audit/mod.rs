//! This controller's copy of the audit log. `federation-state` produces the entries.
//!
//! ```text
//!   apply ─▶ Journal (memory) ─▶ DIR/audit/<number of the first entry>.log ─▶ file, syslog
//!                 ▲                          │
//!   other controllers: entries that ─────────┴─▶ `audit ls`, `audit verify`
//!   arrived only as a snapshot
//! ```
//!
//! # Invariants
//! * No failure here stops the controller or delays a request. `doctor` reports it.
//! * Only entries that were never stored here are fetched. Damage is reported, and not repaired.

pub(crate) mod copy_task;
pub(crate) mod export;
pub(crate) mod query;
#[cfg(test)]
mod tests;
pub(crate) mod verify;
