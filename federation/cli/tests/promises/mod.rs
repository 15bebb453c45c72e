//! Spillway's guarantees on real processes. Clusters are started with the commands that an operator
//! would type. Then their processes are killed, stopped and starved of disk space.
//!
//! ```text
//!   test ──▶ World: a directory, at most three worlds at a time
//!             ├── Site: controllers and agents, real processes on the loopback interface
//!             └── witness file ◀── every task: "start", "beat" ten times a second, "end"
//! ```
//!
//! # Invariants
//! * A test kills only processes of its own world, and none of them outlives the world.
//! * Overlapping copies of a job are detected from the tasks' own stamps, on their shared clock.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]
#![allow(clippy::print_stderr, reason = "a test says what it measured")]
#![allow(clippy::disallowed_methods, reason = "a test against processes lives in real time")]

mod access;
mod alerts;
mod bad_input;
mod claims;
mod classes;
mod controller_failures;
mod controller_operations;
mod cpu_jobs;
mod dependencies;
mod dev;
mod enrolment;
mod examples;
mod failures;
mod files;
mod fleet;
mod harness;
mod health;
mod images;
mod isolated_jobs;
mod isolation_settings;
mod launchers;
mod listings;
mod machine_check;
mod maintenance;
mod members;
mod monitoring;
mod node_faults;
mod nodes;
mod nvlink;
mod offers;
mod partitions;
mod peering;
mod permissions;
mod platforms;
mod preemption;
mod recalls;
mod registry_limits;
mod repairs;
mod reservation;
mod scripts;
mod secrets;
mod sessions;
mod settings_files;
mod setup;
mod site_files;
mod slurm_commands;
mod spilled_scripts;
mod tenants;
mod terminal;
mod usage;
mod verified_proofs;
mod waits;
mod web;
mod workflows;
