//! The GPU agent, which runs on every node. It reports the node's GPUs to the site's controllers,
//! runs the attempts that they order, and ends an attempt when its lease expires.
//!
//! ```text
//!   controllers ◀═QUIC═▶ link ──orders──▶ agent ──orders──▶ engine ═socket═▶ supervisor ─▶ tasks
//!                 ▲                      (Runner) ◀─progress──┘              one per attempt
//!                 └── service: nudge, logs ◀── attempts/ on disk ◀───────────────┘
//! ```
//!
//! # Invariants
//! * One task drives the `Runner` of `gpu-agent-core`, which makes all decisions. The other parts
//!   pass events to it and carry out its actions.
//! * An attempt outlives its agent until its deadline, and the agent's next process adopts it
//!   (`attempt::adopt`). So nothing that no controller can stop runs for longer than a lease.
//! * Before its first report, an agent has killed all other processes that an earlier one left.
//! * The clock, randomness, sockets and tasks come from [`fabric_quic::env::Env`], and supervisors
//!   from a [`Launcher`].
//!
//! A service manager must signal only the agent (`KillMode=process`): a task that is killed by
//! anything but its supervisor counts as having exited by itself.
//!
//! Deliberately absent: deciding what runs (`gpu-agent-core`, and the controllers).

mod agent;
mod attempt;
mod check_command;
mod credentials;
mod data_dir;
pub mod engines;
mod error;
mod gpu;
pub mod hollow;
mod leave;
mod link;
mod metrics;
mod node;
mod other_agents;
mod output;
pub mod remote_shell;
mod session;
mod start;

/// For a child that is this program again, also when its file was replaced since, as an upgrade
/// does.
pub(crate) const THIS_PROGRAM: &str = "/proc/self/exe";

pub use crate::attempt::supervisors::{Launcher, SelfLauncher};
pub use crate::check_command::{CheckReport, check_machine};
pub use crate::leave::{PACKAGE_CONFIG, PACKAGE_DIRECTORY, configured_directory, leave};
pub use attempt::input_cache::options::InputCacheOptions;
pub use attempt::isolation::container::host::ContainerOptions;
pub use attempt::isolation::container::job_mounts::AllowedMount;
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
pub use node::health_command::HealthCheckOptions;
pub use node::infiniband::InfinibandOptions;
pub use node::network::host_name;
pub use node::network_check::NetworkCommand;
pub use node::operator_command::supervise_command;
pub use node::reboot::RebootOptions;
pub use session::loopback::send_listeners;
pub use session::sftp::serve_sftp;
pub use start::{AgentEnd, AgentOptions, Departure, check, is_enrolled, run};
