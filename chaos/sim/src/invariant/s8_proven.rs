//! S8: only proven GPUs run jobs. A job starts on a GPU only if, according to its agent, the GPU
//! has passed a burn-in and is not bad. A job that requires a tier or a maximum age starts only on
//! GPUs that meet it, at home and at peers. Source: the design, promise S8, and
//! `specs/decisions/gpu-health.md`.

use gpu_agent_core::KnownAttempt;
use specs::gpu::{GpuReport, GpuState};
use specs::unit::Millis;
use specs::wire::agent::Launch;

use super::{BrokenProperties, peer_proofs};
use crate::world::{NodeRef, World};

const DEMANDS: &str = "S8: jobs start only on GPUs whose proofs are what they demand";
/// The longest delay between a plan and the start that it causes, including clock drift.
const LATE: Millis = Millis(600_000);

pub(crate) fn on_start(
    world: &World,
    at: NodeRef,
    known: &KnownAttempt,
    launch: &Launch,
) -> BrokenProperties {
    if !world.knobs.requires_proofs {
        return BrokenProperties::new();
    }
    let reports = world.node(at).health.reports();
    let mut found = BrokenProperties::new();
    for gpu in &launch.gpus {
        let report = reports.iter().find(|it| it.health.index == *gpu);
        let proven =
            report.filter(|it| matches!(it.health.state, GpuState::Healthy | GpuState::Suspect));
        let property = match proven {
            None => "S8: only proven GPUs run jobs",
            Some(report) if !meets_requirement(report, launch) => DEMANDS,
            Some(_) => continue,
        };
        found.push((property, format!("{} starts a job on GPU {gpu}", world.node_name(at))));
    }
    let demands = launch.spec.needs.proof.is_some();
    found.extend(peer_proofs::on_start(world, at, known, &launch.gpus, demands));
    found
}

fn meets_requirement(report: &GpuReport, launch: &Launch) -> bool {
    let Some(mut need) = launch.spec.needs.proof else { return true };
    if need.age_max > Millis::ZERO {
        need.age_max = need.age_max.plus(LATE);
    }
    report.passed.is_some_and(|passed| need.is_met(passed.tier, passed.ago))
}
