//! The steps that `srun` starts inside a job. Nothing here touches a process, a file or a socket.
//!
//! ```text
//!   options and variables ─▶ StepRequest ─▶ StepDemand ─▶ StepQueue ─▶ StepGrant ─▶ JobStep
//! ```

mod binding;
mod demand;
mod layout;
mod multi_prog;
mod placement;
mod queue;
mod request;
mod streams;
#[cfg(test)]
mod tests;

pub use demand::{StepHosts, StepJob};
pub use layout::{JobStep, StepTask};
pub use multi_prog::task_programs;
pub use placement::{NodeShare, StepDemand};
pub use queue::{StepGrant, StepQueue};
pub use request::{StepRequest, check};
pub use streams::{StreamTarget, file_name};
