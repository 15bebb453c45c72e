//! Filters out GPUs whose proofs do not meet a job's requirement.
//!
//! The index does not store the age of proofs, because it changes continuously. Instead the filter
//! allocates the failing GPUs while such a job is placed, and leaves them allocated while the next
//! jobs have the same requirement. A plan searches for failing GPUs once per distinct requirement.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use federation_state::rules::{self, fits};
use federation_state::state::Node;
use specs::gpu::ProofNeed;
use specs::job::{JobSpec, NodeRequirements};
use specs::unit::Timestamp;

use super::{Capacity, fit_gpus};
use crate::leader::placement::capacity_index::{GpuMask, NodeIndex, TakenPart};

#[derive(Debug, Clone, Default)]
pub(super) struct ProofFilter {
    /// The failing GPUs for each requirement. Invariant: all are for one plan's state and time.
    failing: BTreeMap<ProofNeed, Vec<(NodeIndex, GpuMask)>>,
    active: Option<ProofNeed>,
    /// The allocations that block the failing GPUs of the active requirement.
    taken: Vec<TakenPart>,
}

/// `lacking` of the `free` GPUs that a job could use fail its proof requirement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UnprovenGpus {
    pub lacking: u32,
    pub free: u32,
}

impl ProofFilter {
    /// Leaves only GPUs free that meet the proof requirement of `needs`.
    pub(super) fn apply(
        &mut self,
        capacity: &mut Capacity,
        needs: &NodeRequirements,
        at: Timestamp,
    ) {
        if self.active == needs.proof {
            return;
        }
        self.release(capacity);
        let Some(need) = needs.proof else { return };
        self.active = Some(need);
        let failing = self.failing.entry(need).or_insert_with(|| capacity.failing_gpus(needs, at));
        for (node, gpus) in failing {
            for part in capacity.index.free_parts(*node, *gpus) {
                if capacity.index.take(&part) {
                    self.taken.push(part);
                }
            }
        }
    }

    /// Releases the blocked GPUs and drops the cached searches.
    pub(super) fn clear(&mut self, capacity: &mut Capacity) {
        self.release(capacity);
        self.failing.clear();
    }

    fn release(&mut self, capacity: &mut Capacity) {
        self.active = None;
        for part in self.taken.drain(..) {
            capacity.index.free_part(&part);
        }
    }
}

impl Capacity {
    /// The GPUs that fail the proof requirement, by their positions on their nodes.
    fn failing_gpus(&self, needs: &NodeRequirements, at: Timestamp) -> Vec<(NodeIndex, GpuMask)> {
        let mut failing = Vec::new();
        for (id, entry) in &self.entries {
            let Some(node) = self.seen.get(id) else { continue };
            for (number, shape) in &entry.shapes {
                let class = &self.classes[usize::from(shape.class.0)];
                let gpus = fit_gpus(node, class)
                    .zip(0u8..)
                    .filter(|(gpu, _)| !rules::proofs::will_do(needs, gpu, at))
                    .fold(GpuMask(0), |mask, (_, position)| mask.with(GpuMask::one(position)));
                if gpus != GpuMask(0) {
                    failing.push((*number, gpus));
                }
            }
        }
        failing
    }

    /// Counts the free GPUs of the job's classes, and how many of them fail its proof requirement.
    pub(crate) fn unproven(&self, spec: &JobSpec, at: Timestamp) -> UnprovenGpus {
        let mut unproven = UnprovenGpus { lacking: 0, free: 0 };
        for gpu in self.seen.values().filter(|node| node.is_usable()).flat_map(Node::free) {
            if gpu.is_free() && fits::class_will_do(spec, &gpu.info.class) {
                unproven.free += 1;
                unproven.lacking += u32::from(!rules::proofs::will_do(&spec.needs, gpu, at));
            }
        }
        unproven
    }
}
