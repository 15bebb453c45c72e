//! The sizes of an elastic gang in `spec.replicas`.

use super::error::{JobFileError, Path};
use super::raw::RawReplicas;
use super::value::number;
use crate::job::elastic::ElasticSize;
use crate::job::{JobSpec, MIN_RUN_DEFAULT, ResumePolicy};

/// A `min` that equals `nodes` leaves the size fixed. Every site can read a checkpoint that travels
/// with the job, so an elastic job with one needs no `spec.resume`.
pub(super) fn set_sizes(spec: &mut JobSpec, raw: &RawReplicas) -> Result<(), JobFileError> {
    if raw.min.is_none() && raw.step.is_some() {
        let reason = "needs `min` (--min-nodes)";
        return Err(JobFileError::new(Path::of("spec.replicas.step"), reason));
    }
    let min = number("spec.replicas.min", raw.min, spec.nodes)?;
    let step = number("spec.replicas.step", raw.step, spec.group_size())?;
    if min == spec.nodes {
        return Ok(());
    }
    spec.elastic = Some(ElasticSize { max: spec.nodes, min, step });
    if spec.files.as_ref().is_some_and(|files| files.checkpoint.is_some()) {
        spec.resume.get_or_insert(ResumePolicy { at_any_site: true, min_run: MIN_RUN_DEFAULT });
    }
    Ok(())
}
