//! The health of GPUs: agents' reports and operators' cordons, which together decide what may be
//! leased or granted.
//!
//! ```text
//!   agent: burn-in, counters, events ─▶ NodeReport ─▶ RecordHealth ─▶ condition ─┐
//!   operator: quarantine, release ──────────────────▶ CordonGpu ─────▶ withheld ─┴▶ is_fit
//!   agent: summary of its proof ──────▶ NodeReport ─▶ RecordHealth ─▶ proven ─▶ jobs' demands
//! ```
//!
//! # Invariants
//! * Below [`SINCE`] nothing here is ever set, and every GPU is fit.
//! * Nothing is leased, granted or admitted on a GPU that is not fit ([`Gpu::is_fit`]).
//! * A cordoned GPU becomes fit again only through a report of a new proof: the agent receives the
//!   cordon, and reports it until it has burnt the GPU in again.

pub mod proofs;

use alloc::vec::Vec;

use specs::gpu::{BurnInTier, GpuHealth, GpuInfo, GpuState, InventorySource};
use specs::id::{GpuIndex, GrantId, LeaseId, NodeId};
use specs::released::reason::UNPROVEN;
use specs::site::Trust;
use specs::version::ClusterVersion;

use super::effect::{Effect, Effects, sync_homes};
use super::{breaker, burn_in, job};
use crate::command::{CordonGpu, RecordHealth, Reply, SetTrust};
use crate::rules::health::{SINCE, trust};
use crate::state::{Gpu, GpuCondition, Node, State, StopReason};

const TOO_EARLY: Reply = Reply::NoOp("the site's version knows nothing of health");

/// The condition of a GPU before the first report on it.
fn initial_condition(
    trust: Option<Trust>,
    source: Option<InventorySource>,
) -> Option<GpuCondition> {
    match (trust, source) {
        (None, _) | (Some(Trust::Declared), Some(InventorySource::Declared)) => None,
        (Some(Trust::Declared | Trust::Proven), _) => {
            Some(GpuCondition { state: GpuState::Discovered, why: UNPROVEN.into(), spared: false })
        }
    }
}

/// The condition of a GPU by its agent's report.
pub fn condition(
    trust: Option<Trust>,
    source: Option<InventorySource>,
    health: &GpuHealth,
) -> Option<GpuCondition> {
    match health.state {
        GpuState::Healthy => None,
        GpuState::Discovered if initial_condition(trust, source).is_none() => None,
        GpuState::Discovered
        | GpuState::BurningIn
        | GpuState::Suspect
        | GpuState::Quarantined
        | GpuState::Resetting
        | GpuState::Rma => {
            Some(GpuCondition { state: health.state, why: health.why.clone(), spared: false })
        }
    }
}

/// The record of a GPU that an agent found. Its condition, cordon and burn-in request outlive the
/// agent's incarnation.
pub(crate) fn inherit(
    state: &State,
    source: InventorySource,
    info: &GpuInfo,
    before: Option<&Gpu>,
    grant: Option<GrantId>,
) -> Gpu {
    let fresh = initial_condition(trust(state), Some(source));
    Gpu {
        info: info.clone(),
        lease: None,
        grant,
        shares: Vec::new(),
        condition: before.and_then(|before| before.condition.clone()).or(fresh),
        withheld: before.and_then(|before| before.withheld.clone()),
        released: before.is_some_and(|before| before.released),
        burn_in_request: before.and_then(|before| before.burn_in_request.clone()),
        permit: None,
        carries: false,
        proven: None,
    }
}

pub(crate) fn set_trust(state: &mut State, fx: &mut Effects, command: &SetTrust) -> Reply {
    if state.version < SINCE {
        return TOO_EARLY;
    }
    let Some(spec) = &state.site else { return Reply::NoOp("the site is not founded") };
    if spec.trust == Some(command.trust) {
        return Reply::NoOp("the site trusts so already");
    }
    let mut spec = (**spec).clone();
    spec.trust = Some(command.trust);
    state.agreed.site = Some(spec.into());
    let nodes: Vec<NodeId> = state.nodes.keys().cloned().collect();
    for id in nodes {
        let Some(node) = state.agreed.nodes.get_mut(&id) else { continue };
        let fresh = initial_condition(Some(command.trust), node.source);
        for gpu in &mut node.gpus {
            let state = gpu.condition.as_ref().map(|condition| condition.state);
            // The agent's next report repeats any proof that it already has.
            if state.is_none_or(|state| state == GpuState::Discovered) {
                gpu.condition.clone_from(&fresh);
            }
        }
        sync_homes(state, fx, &id);
    }
    fx.insert(Effect::Plan);
    Reply::Done
}

/// Jobs on a faulty GPU are stopped; jobs on a suspect GPU continue.
pub(crate) fn record(state: &mut State, fx: &mut Effects, command: &RecordHealth) -> Reply {
    if state.version < SINCE {
        return TOO_EARLY;
    }
    let trust = trust(state);
    let version = state.version;
    match state.nodes.get(&command.node) {
        None => return Reply::NoOp("there is no such node"),
        Some(node) if node.incarnation != command.incarnation => {
            return Reply::NoOp("another life of the agent is known");
        }
        Some(_) => {}
    }
    let spared = breaker::trip(state, command);
    let Some(node) = state.agreed.nodes.get_mut(&command.node) else {
        return Reply::NoOp("there is no such node");
    };
    let source = node.source;
    let mut broken: Vec<LeaseId> = Vec::new();
    for health in &command.gpus {
        let found = node.gpus.iter_mut().find(|gpu| gpu.info.index == health.index);
        let Some(gpu) = found else { continue };
        let was_quarantined = gpu.is_quarantined();
        gpu.condition = condition(trust, source, health);
        // An operator's release of a suspect GPU does not cover a fault that was found later.
        gpu.released &= may_be_released(version, gpu) && was_quarantined == gpu.is_quarantined();
        let is_spared = spared.contains(&health.index);
        if let Some(condition) = &mut gpu.condition {
            condition.spared = is_spared;
        }
        if ends_attempts(health.state) && !is_spared {
            broken.extend(gpu.lease);
            broken.extend(gpu.shares.iter().map(|share| share.lease));
        }
    }
    burn_in::answered(state, &command.node, &command.ended);
    proofs::record(state, command);
    for lease in broken {
        job::stop_lease(state, fx, lease, StopReason::Unsound);
    }
    sync_homes(state, fx, &command.node);
    fx.insert(Effect::Plan);
    fx.insert(Effect::SyncNode(command.node.clone()));
    Reply::Done
}

/// True if jobs on a GPU in that state are stopped, unless the circuit breaker spares them.
pub fn ends_attempts(state: GpuState) -> bool {
    match state {
        GpuState::Quarantined | GpuState::Resetting | GpuState::Rma => true,
        GpuState::Discovered | GpuState::BurningIn | GpuState::Healthy | GpuState::Suspect => false,
    }
}

/// Cordons or uncordons a GPU. Its jobs continue: an operator can cancel them. But cordoning a
/// faulty GPU that the circuit breaker spared confirms the fault, and stops its jobs.
pub(crate) fn cordon(state: &mut State, fx: &mut Effects, command: &CordonGpu) -> Reply {
    if state.version < SINCE {
        return TOO_EARLY;
    }
    let trust = trust(state);
    let version = state.version;
    let number = state.revision;
    let Some(node) = state.agreed.nodes.get_mut(&command.node) else {
        return Reply::NoOp("there is no such node");
    };
    let first = initial_condition(trust, node.source);
    let Some(gpu) = node.gpus.iter_mut().find(|gpu| gpu.info.index == command.index) else {
        return Reply::NoOp("the node has no such GPU");
    };
    let is_released = command.why.is_none() && may_be_released(version, gpu);
    let spared = gpu
        .condition
        .as_mut()
        .filter(|_| command.why.is_some())
        .map(|condition| &mut condition.spared);
    let is_agreed = spared.is_some_and(core::mem::take);
    if gpu.withheld == command.why && gpu.released == is_released && !is_agreed {
        return Reply::NoOp("nothing changes");
    }
    gpu.withheld.clone_from(&command.why);
    gpu.released = is_released;
    if command.why.is_none() && first.is_some() && version >= burn_in::SINCE {
        burn_in::add_request(gpu, number, BurnInTier::T2);
    }
    if command.why.is_none() && gpu.condition.is_none() {
        gpu.condition = first;
    }
    let mut broken: Vec<LeaseId> = Vec::new();
    if is_agreed {
        broken.extend(gpu.lease);
        broken.extend(gpu.shares.iter().map(|share| share.lease));
    }
    for lease in broken {
        job::stop_lease(state, fx, lease, StopReason::Unsound);
    }
    sync_homes(state, fx, &command.node);
    fx.insert(Effect::Plan);
    fx.insert(Effect::SyncNode(command.node.clone()));
    Reply::Done
}

/// True if an operator's release of the GPU must be sent to its agent.
fn may_be_released(version: ClusterVersion, gpu: &Gpu) -> bool {
    let is_suspect = gpu.condition.as_ref().is_some_and(|it| it.state == GpuState::Suspect);
    gpu.is_quarantined() || (is_suspect && version >= ClusterVersion::ENDINGS)
}

/// The cordoned GPUs of the node.
pub fn withheld(node: &Node) -> Vec<GpuIndex> {
    let held = node.gpus.iter().filter(|gpu| gpu.withheld.is_some());
    held.map(|gpu| gpu.info.index).collect()
}

/// The node's GPUs that are to be burnt in although they are quarantined or suspect. An agent of an
/// earlier release would apply the release of a suspect GPU to its next quarantine, whatever the
/// fault, so it is not sent such releases.
pub fn released(node: &Node, lets_suspects_go: bool) -> Vec<GpuIndex> {
    let released =
        node.gpus.iter().filter(|gpu| gpu.released && (lets_suspects_go || gpu.is_quarantined()));
    released.map(|gpu| gpu.info.index).collect()
}
