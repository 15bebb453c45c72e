//! The GPU agent: what a node does of itself. It says which GPUs the node has, asks the site's
//! controllers what is wanted, runs it, and ends it when its right to run is over.
//!
//! ```text
//!   controllers ◀══QUIC══▶ link ──orders──▶ agent ──wishes──▶ engine ══socket══▶ supervisor ─▶ tasks
//!                   ▲                       (Runner)  ◀─progress─┘               one per attempt
//!                   └── service: nudge, logs ◀── attempts/ on disk ◀───────────────┘
//! ```
//!
//! # Invariants
//! * One task drives the `Runner` of `gpu-agent-core`, which decides; everything else tells it
//!   what happened and does what it says.
//! * An attempt outlives its agent until its deadline, and the agent's next process goes on with it
//!   (`adopt`). So nothing runs for longer than a lease that no controller can stop.
//! * Before its first report, an agent has ended whatever else an earlier one left.
//! * The clock, chance, sockets and tasks come from [`fabric_quic::env::Env`], and supervisors from
//!   a [`Launcher`].
//!
//! A service manager must send its signal to the agent alone (`KillMode=process`): a task that is
//! sent one by somebody else has ended by itself.
//!
//! Deliberately absent: deciding what runs (`gpu-agent-core`, and the controllers), containers, and
//! cgroups.

mod agent;
mod attempt;
mod data_dir;
mod error;
mod gpu;
mod link;
mod metrics;
mod node;
mod output;
pub mod remote_shell;
mod start;

/// For a child that is this program again, also when its file was replaced since, as an upgrade does.
pub(crate) const THIS_PROGRAM: &str = "/proc/self/exe";

pub use attempt::engine::{Launcher, SelfLauncher};
pub use attempt::namespace::settle;
pub use attempt::protocol;
pub use attempt::supervisor::supervise;
pub use data_dir::config::Declared;
pub use error::print_fault;
pub use gpu::acceptance;
pub use gpu::burn_in;
pub use gpu::health::HealthOptions;
pub use gpu::inventory;
pub use link::enrol::parse_token;
pub use node::facts::{Attribute, Topology};
pub use node::leave::{configured_directory, leave};
pub use node::reboot::RebootOptions;
pub use start::{AgentEnd, AgentOptions, Departure, check, is_enrolled, run};
