//! Machines: controllers with their shared log, and nodes with their agents, supervisors and GPUs.

pub(crate) mod clock;
mod controller;
mod gpu_health;
mod images;
mod leader;
pub(crate) mod log;
mod member;
mod node;
mod proofs;
mod supervisor;
