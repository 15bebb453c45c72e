//! The names and texts that an engine shares with the agents in its pods.

use specs::job::pod::gang;

pub const ADDRESS_VARIABLE: &str = gang::POD_ADDRESS;
pub const MACHINE_VARIABLE: &str = gang::POD_MACHINE;
pub const NAME_VARIABLE: &str = "SPILLWAY_POD_NAME";
/// The names of the Secrets that the engine creates for its pods begin with this.
pub(super) const SECRET_PREFIX: &str = "spillway-enrolment-";
/// The last line of an agent that has received SIGTERM.
pub const TERMINATION_TEXT: &str = "Kubernetes has ended this pod";
