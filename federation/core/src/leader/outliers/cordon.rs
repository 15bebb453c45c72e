//! Decides which outliers are cordoned.
//!
//! The site's limits on quarantines apply as they do to agents' own findings, so a comparison never
//! empties a class. An operator must enable cordoning, because the comparison has not been
//! validated on real GPUs. While it is disabled, outliers are only reported, and earlier cordons
//! are lifted.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use federation_state::apply::breaker;
use federation_state::command::CordonGpu;
use federation_state::rules::health::Availability;
use federation_state::state::{Gpu, State};
use specs::gpu::{QUARANTINED_FEW, cut_to_limit};
use specs::id::{GpuClass, GpuIndex, NodeId};
use specs::released::gpu::CordonKind;

use super::GpuFault;

/// Most cordons that are lifted at once. Each of these GPUs then needs a burn-in.
const LIFTED_MAX: usize = 64;

/// A GPU that the comparison found faulty.
pub(crate) struct CordonCandidate<'a> {
    pub node: &'a NodeId,
    pub index: GpuIndex,
    pub fault: GpuFault<'a>,
}

#[derive(Default)]
pub(crate) struct CordonPlan {
    /// The GPUs to cordon, with a reason, or to uncordon, without one.
    pub changes: Vec<CordonGpu>,
    /// The number of faulty GPUs that stay in service because a limit is reached.
    pub spared: usize,
}

/// The GPUs of one class.
#[derive(Default)]
struct ClassService {
    total: u32,
    out_of_service: u32,
}

/// Cordons as many candidates as the limits allow. `recent` cordons count towards the rate limit.
pub(crate) fn plan<'a>(
    state: &State,
    candidates: impl Iterator<Item = CordonCandidate<'a>>,
    recent: usize,
) -> CordonPlan {
    let limits = breaker::limits(state);
    if !limits.withholds_outliers {
        return CordonPlan { changes: lift_cordons(state), spared: 0 };
    }
    let mut plan = CordonPlan::default();
    let rate_limit = usize::try_from(limits.quarantines).unwrap_or(usize::MAX);
    let mut classes = None;
    for CordonCandidate { node, index, fault } in candidates {
        let mut gpus = state.nodes.get(node).into_iter().flat_map(|node| &node.gpus);
        let gpu = gpus.find(|gpu| gpu.info.index == index);
        let Some(gpu) = gpu.filter(|gpu| may_cordon(gpu)) else { continue };
        let classes = classes.get_or_insert_with(|| count_by_class(state));
        let Some(class) = classes.get_mut(&gpu.info.class) else { continue };
        let class_limit = limits.quarantined.of(class.total).max(QUARANTINED_FEW);
        if class.out_of_service >= class_limit || recent + plan.changes.len() >= rate_limit {
            plan.spared += 1;
            continue;
        }
        class.out_of_service += 1;
        let why = cut_to_limit(alloc::format!("{fault}"));
        plan.changes.push(CordonGpu { node: node.clone(), index, why: Some(why) });
    }
    plan
}

/// A GPU that awaits a burn-in is not cordoned, because that result will be more recent.
fn may_cordon(gpu: &Gpu) -> bool {
    matches!(gpu.availability(), Availability::Ready | Availability::Unproven)
}

/// Linear in the GPUs of the site.
fn count_by_class(state: &State) -> BTreeMap<&GpuClass, ClassService> {
    let mut classes: BTreeMap<&GpuClass, ClassService> = BTreeMap::new();
    for gpu in state.nodes.values().flat_map(|node| &node.gpus) {
        let class = classes.entry(&gpu.info.class).or_default();
        class.total += 1;
        class.out_of_service += u32::from(is_out_of_service(gpu));
    }
    classes
}

fn is_out_of_service(gpu: &Gpu) -> bool {
    match gpu.availability() {
        Availability::Resetting | Availability::Quarantined | Availability::Cordoned => true,
        Availability::Ready | Availability::Unproven | Availability::BurnIn => false,
    }
}

fn is_cordoned_as_outlier(gpu: &Gpu) -> bool {
    match gpu.withheld.as_deref().map(CordonKind::read) {
        Some(CordonKind::Differs | CordonKind::Behind) => true,
        Some(CordonKind::Operator) | None => false,
    }
}

/// Uncordons the GPUs that a comparison cordoned.
fn lift_cordons(state: &State) -> Vec<CordonGpu> {
    let gpus = state.nodes.iter().flat_map(|(id, node)| node.gpus.iter().map(move |gpu| (id, gpu)));
    gpus.filter(|(_, gpu)| is_cordoned_as_outlier(gpu))
        .map(|(node, gpu)| CordonGpu { node: node.clone(), index: gpu.info.index, why: None })
        .take(LIFTED_MAX)
        .collect()
}
