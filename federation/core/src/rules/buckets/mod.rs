//! Rules for imports from buckets and exports to them. See decision 0094.

pub(crate) mod endpoints;
pub(crate) mod tries;
