//! Rules for imports from buckets and exports to them. See decision 0094.

pub mod endpoints;
pub mod tries;
