//! Asks CUDA which GPUs it can use. This starts the driver, and allocates nothing on any GPU.

use std::time::Duration;

use super::child_main::answer_catching_panics;
use super::child_process::{Missed, Stop, has_blocked_child, run_check};
use super::request::{Check, CheckAnswer, Request};
use crate::driver_failure::{DriverFailure, DriverProblem};

/// Without persistence mode, the driver takes seconds for each GPU.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Why CUDA lists no GPUs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CudaError {
    /// The process has hung or died, which says nothing about the next one.
    NoAnswer,
    Failed(DriverFailure),
}

impl CudaError {
    pub fn message(&self) -> &str {
        match self {
            Self::NoAnswer => "the NVIDIA driver does not answer",
            Self::Failed(failure) => &failure.message,
        }
    }

    pub fn problem(&self) -> DriverProblem {
        match self {
            Self::NoAnswer => DriverProblem::Other,
            Self::Failed(failure) => failure.problem,
        }
    }
}

/// The UUIDs by the device numbers that a task would see: of all GPUs, or of those in `visible`.
pub async fn cuda_uuids(visible: &[String]) -> Result<Vec<String>, CudaError> {
    uuids(run_check(&Request::of(Check::Order, &visible.join(",")), TIMEOUT, &Stop::never()).await)
}

/// As [`cuda_uuids`] for all GPUs, but the driver has to be recent enough for burn-ins.
pub async fn supported_uuids() -> Result<Vec<String>, CudaError> {
    if has_blocked_child() {
        return Err(CudaError::NoAnswer);
    }
    uuids(run_check(&Request::of(Check::Devices, ""), TIMEOUT, &Stop::never()).await)
}

/// The UUIDs of the GPUs that this very process can use. The call may hang.
///
/// # Errors
/// The driver's message.
pub fn own_uuids() -> Result<Vec<String>, String> {
    let answer = answer_catching_panics(&Request::of(Check::Order, "")).map_err(Missed::Failed);
    uuids(answer).map_err(|error| error.message().to_owned())
}

fn uuids(answer: Result<CheckAnswer, Missed>) -> Result<Vec<String>, CudaError> {
    match answer {
        Ok(CheckAnswer::Devices(devices)) => Ok(devices.into_iter().map(|it| it.uuid).collect()),
        Err(Missed::Failed(it)) => Err(CudaError::Failed(it.problem.failure(it.message))),
        Ok(_) | Err(Missed::Deadline { .. } | Missed::Stopped | Missed::Died(_)) => {
            Err(CudaError::NoAnswer)
        }
    }
}
