//! `spec.kubernetes.mpi`: the settings that come from an MPIJob.

use alloc::string::String;
use alloc::vec::Vec;

use serde::Deserialize;

use crate::job::pod::mpi::{MpiImplementation, MpiOptions};
use crate::jobfile::error::{JobFileError, Path};

/// The settings of an MPIJob. With them, the job has `/etc/mpi/hostfile`, and `ssh` reaches its
/// nodes.
#[derive(Debug, Clone, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RawMpi {
    /// `openmpi`, `intel` or `mpich`; `openmpi` if absent.
    pub implementation: Option<String>,
    /// The ranks that each node has in the host file; 1 if absent.
    pub slots: Option<u32>,
    /// A command that has to succeed on each worker before the job's command starts.
    #[serde(default)]
    pub worker_setup: Vec<String>,
}

impl RawMpi {
    pub(super) fn convert(&self) -> Result<MpiOptions, JobFileError> {
        let named = self.implementation.as_deref().map(str::parse::<MpiImplementation>);
        let Ok(implementation) = named.transpose() else {
            let path = Path::of("spec.kubernetes.mpi.implementation");
            return Err(JobFileError::new(path, "must be `openmpi`, `intel` or `mpich`"));
        };
        Ok(MpiOptions {
            implementation: implementation.unwrap_or(MpiImplementation::OpenMpi),
            slots: self.slots.unwrap_or(1),
            worker_setup: self.worker_setup.clone(),
        })
    }
}
