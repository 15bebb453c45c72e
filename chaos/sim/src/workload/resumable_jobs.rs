//! Jobs with `spec.resume`, their checkpoints, and the work rate that defers them.

use std::collections::BTreeMap;

use federation_core::{Command, SetWeights};
use specs::id::LeaseId;
use specs::job::{JobSpec, ResumePolicy};
use specs::random::Rng;
use specs::signals::Weights;
use specs::unit::{GpuCount, Millis};
use specs::wire::agent::Checkpoint;

use crate::world::process::Process;

/// Draws a work rate at which a few GPU-seconds count, and a bound that fits into a run.
pub(crate) fn work_rate(rng: &mut Rng) -> Command {
    let patience_max = Millis(rng.range(1_000, 6_000));
    let weights = Weights { work_rate_micro: 50_000_000, patience_max, ..Weights::default() };
    Command::SetWeights(SetWeights { weights, at: None })
}

/// Replaces many jobs by small ones that compete, and declares that most can resume.
pub(crate) fn draw(rng: &mut Rng, spec: &mut JobSpec) {
    if rng.chance(700) {
        *spec = JobSpec {
            nodes: spec.nodes.min(2),
            gpus_per_node: spec.gpus_per_node.min(GpuCount(2)),
            grace: spec.grace,
            retries: spec.retries,
            on_partition: spec.on_partition,
            ..JobSpec::sample()
        };
        spec.placement.spill = rng.chance(700);
    }
    if spec.is_preemptible() && rng.chance(750) {
        let min_run = Millis(rng.range(1_000, 3_000));
        spec.resume = Some(ResumePolicy { at_any_site: rng.chance(700), min_run });
    }
}

/// Such jobs save a checkpoint when they start.
pub(crate) fn checkpoints(processes: &BTreeMap<LeaseId, Process>) -> Vec<Checkpoint> {
    let saved = processes.iter().filter(|(_, it)| it.is_alive() && it.spec.resume.is_some());
    saved.map(|(lease, it)| Checkpoint { lease: *lease, at: it.started_at }).collect()
}
