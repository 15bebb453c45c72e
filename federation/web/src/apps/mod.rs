//! The gateway to endpoints: it passes requests for `LABEL.DOMAIN` on to jobs
//! (`specs/decisions/endpoints.md`).
//!
//! # Invariants
//! * A request is sent to a job at most once.
//! * A body passes on piece by piece, and a broken one never looks complete.

mod access;
mod delivery;
mod gateway;
mod headers;
mod metrics;

pub(crate) use gateway::Gateway;
