//! The data directory of a controller: its layout, its creation, its checks, and the files that are
//! stored next to the log.

pub(crate) mod burn_in_details;
pub(crate) mod config_file;
pub(crate) mod doctor;
pub(crate) mod file_system;
mod growing_tails;
pub(crate) mod key_ring;
pub(crate) mod layout;
pub(crate) mod log_owner;
pub(crate) mod staging;
pub(crate) mod startup_check;
pub(crate) mod store_config;
pub(crate) mod task_outputs;
