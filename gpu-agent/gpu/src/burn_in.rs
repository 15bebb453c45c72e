//! Burn-in: loads a GPU, measures it, and passes the measurements to the core for a verdict.
//!
//! ```text
//!   run ──one process for each check──▶ child_main ─▶ compute_units, golden, memory, links (CUDA)
//!    ▲                                    │           nvml_counters (NVML)
//!    └──── measurements, as JSON ◀────────┘           judged by gpu_agent_core::burn_in
//! ```
//!
//! # Invariants
//! * Code that may hang or crash with the GPU runs in a child with a deadline: the driver is never
//!   loaded into the agent. A missed deadline is evidence.
//! * Results are returned in pinned host memory with checksums, never in the memory under test.
//!
//! # Limits
//! * B300 and GB10 have no test of their own tensor instructions.
//! * The emulator does not run `wgmma` and `tcgen05`, so their findings are only warnings until a
//!   real GPU has confirmed the kernels.
//! * NVLink copies use the copy engine, so no collective operation is tested.
//! * The power wave loads one GPU, not all GPUs of a node in phase.
//! * The driver hides the layout of memory rows, so a soak may not disturb adjacent ones.
//! * A GPU that is partitioned with MIG or shared with MPS has an inconclusive result.
//! * An unused driver without persistence mode loses its counters, so a burn-in outside an agent
//!   misses the errors that its own checks caused. An agent's listener holds the driver open.

mod arch;
mod caches;
mod child_main;
mod child_process;
mod compute_units;
mod cuda;
mod device_list;
mod golden;
mod kernels;
mod links;
mod load_cycling;
mod memory;
mod nvml_counters;
mod nvml_gauges;
mod nvml_listener;
mod power;
mod replay;
mod report;
mod request;
mod run;
mod sampler;
mod sm_launch;

pub use child_main::answer_stdin;
pub use child_process::{Stop, StopHandle};
pub use device_list::own_uuids;
pub use device_list::{CudaError, cuda_uuids, supported_uuids};
pub use gpu_agent_core::burn_in::dump::BYTES_MAX as DUMP_BYTES_MAX;
pub(crate) use kernels::MANIFEST;
pub(crate) use nvml_gauges::Gauges;
pub(crate) use nvml_listener::ListenerLine;
pub use nvml_listener::listen;
pub use replay::{
    ReplayOptions, ReplayReport, example, replay, write_replay_json, write_replay_text,
};
pub use report::{Report, write_events, write_json, write_text};
pub use run::{BurnInOptions, BurnInProgress, Listener, Outcome, run};
pub(crate) use run::{Reading, watch};
