//! The agent's data directory: its lock, its configuration, and how files in it are written.

pub(crate) mod agent_lifetime;
pub(crate) mod atomic_file;
pub(crate) mod config;
pub(crate) mod file_writer;
