//! Statements: the usage records that two sites have signed, as lines of JSON.
//! `specs/manual/reference/formats.md` has the format.
//!
//! # Invariants
//! * Every release writes the same bytes for a record, because the signatures cover them.

mod close;
mod frame;
mod signed_text;
#[cfg(test)]
mod tests;
mod verify;
mod write;

pub use close::SignedClose;
pub use signed_text::{SignedBatch, fingerprint, month_text};
pub use verify::{StatementTotals, VerifiedStatement, verify};
pub use write::{CloseStatus, WrittenStatement, write};
