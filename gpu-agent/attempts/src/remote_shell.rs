//! The remote shell of a gang: a program with the interface of `ssh HOST COMMAND`, which `mpirun`
//! uses to start its daemons. `specs/decisions/attempts.md` describes the protocol and its
//! failures. As `ssh`, it serves MPIJobs. The steps of batch scripts start their tasks through it.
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

pub(crate) mod channel;
pub(crate) mod client;
mod drain_barrier;
mod save_barrier;
mod server;
pub(crate) mod session;

pub use client::FAILURE;
pub(crate) use server::RemoteShellServer;
pub(crate) use session::CommandContext;

/// The name under which the agent's program acts as the remote shell.
pub const PROGRAM: &str = crate::files::REMOTE_SHELL;
/// The variable of a task that holds the path of the remote shell.
pub(crate) const PATH_VARIABLE: &str = "SPILLWAY_RSH";
