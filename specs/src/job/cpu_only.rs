//! The rules for the spec of a job without GPUs.

use super::{JobSpec, JobSpecError};

pub(super) fn check(spec: &JobSpec) -> Result<(), JobSpecError> {
    let needs = &spec.needs;
    let for_gpus = [
        ("spec.resources.gpus.model", !spec.gpu_classes.is_empty()),
        ("spec.resources.gpus.milli", needs.gpu_milli > 0),
        ("spec.health", needs.proof.is_some()),
        ("spec.placement.fill", needs.spread),
    ];
    if let Some((path, _)) = for_gpus.into_iter().find(|(_, is_set)| *is_set) {
        let reason = "applies to GPUs, and the job asks for none; leave it out".into();
        return Err(JobSpecError { path, reason });
    }
    let amounts =
        [("spec.resources.cpus", needs.cpu_milli), ("spec.resources.memory", needs.memory_mib)];
    if let Some((path, _)) = amounts.into_iter().find(|(_, amount)| *amount == 0) {
        let reason = "is required for a job without GPUs".into();
        return Err(JobSpecError { path, reason });
    }
    Ok(())
}
