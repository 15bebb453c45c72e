//! Usage records and budgets. See `specs/decisions/0072-usage-records.md`.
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

pub(super) mod allocations;
pub(super) mod batches;
pub(super) mod budget_stops;
pub(super) mod budgets;
pub(super) mod closes;
pub(super) mod credits;
pub(super) mod fetched;
mod journal;
pub(super) mod leases;
pub(super) mod lifecycle;
pub(super) mod loans;
pub(super) mod prices;
pub(super) mod reservations;
pub(super) mod restored;
pub(super) mod startup;
pub(super) mod tariffs;
