//! The agent's data directory: its lock, its configuration, and how files in it are written.

pub mod agent_lifetime;
pub mod atomic_file;
pub mod config;
pub mod file_writer;
