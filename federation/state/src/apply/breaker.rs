//! The circuit breaker: limits how many GPUs are taken from running jobs on agents' reports alone.
//! A release of agents or kernels that misjudges healthy GPUs must not empty a site.
//!
//! A GPU beyond the limit still counts as faulty: nothing new runs on it. But its jobs continue,
//! and an alarm is raised until an operator decides. Quarantining the GPU stops its jobs; releasing
//! it starts a burn-in.
//!
//! Quarantines are counted by the timestamps of leaders. A wrong clock miscounts them for a while,
//! which is safe.

use alloc::collections::{BTreeMap, BTreeSet};

use specs::gpu::{HealthLimits, QUARANTINED_FEW, QUARANTINES_MAX, QUARANTINES_SPAN};
use specs::id::{GpuClass, GpuIndex};

use super::burn_in::{SINCE, TOO_EARLY};
use super::effect::{Effect, Effects};
use super::health::ends_attempts;
use crate::command::{RecordHealth, Reply, SetHealthLimits};
use crate::state::{Node, State};

/// The GPUs of one class.
#[derive(Default)]
struct ClassHealth {
    total: u32,
    /// Faulty GPUs that were not spared.
    quarantined: u32,
}

/// The site's limits.
#[must_use]
pub fn limits(state: &State) -> HealthLimits {
    state.health_limits.clone().unwrap_or_default()
}

/// The number of the node's faulty GPUs whose jobs continue.
pub fn spared(node: &Node) -> usize {
    let conditions = node.gpus.iter().filter_map(|gpu| gpu.condition.as_ref());
    conditions.filter(|condition| condition.spared).count()
}

pub(crate) fn set_limits(state: &mut State, fx: &mut Effects, command: &SetHealthLimits) -> Reply {
    if state.version < SINCE {
        return TOO_EARLY;
    }
    if limits(state) == command.limits {
        return Reply::NoOp("the site has these limits already");
    }
    state.agreed.health_limits = Some(command.limits.clone());
    fx.insert(Effect::Plan);
    Reply::Done
}

fn count_by_class(state: &State) -> BTreeMap<GpuClass, ClassHealth> {
    let mut classes: BTreeMap<GpuClass, ClassHealth> = BTreeMap::new();
    for gpu in state.nodes.values().filter(|node| node.is_permanent()).flat_map(|node| &node.gpus) {
        let class = classes.entry(gpu.info.class.clone()).or_default();
        let is_out = gpu.condition.as_ref().is_some_and(|it| ends_attempts(it.state) && !it.spared);
        class.total += 1;
        class.quarantined += u32::from(is_out);
    }
    classes
}

/// Returns which of the GPUs reported as faulty are spared: the ones that already are, and the ones
/// beyond a limit. Records the quarantine of the others.
pub(crate) fn trip(state: &mut State, command: &RecordHealth) -> BTreeSet<GpuIndex> {
    let mut spared = BTreeSet::new();
    // A tenant controls the agent of a temporary node, and must not use up the site's limits.
    if state.version < SINCE || state.nodes.get(&command.node).is_some_and(Node::is_temporary) {
        return spared;
    }
    let limits = limits(state);
    let mut recent = core::mem::take(&mut state.agreed.quarantined_at);
    recent.retain(|at| at.0.abs_diff(command.at.0) < QUARANTINES_SPAN.0);
    let recent_max = usize::try_from(limits.quarantines.min(QUARANTINES_MAX)).unwrap_or(0);
    let mut classes = None;
    for health in command.gpus.iter().filter(|health| ends_attempts(health.state)) {
        let gpus = state.nodes.get(&command.node).map(|node| &node.gpus);
        let mut gpus = gpus.into_iter().flatten();
        let Some(gpu) = gpus.find(|gpu| gpu.info.index == health.index) else { continue };
        let before = gpu.condition.as_ref().filter(|condition| ends_attempts(condition.state));
        if let Some(before) = before {
            if before.spared {
                spared.insert(health.index);
            }
            continue;
        }
        // Counting all GPUs is slow, and unnecessary once the rate limit is reached.
        if recent.len() < recent_max
            && let Some(class) =
                classes.get_or_insert_with(|| count_by_class(state)).get_mut(&gpu.info.class)
            && class.quarantined < limits.quarantined.of(class.total).max(QUARANTINED_FEW)
        {
            class.quarantined += 1;
            recent.push(command.at);
        } else {
            spared.insert(health.index);
        }
    }
    state.agreed.quarantined_at = recent;
    spared
}
