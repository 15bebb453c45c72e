//! Usage records and budgets. See `specs/decisions/usage.md`.
//!
//! ```text
//!   host:  readings ─▶ meter ─▶ record ─┬─▶ outbox ═ batch ═▶ home: unbilled loan ─▶ journal
//!                                       │     └──◀═ receipt ═══════┘
//!                                       └─────┴─▶ journal
//! ```
//!
//! # Invariants
//! * The command that appends usage to the journal also removes it from the state.
//! * An attempt has at most one record for each day that is not disputed.

pub(crate) mod allocations;
pub(crate) mod batches;
pub(crate) mod budget_stops;
pub(crate) mod budgets;
pub(crate) mod closes;
pub(crate) mod credits;
pub(crate) mod fetched;
mod journal;
pub(super) mod leases;
pub(crate) mod lifecycle;
pub(super) mod loans;
pub(crate) mod prices;
pub(crate) mod reservations;
pub(super) mod restored;
pub(super) mod startup;
pub(crate) mod tariffs;
