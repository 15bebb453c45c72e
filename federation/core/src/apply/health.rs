//! The health of GPUs: what agents report of it, what an operator holds back, and so what may be
//! leased or granted.
//!
//! ```text
//!   agent: burn-in, counters, events ─▶ NodeReport ─▶ RecordHealth ─▶ doubt ─┐
//!   operator: quarantine, release ──────────────────▶ CordonGpu ─▶ withheld ┴▶ is_fit
//!   agent: what its proof is of ──────▶ NodeReport ─▶ RecordHealth ─▶ proven ─▶ what jobs demand
//! ```
//!
//! # Invariants
//! * Below [`SINCE`] nothing here is ever set, and every GPU is fit.
//! * Nothing is leased, granted or admitted on a GPU that is not fit ([`Gpu::is_fit`]).
//! * A cordoned GPU becomes fit again only by a report of a new proof: the agent is told of the
//!   cordon, and says so until it has burnt the GPU in again.

pub(crate) mod proofs;

use alloc::vec::Vec;

use specs::gpu::{BurnInTier, GpuHealth, GpuInfo, GpuState, InventorySource};
use specs::id::{GpuIndex, GrantId, LeaseId, NodeId};
use specs::site::Trust;
use specs::version::ClusterVersion;

use super::effect::{Effect, Effects, sync_homes};
use super::{breaker, burn_in, job};
use crate::command::{CordonGpu, RecordHealth, Reply, SetTrust};
use crate::rules::health::{SINCE, trust};
use crate::state::{Gpu, GpuCondition, Node, State, StopReason};

/// The reason given for a GPU without any report.
pub(crate) const UNPROVEN: &str = "no proof of its health has come";
const TOO_EARLY: Reply = Reply::NoOp("the site's version knows nothing of health");

/// The condition of a GPU that nobody has reported on yet.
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
pub(crate) fn condition(
    trust: Option<Trust>,
    source: Option<InventorySource>,
    it: &GpuHealth,
) -> Option<GpuCondition> {
    match it.state {
        GpuState::Healthy => None,
        GpuState::Discovered if initial_condition(trust, source).is_none() => None,
        GpuState::Discovered
        | GpuState::BurningIn
        | GpuState::Suspect
        | GpuState::Quarantined
        | GpuState::Resetting
        | GpuState::Rma => {
            Some(GpuCondition { state: it.state, why: it.why.clone(), spared: false })
        }
    }
}

/// A GPU that an agent found. Its condition, its cordon and its requests outlive the agent's life.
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

pub(crate) fn set_trust(state: &mut State, fx: &mut Effects, it: &SetTrust) -> Reply {
    if state.version < SINCE {
        return TOO_EARLY;
    }
    let Some(spec) = &state.site else { return Reply::NoOp("the site is not founded") };
    if spec.trust == Some(it.trust) {
        return Reply::NoOp("the site trusts so already");
    }
    let mut spec = (**spec).clone();
    spec.trust = Some(it.trust);
    state.agreed.site = Some(spec.into());
    let nodes: Vec<NodeId> = state.nodes.keys().cloned().collect();
    for id in nodes {
        let Some(node) = state.agreed.nodes.get_mut(&id) else { continue };
        let fresh = initial_condition(Some(it.trust), node.source);
        for gpu in &mut node.gpus {
            let is_open = gpu.condition.as_ref().is_none_or(|it| it.state == GpuState::Discovered);
            // An agent repeats with its next report whatever it has proven in the meantime.
            if is_open {
                gpu.condition.clone_from(&fresh);
            }
        }
        sync_homes(state, fx, &id);
    }
    fx.insert(Effect::Plan);
    Reply::Done
}

/// Jobs on a GPU that turns out to be unsound are stopped; jobs on a suspect one run on.
pub(crate) fn record(state: &mut State, fx: &mut Effects, it: &RecordHealth) -> Reply {
    if state.version < SINCE {
        return TOO_EARLY;
    }
    let trust = trust(state);
    let version = state.version;
    match state.nodes.get(&it.node) {
        None => return Reply::NoOp("there is no such node"),
        Some(node) if node.incarnation != it.incarnation => {
            return Reply::NoOp("another life of the agent is known");
        }
        Some(_) => {}
    }
    let spared = breaker::trip(state, it);
    let Some(node) = state.agreed.nodes.get_mut(&it.node) else {
        return Reply::NoOp("there is no such node");
    };
    let source = node.source;
    let mut broken: Vec<LeaseId> = Vec::new();
    for health in &it.gpus {
        let found = node.gpus.iter_mut().find(|gpu| gpu.info.index == health.index);
        let Some(gpu) = found else { continue };
        let was_quarantined = gpu.is_quarantined();
        gpu.condition = condition(trust, source, health);
        // Who let a suspect go did not know of a fault that came later.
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
    burn_in::answered(state, &it.node, &it.ended);
    proofs::record(state, it);
    for lease in broken {
        job::stop_lease(state, fx, lease, StopReason::Unsound);
    }
    sync_homes(state, fx, &it.node);
    fx.insert(Effect::Plan);
    fx.insert(Effect::SyncNode(it.node.clone()));
    Reply::Done
}

/// True if what runs on a GPU in that state is stopped, but for the breaker.
pub(crate) fn ends_attempts(state: GpuState) -> bool {
    match state {
        GpuState::Quarantined | GpuState::Resetting | GpuState::Rma => true,
        GpuState::Discovered | GpuState::BurningIn | GpuState::Healthy | GpuState::Suspect => false,
    }
}

/// Holds a GPU back, or no longer. Its jobs run on: an operator can cancel them. But what runs on a
/// GPU that its agent knows to be bad, and that was spared, is stopped: an operator agrees.
pub(crate) fn cordon(state: &mut State, fx: &mut Effects, it: &CordonGpu) -> Reply {
    if state.version < SINCE {
        return TOO_EARLY;
    }
    let trust = trust(state);
    let version = state.version;
    let number = state.revision;
    let Some(node) = state.agreed.nodes.get_mut(&it.node) else {
        return Reply::NoOp("there is no such node");
    };
    let first = initial_condition(trust, node.source);
    let Some(gpu) = node.gpus.iter_mut().find(|gpu| gpu.info.index == it.index) else {
        return Reply::NoOp("the node has no such GPU");
    };
    let is_released = it.why.is_none() && may_be_released(version, gpu);
    let spared =
        gpu.condition.as_mut().filter(|_| it.why.is_some()).map(|condition| &mut condition.spared);
    let is_agreed = spared.is_some_and(core::mem::take);
    if gpu.withheld == it.why && gpu.released == is_released && !is_agreed {
        return Reply::NoOp("nothing changes");
    }
    gpu.withheld.clone_from(&it.why);
    gpu.released = is_released;
    if it.why.is_none() && first.is_some() && version >= burn_in::SINCE {
        burn_in::add_request(gpu, number, BurnInTier::T2);
    }
    if it.why.is_none() && gpu.condition.is_none() {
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
    sync_homes(state, fx, &it.node);
    fx.insert(Effect::Plan);
    fx.insert(Effect::SyncNode(it.node.clone()));
    Reply::Done
}

/// True if its agent must be told that an operator lets it go.
fn may_be_released(version: ClusterVersion, gpu: &Gpu) -> bool {
    let is_suspect = gpu.condition.as_ref().is_some_and(|it| it.state == GpuState::Suspect);
    gpu.is_quarantined() || (is_suspect && version >= ClusterVersion::ENDINGS)
}

/// GPUs of the node that an operator holds back.
pub(crate) fn withheld(node: &Node) -> Vec<GpuIndex> {
    let held = node.gpus.iter().filter(|gpu| gpu.withheld.is_some());
    held.map(|gpu| gpu.info.index).collect()
}

/// GPUs of the node that are to be burnt in although they are quarantined or suspect.
/// Agents of earlier releases let suspects go only once they are quarantined, for whatever comes then: they are
/// not told.
pub(crate) fn released(node: &Node, lets_suspects_go: bool) -> Vec<GpuIndex> {
    let is_told = |gpu: &&Gpu| gpu.released && (lets_suspects_go || gpu.is_quarantined());
    let released = node.gpus.iter().filter(is_told);
    released.map(|gpu| gpu.info.index).collect()
}
