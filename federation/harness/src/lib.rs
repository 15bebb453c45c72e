//! Runs sites of real `federation` and `gpu-agent` programs, with the commands that an operator
//! types. The demo, the benchmarks, the tests of the promises and `chaos` use it.
//!
//! ```text
//!   Operator ─▶ Site ─▶ Launch ─┬─ run ─────▶ its output
//!       └─────────────────▲     ├─ spawn ───▶ Process, killed on drop
//!                               └─ command ─▶ for a caller with an async runtime
//! ```
//!
//! It knows only the programs' command lines, so it also drives other releases. It has no async
//! runtime, and injects no faults.
#![expect(clippy::disallowed_methods, reason = "it waits for real processes and probes real ports")]

mod launch;
mod operator;
mod ports;
mod process;
mod skip;

use std::io;
use std::path::PathBuf;

pub use launch::{Launch, Lifetime};
pub use operator::{Operator, Programs, Site, faketime_library};
pub use ports::free_port;
pub use process::{Process, send, stop_all, wait_for};
pub use skip::skip;

#[derive(Debug, thiserror::Error)]
pub enum HarnessError {
    #[error("cannot {action} {}", path.display())]
    File { action: &'static str, path: PathBuf, source: io::Error },
    /// A command exited with a code other than 0.
    #[error("{stderr}")]
    Command { stderr: String },
    #[error("no free port was found on the loopback interface")]
    NoFreePort,
}
