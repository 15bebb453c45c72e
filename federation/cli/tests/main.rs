//! The integration tests of the `federation` program, as one program.

mod cli;
mod demo;
mod manual;
mod network;
mod promises;
mod replay;
mod simulate;

/// With the default, a busy machine causes elections.
const ELECTION_TIMEOUT: &str = "750ms";
