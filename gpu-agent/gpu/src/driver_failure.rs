//! Why NVML or CUDA lists no GPUs.

use serde::{Deserialize, Serialize};
use specs::fault::{Fault, FaultCode};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriverFailure {
    pub problem: DriverProblem,
    pub message: String,
}

/// The problems that have a remedy of their own.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DriverProblem {
    NotInstalled,
    TooOld,
    /// The library and the kernel module have different versions.
    VersionMismatch,
    /// The fabric manager has not set up the NVSwitches.
    FabricNotReady,
    #[default]
    Other,
}

impl DriverProblem {
    pub(crate) fn failure(self, message: impl Into<String>) -> DriverFailure {
        DriverFailure { problem: self, message: message.into() }
    }
}

impl From<DriverFailure> for Fault {
    fn from(failure: DriverFailure) -> Self {
        Self::new(FaultCode::NotFound, format!("no GPU is known here: {}", failure.message))
            .with_hint("repair the driver, or pass --declare b200:8 or --no-gpus")
    }
}
