//! Commands between sites: a home's side and a host's side of grants and loans.

pub(crate) mod home;
pub(crate) mod host;
pub(crate) mod proofs;
pub(crate) mod reclaim;
