//! How readings become records, what they cost, and which of them a home signs.

pub(crate) mod attempts;
pub(crate) mod batches;
pub(crate) mod budgets;
pub(crate) mod closes;
pub(crate) mod credits;
pub(crate) mod energy;
pub(crate) mod gaps;
pub(crate) mod meter;
pub(crate) mod prices;
pub(crate) mod reservations;
pub(crate) mod tariffs;
