//! How readings become records, what they cost, and which of them a home signs.

pub mod attempts;
pub mod batches;
pub mod budgets;
pub mod closes;
pub mod credits;
pub(crate) mod energy;
pub mod gaps;
pub(crate) mod meter;
pub mod prices;
pub mod reservations;
pub mod tariffs;
