//! Flags on top of a file. A flag that multiplies the file's work always causes a note.

use specs::job::JobSpec;
use specs::job::pod::gang::{GangKind, PodGang};
use specs::jobfile::{JobFileError, Path, RawJobFile};

use super::combine::IMAGES_DIFFER;
use super::pods;
use crate::field::Field;
use crate::findings::Findings;

/// Converts the file. `convert` applies the flags, which are visible only in its results.
pub(crate) fn apply_flags(
    file: &RawJobFile,
    workload: &Field<'_>,
    convert: &impl Fn(RawJobFile) -> Result<JobSpec, JobFileError>,
    findings: &mut Findings,
) -> Result<JobSpec, JobFileError> {
    let mut spec = convert(file.clone())?;
    if let Some(gang) = spec.pod.as_ref().and_then(|pod| pod.gang.as_ref()) {
        check_gang(file, &spec, gang, findings)?;
        share_workdir(file, &mut spec);
        if !findings.errors.is_empty() && replaces_image(file, convert) {
            findings.errors.retain(|error| error.reason != IMAGES_DIFFER);
        }
        return Ok(spec);
    }
    if spec.nodes > 1
        && spec.array > 1
        && let Some(gang_file) = as_gang(file, workload)
    {
        let joined = convert(gang_file)?;
        // With `--array`, the user has asked for several gangs.
        if joined.array == 1 {
            check_tasks(&joined)?;
            let advice = workload.at("spec.completionMode").location;
            findings.warnings.retain(|warning| warning.location != advice);
            findings.note(
                "with `--nodes`, the Job's pods are one gang, and their indexes number its nodes; \
                 `--array` makes a gang of each pod instead",
            );
            note_size(spec.array.into(), &joined, findings);
            return Ok(joined);
        }
    }
    note_copies(file, &spec, findings);
    Ok(spec)
}

/// Returns none unless the file is an Indexed Job whose pods all run at once.
fn as_gang(file: &RawJobFile, workload: &Field<'_>) -> Option<RawJobFile> {
    let mut file = file.clone();
    let spec = &mut file.spec;
    let options = spec.kubernetes.as_mut().filter(|options| options.indexed == Some(true))?;
    options.gang = Some(pods::gang_of(workload, GangKind::Indexed, "-"));
    spec.array.count = None;
    spec.array.max_running.is_none().then_some(file)
}

fn check_gang(
    file: &RawJobFile,
    spec: &JobSpec,
    gang: &PodGang,
    findings: &mut Findings,
) -> Result<(), JobFileError> {
    check_tasks(spec)?;
    if gang.pods_per_job > 0 && !spec.nodes.is_multiple_of(gang.pods_per_job) {
        let reason = format!("must be a multiple of {}, the size of each Job", gang.pods_per_job);
        return Err(JobFileError::new(Path::of("spec.replicas.nodes"), reason));
    }
    note_size(file.spec.replicas.nodes.unwrap_or(1), spec, findings);
    if spec.array > 1 {
        findings.note(format!("`--array` runs the whole workload {} times", spec.array));
    }
    if changes_gpus(file, spec) {
        let gpus = spec.gpus_per_node.0;
        findings.note(format!(
            "the GPUs per pod change to {gpus}; numbers of processes or slots in the file do not"
        ));
    }
    Ok(())
}

/// Several tasks would all have the identity of their pod.
fn check_tasks(spec: &JobSpec) -> Result<(), JobFileError> {
    if spec.tasks_per_node == 1 {
        return Ok(());
    }
    let reason = "a pod of a distributed workload runs its command once";
    Err(JobFileError::new(Path::of("spec.replicas.tasksPerNode"), reason)
        .with_hint("let `torchrun` or `mpirun` start the processes"))
}

fn note_size(written: u64, spec: &JobSpec, findings: &mut Findings) {
    let nodes = u64::from(spec.nodes);
    if nodes != written {
        findings.note(format!(
            "the gang's size changes from {written} to {nodes}; numbers in the file's commands \
             and variables do not"
        ));
    }
}

fn note_copies(file: &RawJobFile, spec: &JobSpec, findings: &mut Findings) {
    let JobSpec { array, nodes, .. } = *spec;
    let pods = file.spec.array.count.unwrap_or(1);
    if pods > 1 && pods != u64::from(array) {
        findings.note(format!("`--array` replaces the Job's {pods} completions with {array}"));
    }
    if nodes > 1 && array > 1 {
        findings.note(format!(
            "this makes {array} jobs, each on {nodes} nodes; for one job, pass `--array 1`"
        ));
    } else if nodes > 1 && !spec.launch.starts_on_first {
        findings
            .note(format!("each of the {nodes} nodes runs the pod's command, with its own `RANK`"));
    }
    if array > 1 && changes_gpus(file, spec) {
        findings.note(format!("the flag's GPUs are for each of the {array} jobs"));
    }
}

/// A file with `spec.kubernetes` is valid only with an image.
fn replaces_image(
    file: &RawJobFile,
    convert: &impl Fn(RawJobFile) -> Result<JobSpec, JobFileError>,
) -> bool {
    let mut file = file.clone();
    file.spec.run.image = None;
    convert(file).is_ok()
}

fn changes_gpus(file: &RawJobFile, spec: &JobSpec) -> bool {
    file.spec.resources.gpus.count.is_some_and(|count| count != u64::from(spec.gpus_per_node.0))
}

/// `--workdir` and `--upload` also apply to a master that has its own directory.
fn share_workdir(file: &RawJobFile, spec: &mut JobSpec) {
    let gang = spec.pod.as_mut().and_then(|pod| pod.gang.as_mut());
    if let Some(first) = gang.and_then(|gang| gang.first.as_mut())
        && spec.workdir != file.spec.run.workdir
    {
        first.workdir.clone_from(&spec.workdir);
    }
}
