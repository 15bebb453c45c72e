//! The node's GPUs: inventory, burn-in and health.

pub mod acceptance;
pub mod burn_in;
pub(crate) mod cuda_order;
pub(crate) mod device_files;
pub(crate) mod driver_failure;
pub(crate) mod health;
pub(crate) mod health_event;
pub mod inventory;
pub(crate) mod metrics;
