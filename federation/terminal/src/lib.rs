//! What every command of `federation` needs at a terminal: the global options, the user's contexts,
//! output, and errors with their exit codes.
//!
//! # Invariants
//! * Only [`output`] prints. Data goes to stdout, and everything else to stderr.
//!
//! Deliberately absent: commands (`federation-cli`, `federation-demo`).

pub mod app;
pub mod browser;
pub mod config;
pub mod error;
pub mod input_file;
pub mod options;
pub mod output;
pub mod table;
pub mod target;
