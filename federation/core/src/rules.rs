//! Rules that are checked twice: by the leader before it proposes a command, and by `apply`.

pub(crate) mod access;
pub(crate) mod account;
pub(crate) mod capacity;
pub(crate) mod cpu_jobs;
pub(crate) mod data_sets;
pub(crate) mod engines;
pub(crate) mod files;
pub(crate) mod fits;
pub(crate) mod goodput;
pub(crate) mod health;
pub(crate) mod isolation;
pub(crate) mod lend;
pub(crate) mod metering;
pub(crate) mod peer_proofs;
pub(crate) mod proofs;
pub(crate) mod quota;
pub(crate) mod recall;
pub(crate) mod registry;
pub(crate) mod repair;
pub(crate) mod reservation;
pub(crate) mod residency;
pub(crate) mod resources;
pub(crate) mod sessions;
pub(crate) mod sso;
pub(crate) mod suggestions;
pub(crate) mod yielding;
