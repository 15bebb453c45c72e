//! What the leader knows of usage besides the replicated state.

pub(crate) mod allocations;
pub(super) mod exchange;
pub(super) mod provisional;
pub(super) mod readings;
pub(super) mod review;
