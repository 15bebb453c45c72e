//! Machines: controllers with their shared log, nodes with their agents, supervisors and GPUs, and
//! stores.

pub(crate) mod clock;
mod controller;
mod copies;
mod gpu_health;
mod images;
mod leader;
pub(crate) mod log;
mod member;
mod node;
mod outbox;
mod overload;
mod proofs;
mod short_reports;
mod store;
mod store_requests;
mod supervisor;
