//! The agent's side of an attempt: starting or adopting its supervisor, following it, and cleaning
//! up.

pub mod activity;
pub mod adopt;
pub(crate) mod checkpoints;
pub mod cleanup;
pub mod exceeded_limit;
pub(crate) mod mount_wait;
pub mod probe;
pub(crate) mod refusal;
pub(crate) mod setup_marker;
pub mod supervisors;
pub mod unreported_ends;
