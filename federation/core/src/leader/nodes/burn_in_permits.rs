//! Which burn-ins the leader permits: what nodes need, within the site's limits.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use specs::gpu::{BurnInEnd, BurnInPermit, BurnInTier, GpuReport, GpuState};
use specs::id::{GpuIndex, Incarnation, NodeId};
use specs::wire::agent::NodeReport;

use crate::apply::burn_in::{SINCE, bars, kind_of, room};
use crate::command::{NewPermit, PermitBurnIns, PermitEnd};
use crate::rules;
use crate::state::{BurnInRequest, Gpu, Node, Permit, State};

/// Most permits of one command.
const PERMITS_MAX: usize = 1_024;

/// The burn-ins that a node's GPUs need, by its last report.
#[derive(Debug, Clone, Default)]
pub(crate) struct BurnInNeeds {
    incarnation: Incarnation,
    /// The site's own requests go first.
    wished: Vec<(GpuIndex, BurnInTier)>,
    due: Vec<(GpuIndex, BurnInTier)>,
}

impl BurnInNeeds {
    pub(crate) fn is_empty(&self) -> bool {
        self.wished.is_empty() && self.due.is_empty()
    }
}

/// True if some GPU of the node may be burnt in.
pub(crate) fn has_permits(state: &State, node: &NodeId) -> bool {
    state.nodes.get(node).is_some_and(|node| node.gpus.iter().any(|gpu| gpu.permit.is_some()))
}

/// Results of permits in a report that the log does not have yet.
pub(crate) fn ends(state: &State, report: &NodeReport) -> Vec<PermitEnd> {
    let node = state.nodes.get(&report.node).filter(|node| node.incarnation == report.incarnation);
    let of = |it: &GpuReport| {
        let gpu = node?.gpus.iter().find(|gpu| gpu.info.index == it.health.index)?;
        let permit = gpu.permit.as_ref()?;
        let last = it.last.as_ref()?;
        let judged = match last.end {
            BurnInEnd::Passed | BurnInEnd::Fault => true,
            BurnInEnd::Unknown | BurnInEnd::Interrupted => false,
        };
        let index = gpu.info.index;
        let number = last.number;
        (permit.number <= number).then_some(PermitEnd { index, number, judged })
    };
    report.health.iter().filter_map(of).collect()
}

/// The burn-ins that a node may run.
pub(crate) fn permits_of(node: &Node) -> Vec<BurnInPermit> {
    let permit = |gpu: &Gpu| {
        let Permit { number, tier, .. } = gpu.permit.clone()?;
        Some(BurnInPermit { index: gpu.info.index, number, tier })
    };
    node.gpus.iter().filter_map(permit).collect()
}

/// The burn-ins that a node's GPUs need, by the site's requests and by its agent's report. Nothing
/// of an agent that does not heed permits: it burns in as it likes, and answers no wish.
pub(crate) fn needs(state: &State, report: &NodeReport) -> BurnInNeeds {
    let mut needs = BurnInNeeds { incarnation: report.incarnation, ..BurnInNeeds::default() };
    let Some(node) = state.nodes.get(&report.node).filter(|_| report.heeds_permits) else {
        return needs;
    };
    if state.version < SINCE {
        return needs;
    }
    let asks = rules::health::asks_for_proofs(state);
    // A result in this very report meets its need, although the log does not have it yet.
    let ended = ends(state, report);
    let is_answered = |gpu: &Gpu, wish: &BurnInRequest| {
        let is_after = gpu.permit.as_ref().is_some_and(|permit| wish.number < permit.number);
        is_after && ended.iter().any(|end| end.judged && end.index == gpu.info.index)
    };
    for it in &report.health {
        let index = it.health.index;
        let is_left = match it.health.state {
            GpuState::Quarantined | GpuState::Resetting | GpuState::Rma => true,
            GpuState::Discovered | GpuState::BurningIn | GpuState::Healthy | GpuState::Suspect => {
                false
            }
        };
        let gpu = node.gpus.iter().find(|gpu| gpu.info.index == index);
        let Some(gpu) = gpu.filter(|_| !is_left) else { continue };
        let wish = gpu.burn_in_request.as_ref().filter(|request| !is_answered(gpu, request));
        match (wish, it.due.filter(|_| asks)) {
            (Some(wish), _) => needs.wished.push((index, wish.tier)),
            (None, Some(tier)) => needs.due.push((index, tier)),
            (None, None) => {}
        }
    }
    // Those that are tried again and again must not keep others waiting.
    let tested_at = |(index, _): &(GpuIndex, BurnInTier)| {
        let it = report.health.iter().find(|it| it.health.index == *index)?;
        Some(it.last.as_ref()?.ended_at)
    };
    needs.due.sort_by_key(tested_at);
    needs
}

/// The burn-ins to permit, of what nodes need: wishes go first.
pub(crate) fn plan<'a>(
    state: &State,
    needs: impl Iterator<Item = (&'a NodeId, &'a BurnInNeeds)>,
) -> Option<PermitBurnIns> {
    let mut room = room(state);
    let needs: Vec<(&NodeId, &BurnInNeeds)> = needs.collect();
    let mut permits: BTreeMap<&NodeId, NewPermit> = BTreeMap::new();
    for wished in [true, false] {
        for (id, needs) in &needs {
            if permits.len() >= PERMITS_MAX || permits.contains_key(*id) {
                continue;
            }
            let Some(node) = state.nodes.get(*id) else { continue };
            let wants = if wished { &needs.wished } else { &needs.due };
            let new = wants.iter().find_map(|(index, tier)| {
                let index = *index;
                let tier = *tier;
                let incarnation = needs.incarnation;
                let new = NewPermit { node: (*id).clone(), incarnation, index, tier };
                let gpu = node.gpus.iter().find(|gpu| gpu.info.index == index)?;
                let left = room.get_mut(&kind_of(gpu)).filter(|left| **left > 0)?;
                if bars(node, &new) {
                    return None;
                }
                *left -= 1;
                Some(new)
            });
            permits.extend(new.map(|new| (*id, new)));
        }
    }
    let permits: Vec<NewPermit> = permits.into_values().collect();
    (!permits.is_empty()).then_some(PermitBurnIns { permits })
}
