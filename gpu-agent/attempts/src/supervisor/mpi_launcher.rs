//! Completes the task of an MPIJob, whose environment remote commands share.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::Path;

use specs::job::pod::mpi::MPI_FOLDER;
use specs::shell::single_quoted;
use specs::wire::agent::Cause;

use super::environment::Environment;
use crate::kubernetes::mpi_job::{MpiJob, PREPARE_WORKERS};
use crate::lifecycle::refusal::Refusal;

/// `worker_setup` has its references expanded. It may contain secrets, so it goes into no file.
pub(super) fn complete(
    environment: &Environment<'_>,
    task: &mut BTreeMap<OsString, OsString>,
    command: &mut Vec<String>,
    worker_setup: &[String],
) -> Result<(), Refusal> {
    let assignment = environment.assignment;
    let Some(job) = MpiJob::of(assignment) else { return Ok(()) };
    job.set_variables(task);
    if !worker_setup.is_empty() {
        let words: Vec<String> = worker_setup.iter().map(|word| single_quoted(word)).collect();
        command.splice(
            ..0,
            ["/bin/sh".into(), format!("{MPI_FOLDER}/{PREPARE_WORKERS}"), words.join(" ")],
        );
    }
    if !assignment.is_in_pod() {
        return Ok(());
    }
    if let Some(devices) = task.get_mut(OsStr::new("CUDA_VISIBLE_DEVICES")) {
        *devices = as_numbers(&devices.to_string_lossy(), count_gpu_files()).into();
    }
    job.write_files(Path::new(MPI_FOLDER), &environment.attempts.path(assignment.lease))
        .map_err(|error| Refusal::new(Cause::Disk, format!("cannot write `{MPI_FOLDER}`: {error}")))
}

/// `horovodrun` and Intel MPI copy all variables to the other nodes, where these UUIDs name no GPU.
/// Numbers are right everywhere, unless the pod sees further GPUs.
fn as_numbers(devices: &str, present: usize) -> String {
    if !devices.starts_with("GPU-") || devices.split(',').count() != present {
        return devices.into();
    }
    (0..present).map(|number| number.to_string()).collect::<Vec<_>>().join(",")
}

fn count_gpu_files() -> usize {
    let names = fs::read_dir("/dev").into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.filter_map(|name| name.to_str()?.strip_prefix("nvidia")?.parse::<u32>().ok()).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_that_sees_further_gpus_keeps_its_uuids() {
        assert_eq!(as_numbers("GPU-a,GPU-b", 2), "0,1");
        assert_eq!(as_numbers("GPU-a,GPU-b", 8), "GPU-a,GPU-b");
        assert_eq!(as_numbers("", 1), "");
    }
}
