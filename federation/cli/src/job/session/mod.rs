//! The commands that reach into a running job.

pub(super) mod exec;
pub(super) mod interactive;
pub(super) mod port_forward;
mod ssh_channel;
pub(super) mod ssh_config;
pub(super) mod ssh_proxy;
mod ssh_reverse;
mod standard_streams;
pub(super) mod target;
