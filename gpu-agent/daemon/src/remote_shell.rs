//! The remote shell of a gang: a program with the interface of `ssh HOST COMMAND`, which `mpirun`
//! uses to start its daemons. Decision 0048 describes the protocol and its failures.
//! Under the names of Slurm's commands, it serves batch scripts. As `ssh`, it serves MPIJobs.
//!
//! ```text
//!   mpirun ─▶ spillway-rsh ──Unix socket──▶ own supervisor: hosts, port, gang key
//!                  └─────────TCP──────────▶ supervisor on HOST ─▶ $SHELL -c COMMAND
//! ```
//!
//! # Invariants
//! * A command runs only for a client that has the attempt's gang key, and at most once.
//! * A supervisor gives the key only to its own descendants, and to the tasks that Slurm starts for
//!   them. The key is in no file and no environment.
//! * A command is a child of the supervisor, so signals and fencing apply to it as to a task.
//!
//! Deliberately absent: agents and controllers, which may restart at any time; terminals;
//! encryption.

mod channel;
mod client;
mod container_session;
mod drain_barrier;
mod save_barrier;
mod server;
mod session;
mod site_commands;
mod srun;
mod step_processes;
mod step_runtime;
mod step_scheduler;

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::path::Path;

use fabric_quic::env::Env;
use federation_slurm::commands;

use crate::attempt::mpi_job::SSH;
use crate::attempt::slurm_commands::{NAME_OPTION, slurm_names};
pub use client::FAILURE;
pub(crate) use server::RemoteShellServer;
pub(crate) use session::CommandContext;

/// The name under which the agent's program acts as the remote shell.
pub const PROGRAM: &str = crate::attempt::files::REMOTE_SHELL;
/// The variable of a task that holds the path of the remote shell.
pub(crate) const PATH_VARIABLE: &str = "SPILLWAY_RSH";
/// The exit code of Slurm's commands for their own errors.
const SLURM_FAILURE: u8 = 1;

/// The name of the command that the program acts as, if it was started under that path.
#[must_use]
pub fn program_name(path: &Path) -> Option<&'static str> {
    slurm_names().chain([PROGRAM, SSH]).find(|name| path.ends_with(name))
}

fn given_name(argument: &OsStr) -> Option<&'static str> {
    program_name(Path::new(argument.to_str()?.strip_prefix(NAME_OPTION)?))
}

/// Runs the command of that name, prints its error, and returns its exit code.
pub fn run(env: &Env, name: &str, arguments: impl Iterator<Item = OsString>) -> u8 {
    let mut arguments = arguments.peekable();
    let given = arguments.next_if(|argument| given_name(argument).is_some());
    let name = given.as_deref().and_then(given_name).unwrap_or(name);
    let (ended, failure) = match name {
        "srun" => (Ok(srun::run(env, arguments)), SLURM_FAILURE),
        SSH => (client::run_as_ssh(env, arguments.collect()), FAILURE),
        _ if commands::NAMES.contains(&name) => {
            (site_commands::run(env, name, arguments), SLURM_FAILURE)
        }
        _ => (client::run(env, arguments), FAILURE),
    };
    ended.unwrap_or_else(|message| {
        let _ = writeln!(io::stderr(), "{name}: {message}");
        failure
    })
}

/// A word as a shell reads it.
pub(crate) fn quoted(word: &str) -> String {
    String::from_utf8_lossy(&quoted_bytes(word.as_bytes())).into_owned()
}

fn quoted_bytes(word: &[u8]) -> Vec<u8> {
    let parts: Vec<&[u8]> = word.split(|byte| *byte == b'\'').collect();
    [b"'", parts.join(&br"'\''"[..]).as_slice(), b"'"].concat()
}
