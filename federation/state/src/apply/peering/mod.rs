//! Commands between sites: a home's side and a host's side of grants and loans.

pub mod countries;
pub(crate) mod home;
pub mod host;
pub(crate) mod keys;
pub(crate) mod lend_rules;
pub mod listed;
pub(crate) mod proofs;
pub mod recall;
pub mod reclaim;
pub mod stages;
