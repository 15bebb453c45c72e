//! Queue order, backfill and preemption. The leader computes them outside the log.

pub(crate) mod backfill;
mod displacement;
pub(crate) mod fair_share;
pub(crate) mod held_networks;
pub(crate) mod held_nodes;
pub(crate) mod job_groups;
pub(crate) mod lease_ends;
pub(crate) mod preemption;
mod victims;
