//! The settings of an MPIJob. Its workers are the gang, and its launcher is the job's command.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::gang::GangKind;
use crate::job::{JobSpec, JobSpecError};

/// The folder with the host file.
pub const MPI_FOLDER: &str = "/etc/mpi";

crate::enumeration! {
    /// It determines the format of the host file, and the variables that name that file.
    pub enum MpiImplementation {
        1 => OpenMpi = "openmpi",
        2 => Intel = "intel",
        3 => Mpich = "mpich",
    }
}

crate::message! {
    pub struct MpiOptions {
        1 => implementation: MpiImplementation,
        /// The ranks that each node has in the host file.
        2 => slots: u32,
        /// A command that has to succeed on each worker before the launcher starts; empty for none.
        3 => worker_setup: Vec<String>,
    }
}

pub(super) fn check(spec: &JobSpec) -> Result<(), JobSpecError> {
    let Some(pod) = &spec.pod else { return Ok(()) };
    let Some(mpi) = &pod.mpi else { return Ok(()) };
    let path = "spec.kubernetes.mpi";
    if pod.gang.as_ref().is_none_or(|gang| gang.kind != GangKind::Mpi) {
        return Err(JobSpecError { path, reason: "needs a `gang` of the kind `mpi`".into() });
    }
    if !spec.launch.starts_on_first || spec.tasks_per_node != 1 {
        let reason = "an MPIJob has one launcher, so it needs `startsOn: first` and one task";
        return Err(JobSpecError { path, reason: reason.into() });
    }
    if mpi.slots == 0 {
        let reason = "must be at least 1".into();
        return Err(JobSpecError { path: "spec.kubernetes.mpi.slots", reason });
    }
    if mpi.worker_setup.iter().any(|word| word.contains('\0')) {
        let reason = "cannot contain a NUL".into();
        return Err(JobSpecError { path: "spec.kubernetes.mpi.workerSetup", reason });
    }
    let mut rests = pod.volumes.iter().filter_map(|volume| volume.path.strip_prefix(MPI_FOLDER));
    if rests.any(|rest| rest.is_empty() || rest.starts_with('/')) {
        let reason = format!("nothing can be mounted in `{MPI_FOLDER}`, which has the host file");
        return Err(JobSpecError { path: "spec.kubernetes.volumes", reason });
    }
    Ok(())
}
