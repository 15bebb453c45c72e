//! Rules for imports from buckets and exports to them. See `specs/decisions/inputs.md`.

pub mod endpoints;
pub mod tries;
