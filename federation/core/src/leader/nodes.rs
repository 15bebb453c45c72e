//! The nodes of the site, as the leader tracks them.

pub(crate) mod burn_in_permits;
pub(crate) mod checkpoints;
pub(crate) mod drain_deadlines;
pub(crate) mod failed_gangs;
pub(crate) mod features;
pub(crate) mod health;
pub(crate) mod maintenance;
pub(crate) mod reclaim;
pub(crate) mod takeover;
