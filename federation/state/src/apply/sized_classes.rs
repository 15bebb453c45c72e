//! Assigns sized classes (`a100-80gb`) to GPUs. The site derives them from the memory that every
//! agent release reports, and changes all nodes in one step, so that equal GPUs never have
//! different classes during an upgrade.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use specs::gpu::{GpuInfo, InventorySource, SIZED_SINCE};
use specs::id::{GpuClass, GpuIndex, GrantId, NodeId};
use specs::version::ClusterVersion;

use super::quota;
use crate::state::{GrantSlot, Node, State};

/// The GPU as the site records it. The memory of a declared GPU is a guess and decides nothing.
pub(super) fn recorded(
    version: ClusterVersion,
    source: Option<InventorySource>,
    info: &GpuInfo,
) -> GpuInfo {
    if version < SIZED_SINCE || source != Some(InventorySource::Nvml) {
        return info.clone();
    }
    GpuInfo { class: info.class.with_memory(info.memory_mib), ..info.clone() }
}

/// Reclassifies the registered GPUs, with their grants and running jobs, when the site reaches
/// [`SIZED_SINCE`].
pub(super) fn reclassify(state: &mut State) {
    let version = state.version;
    let changed = state.nodes.values().filter(|node| is_changed(version, node));
    let nodes: Vec<NodeId> = changed.map(|node| node.id.clone()).collect();
    if nodes.is_empty() {
        return;
    }
    for id in nodes {
        let Some(node) = state.agreed.nodes.get_mut(&id) else { continue };
        for gpu in node.gpus.iter_mut().chain(&mut node.absent) {
            gpu.info = recorded(version, node.source, &gpu.info);
        }
    }
    let grants: Vec<GrantId> = state.grants.keys().copied().collect();
    for id in grants {
        let slots = state.grants.get(&id).into_iter().flat_map(|grant| &grant.slots);
        let slots = slots.flat_map(|slot| split_by_class(state, slot)).collect();
        if let Some(grant) = state.agreed.grants.get_mut(&id) {
            grant.slots = slots;
        }
    }
    quota::charge_running(state);
}

fn is_changed(version: ClusterVersion, node: &Node) -> bool {
    let mut gpus = node.gpus.iter().chain(&node.absent);
    gpus.any(|gpu| recorded(version, node.source, &gpu.info) != gpu.info)
}

fn split_by_class(state: &State, slot: &GrantSlot) -> Vec<GrantSlot> {
    let node = state.nodes.get(&slot.node);
    let mut by_class: BTreeMap<GpuClass, Vec<GpuIndex>> = BTreeMap::new();
    for index in &slot.gpus {
        let gpu = node.and_then(|node| node.gpus.iter().find(|gpu| gpu.info.index == *index));
        let class = gpu.map_or(&slot.class, |gpu| &gpu.info.class);
        by_class.entry(class.clone()).or_default().push(*index);
    }
    let slots = by_class.into_iter();
    slots.map(|(class, gpus)| GrantSlot { node: slot.node.clone(), class, gpus }).collect()
}
