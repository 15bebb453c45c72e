//! Queue order, backfill and preemption. The leader computes them outside the log.

pub(crate) mod backfill;
pub(crate) mod claims;
mod displacement;
pub(crate) mod fair_share;
pub(crate) mod held_networks;
pub(crate) mod job_groups;
pub(crate) mod lease_ends;
pub(crate) mod preemption;
mod victims;
