//! Compares the health in a node's report with the health that the site has recorded.

use alloc::string::String;
use alloc::vec::Vec;

use federation_state::apply;
use federation_state::apply::health::condition;
use federation_state::command::{MarkNode, RecordGpuFault, RecordHealth, RecordPortFault};
use federation_state::rules::health::{SINCE, trust};
use federation_state::state::{Gpu, GpuCondition, State};
use specs::gpu::{GpuHealth, GpuReport, GpuState};
use specs::released::reason::UNPROVEN;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::{NodeReport, TROUBLE_BYTES_MAX};
use specs::wire::failure::{GpuFault, truncate_description};

use super::burn_in_permits;

/// The GPU states, burn-in results and proofs in a report that the log does not have yet.
pub(super) fn gpu_update(
    state: &State,
    report: &NodeReport,
    at: Timestamp,
) -> Option<RecordHealth> {
    if state.version < SINCE {
        return None;
    }
    let node = state.nodes.get(&report.node)?;
    let is_new_incarnation = report.incarnation > node.incarnation;
    let source = if is_new_incarnation { Some(report.inventory.source) } else { node.source };
    let trust = trust(state);
    // The quick burn-in of a temporary node yields no proof.
    let needs_proof = state.request_of(node).is_none_or(|request| request.spec.needs_proof);
    let reported = report.health.iter().map(|gpu| reported_health(gpu, needs_proof));
    let changed = reported.filter(|health| {
        let known = node.gpus.iter().find(|gpu| gpu.info.index == health.index);
        is_new_incarnation
            || known
                .is_some_and(|gpu| !has_condition(gpu, condition(trust, source, health).as_ref()))
    });
    let gpus: Vec<GpuHealth> = changed.collect();
    let ended = burn_in_permits::ends(state, report);
    let proven = apply::health::proofs::news(state, node, report, at);
    let at = if state.version >= apply::burn_in::SINCE { at } else { Timestamp(0) };
    let node = report.node.clone();
    let incarnation = report.incarnation;
    let has_changed = !gpus.is_empty() || !ended.is_empty() || !proven.is_empty();
    has_changed.then_some(RecordHealth { node, incarnation, gpus, ended, at, proven })
}

/// The faults of attempts' GPUs that the log does not have yet. A quarantine counts too: it may come
/// from counters, or from an agent that attributes no faults.
pub(super) fn gpu_faults(state: &State, report: &NodeReport, at: Timestamp) -> Vec<RecordGpuFault> {
    let at = (state.version >= ClusterVersion::ELASTIC).then_some(at);
    let health = report.health.iter().map(|gpu| &gpu.health);
    let quarantined =
        health.filter(|gpu| apply::health::ends_attempts(gpu.state)).flat_map(|gpu| {
            report.attempts.iter().map(|it| GpuFault {
                lease: it.lease,
                gpu: gpu.index,
                why: gpu.why.clone(),
            })
        });
    let mut commands: Vec<RecordGpuFault> = Vec::new();
    for mut fault in report.gpu_faults.iter().cloned().chain(quarantined) {
        let is_first = commands.iter().all(|it| it.fault.lease != fault.lease);
        if is_first && apply::blame::is_new_fault(state, &report.node, &fault) {
            fault.why = truncate_description(&fault.why);
            commands.push(RecordGpuFault { node: report.node.clone(), fault, at });
        }
    }
    commands
}

/// True if that condition is recorded. Whether the GPU was spared is ignored: the site decides it.
fn has_condition(gpu: &Gpu, condition: Option<&GpuCondition>) -> bool {
    gpu.condition.as_ref().map(|it| (it.state, &it.why)) == condition.map(|it| (it.state, &it.why))
}

/// A GPU that is reported as healthy without a proof counts as unproven.
fn reported_health(gpu: &GpuReport, needs_proof: bool) -> GpuHealth {
    let GpuHealth { index, state, why } = gpu.health.clone();
    match state {
        GpuState::Healthy if needs_proof && gpu.proof.is_none() => {
            GpuHealth::new(index, GpuState::Discovered, UNPROVEN)
        }
        GpuState::Healthy => GpuHealth { index, state, why: String::new() },
        GpuState::Discovered
        | GpuState::BurningIn
        | GpuState::Suspect
        | GpuState::Quarantined
        | GpuState::Resetting
        | GpuState::Rma => GpuHealth::new(index, state, why),
    }
}

/// The change in the node's ability to start attempts, if there is one.
pub(super) fn trouble_update(
    state: &State,
    report: &NodeReport,
    at: Timestamp,
) -> Option<MarkNode> {
    let node = state.nodes.get(&report.node)?;
    let mut trouble = report.trouble.clone();
    if let Some(trouble) = &mut trouble {
        let end = trouble.why.floor_char_boundary(TROUBLE_BYTES_MAX);
        trouble.why.truncate(end);
    }
    if node.trouble.as_deref() == trouble.as_ref() || state.version < ClusterVersion::ENDINGS {
        return None;
    }
    let at = (state.version >= ClusterVersion::WORKFLOWS).then_some(at);
    Some(MarkNode { node: report.node.clone(), incarnation: report.incarnation, trouble, at })
}

/// The change in the fault of the node's InfiniBand ports, if there is one.
pub(super) fn port_update(
    state: &State,
    report: &NodeReport,
    at: Timestamp,
) -> Option<RecordPortFault> {
    // A tenant controls the agent of a temporary node, and must not use up the site's limit.
    let node = state.nodes.get(&report.node).filter(|node| node.is_permanent())?;
    let why = &report.port_fault[..report.port_fault.floor_char_boundary(TROUBLE_BYTES_MAX)];
    let recorded = node.network_fault.as_ref().map_or("", |fault| fault.port.as_str());
    let is_new = why != recorded && state.version >= ClusterVersion::ELASTIC;
    is_new.then(|| RecordPortFault { node: node.id.clone(), why: why.into(), at })
}
