//! The shapes of a batch script, or of a job with `--nodes auto`: its nodes and their GPUs, for each
//! size of node. `specs/decisions/batch-scripts.md` has the reasons.

use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::job::JobSpec;
use specs::job::script_resources::{NodeSize, ScriptShape};

use crate::state::{Job, State};

/// True if the job waits, and its shape is not final. That of a script is final once an attempt can
/// have run, because the script's checkpoints and outputs may depend on it.
pub fn may_change(state: &State, job: &Job) -> bool {
    if job.spec.has_auto_nodes() {
        return job.is_queued() && !keeps_own_shards(job);
    }
    job.is_queued() && !job.may_have_run() && !state.repairs.contains(&job.id)
}

/// True if each node of the job's next attempt may need the shard of the same rank.
fn keeps_own_shards(job: &Job) -> bool {
    let files = job.spec.files().filter(|files| files.restores_own());
    files.is_some_and(|files| job.may_have_run() || !files.continues.is_empty())
}

/// The job's outline for explanations. It has `--nodes auto` only while its shape may change.
pub fn waiting_spec(job: &Job) -> Arc<JobSpec> {
    let mut spec = job.spec();
    if spec.has_auto_nodes && keeps_own_shards(job) {
        Arc::make_mut(&mut spec).has_auto_nodes = false;
    }
    spec
}

/// Shapes that differ only in CPUs or memory count as one.
pub fn differ(one: ScriptShape, other: ScriptShape) -> bool {
    one.nodes != other.nodes || one.gpus_per_node != other.gpus_per_node
}

/// The sort key of shapes. A script that needs no GPU takes none if it can. Then the fewest nodes
/// come first, and then the fewest GPUs.
pub fn preference(shape: ScriptShape) -> impl Ord + use<> {
    (shape.gpus_per_node > 0, shape)
}

/// None if the job's shape is fixed, or if it does not fit such nodes.
pub fn on_size(spec: &JobSpec, size: NodeSize) -> Option<ScriptShape> {
    if spec.has_auto_nodes {
        return spec.auto_shape(size.gpus);
    }
    spec.script_resources()?;
    let shape = spec.script.as_ref()?.shape(Some(size)).ok()?;
    let group = spec.needs.together.as_ref().map_or(1, |together| together.group_nodes.max(1));
    let has_class = shape.gpus_per_node > 0 || spec.gpu_classes.is_empty();
    (has_class && shape.nodes.is_multiple_of(group)).then_some(shape)
}

/// The job's shapes on nodes of these sizes, the preferred one first.
pub fn on_sizes(spec: &JobSpec, sizes: &[NodeSize]) -> Vec<ScriptShape> {
    let mut shapes: Vec<_> = sizes.iter().filter_map(|size| on_size(spec, *size)).collect();
    shapes.sort_by_key(|shape| preference(*shape));
    shapes.dedup_by(|later, first| !differ(*later, *first));
    shapes
}
