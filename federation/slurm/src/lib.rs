//! Slurm's options, batch scripts and commands, for clients and agents.

pub mod commands;
pub mod getopt;
pub mod hostlist;
pub mod options;
pub mod pyxis;
pub mod script;
pub mod step;
pub mod values;
pub mod variables;
