//! News of a node's health: the part of its report that the log does not have yet.

use alloc::string::String;
use alloc::vec::Vec;

use specs::gpu::{GpuHealth, GpuReport, GpuState};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::{NodeReport, NodeTrouble, TROUBLE_BYTES_MAX};

use super::burn_in_permits;
use crate::apply;
use crate::apply::health::{UNPROVEN, condition};
use crate::command::{MarkNode, RecordHealth};
use crate::rules::health::{SINCE, trust};
use crate::state::{Gpu, GpuCondition, State};

/// The news of GPUs' health in a report.
pub(crate) fn news(state: &State, report: &NodeReport, at: Timestamp) -> Option<RecordHealth> {
    if state.version < SINCE {
        return None;
    }
    let node = state.nodes.get(&report.node)?;
    let is_new_life = report.incarnation > node.incarnation;
    let source = if is_new_life { Some(report.inventory.source) } else { node.source };
    let trust = trust(state);
    let differs = |it: &GpuHealth| {
        let known = node.gpus.iter().find(|gpu| gpu.info.index == it.index);
        is_new_life || known.is_some_and(|gpu| !is_same(gpu, condition(trust, source, it).as_ref()))
    };
    let told = report.health.iter().map(claim);
    let gpus: Vec<GpuHealth> = told.filter(differs).collect();
    let ended = burn_in_permits::ends(state, report);
    let proven = apply::health::proofs::news(state, node, report, at);
    let at = if state.version >= apply::burn_in::SINCE { at } else { Timestamp(0) };
    let node = report.node.clone();
    let incarnation = report.incarnation;
    let is_news = !gpus.is_empty() || !ended.is_empty() || !proven.is_empty();
    is_news.then_some(RecordHealth { node, incarnation, gpus, ended, at, proven })
}

/// True if that much is held against a GPU; whether it was spared is the site's to say.
fn is_same(gpu: &Gpu, condition: Option<&GpuCondition>) -> bool {
    let of = |condition: &GpuCondition| (condition.state, condition.why.clone());
    gpu.condition.as_ref().map(of) == condition.map(of)
}

/// An agent that calls a GPU healthy shows a proof; without one the GPU is unproven.
fn claim(it: &GpuReport) -> GpuHealth {
    let GpuHealth { index, state, why } = it.health.clone();
    match state {
        GpuState::Healthy if it.proof.is_none() => {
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

/// The news about whether the node can take new attempts.
pub(crate) fn news_of_trouble(
    state: &State,
    report: &NodeReport,
    at: Timestamp,
) -> Option<MarkNode> {
    let node = state.nodes.get(&report.node)?;
    let cause = |it: &NodeTrouble| (it.cause_number, it.restarts, it.leaves);
    let is_known = node.trouble.as_deref().map(cause) == report.trouble.as_ref().map(cause);
    if is_known || state.version < ClusterVersion::ENDINGS {
        return None;
    }
    let mut trouble = report.trouble.clone();
    if let Some(trouble) = &mut trouble {
        let end = trouble.why.floor_char_boundary(TROUBLE_BYTES_MAX);
        trouble.why.truncate(end);
    }
    let at = (state.version >= ClusterVersion::WORKFLOWS).then_some(at);
    Some(MarkNode { node: report.node.clone(), incarnation: report.incarnation, trouble, at })
}
