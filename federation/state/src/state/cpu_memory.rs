//! Amounts of CPU and memory, and the index of the amounts that a home's loans use at hosts.

use specs::id::{NodeId, SiteId};
use specs::job::{GPU_MILLI, NodeRequirements};
use specs::unit::GpuCount;
use specs::wire::agent::NodeFacts;
use specs::wire::peer::{LoanSlot, Slot};

use super::index::BesideKey;
use super::table::Index;

/// The nodes of a loan in the order of their ranks, each with its GPUs.
pub fn loan_nodes(slots: &[LoanSlot]) -> impl Iterator<Item = (&NodeId, GpuCount)> {
    let first_slots = (0..slots.len())
        .filter(|&at| slots.iter().position(|slot| slot.node == slots[at].node) == Some(at));
    first_slots.map(|at| {
        let node = &slots[at].node;
        let gpus = slots.iter().filter(|slot| slot.node == *node);
        (node, gpus.fold(GpuCount::ZERO, |sum, slot| sum.plus(slot.gpus)))
    })
}

/// An amount of CPU and memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CpuMemory {
    pub cpu_milli: u64,
    pub memory_mib: u64,
}

impl CpuMemory {
    pub fn asked(needs: &NodeRequirements) -> Self {
        Self { cpu_milli: needs.cpu_milli.into(), memory_mib: needs.memory_mib.into() }
    }

    pub fn of_node(facts: &NodeFacts) -> Self {
        Self { cpu_milli: facts.cpu_milli.into(), memory_mib: facts.memory_mib.into() }
    }

    /// The CPU and memory that a slot includes.
    pub fn of_slot(slot: &Slot) -> Self {
        Self { cpu_milli: slot.cpu_milli.into(), memory_mib: slot.memory_mib.into() }
    }

    pub fn plus(self, other: Self) -> Self {
        Self {
            cpu_milli: self.cpu_milli.saturating_add(other.cpu_milli),
            memory_mib: self.memory_mib.saturating_add(other.memory_mib),
        }
    }

    pub fn minus(self, other: Self) -> Self {
        Self {
            cpu_milli: self.cpu_milli.saturating_sub(other.cpu_milli),
            memory_mib: self.memory_mib.saturating_sub(other.memory_mib),
        }
    }

    pub fn times(self, count: usize) -> Self {
        let count = count as u64;
        Self {
            cpu_milli: self.cpu_milli.saturating_mul(count),
            memory_mib: self.memory_mib.saturating_mul(count),
        }
    }

    /// The part of a machine with `gpus` GPUs that belongs to `gpu_milli` thousandths of them.
    pub fn share(self, gpus: u64, gpu_milli: u64) -> Self {
        let all_milli = gpus * u64::from(GPU_MILLI);
        Self {
            cpu_milli: (self.cpu_milli * gpu_milli).checked_div(all_milli).unwrap_or(0),
            memory_mib: (self.memory_mib * gpu_milli).checked_div(all_milli).unwrap_or(0),
        }
    }

    /// The larger CPU and the larger memory.
    pub fn max(self, other: Self) -> Self {
        Self {
            cpu_milli: self.cpu_milli.max(other.cpu_milli),
            memory_mib: self.memory_mib.max(other.memory_mib),
        }
    }

    /// True if this is at least `other`, in both CPU and memory.
    pub fn covers(self, other: Self) -> bool {
        self.cpu_milli >= other.cpu_milli && self.memory_mib >= other.memory_mib
    }

    /// Milli-CPU and MiB, as messages carry them.
    pub fn numbers(self) -> (u32, u32) {
        let cpu_milli = u32::try_from(self.cpu_milli).unwrap_or(u32::MAX);
        let memory_mib = u32::try_from(self.memory_mib).unwrap_or(u32::MAX);
        (cpu_milli, memory_mib)
    }
}

/// At the home: records the CPU and memory that a loan requests.
pub(crate) fn draw(
    beside: &mut Index<BesideKey, CpuMemory>,
    host: &SiteId,
    slots: &[LoanSlot],
    needs: &NodeRequirements,
) {
    change(beside, host, slots, needs, CpuMemory::plus);
}

pub(crate) fn undraw(
    beside: &mut Index<BesideKey, CpuMemory>,
    host: &SiteId,
    slots: &[LoanSlot],
    needs: &NodeRequirements,
) {
    change(beside, host, slots, needs, CpuMemory::minus);
}

fn change(
    beside: &mut Index<BesideKey, CpuMemory>,
    host: &SiteId,
    slots: &[LoanSlot],
    needs: &NodeRequirements,
    operation: impl Fn(CpuMemory, CpuMemory) -> CpuMemory,
) {
    if !needs.ask_beside_gpus() {
        return;
    }
    for (node, _) in loan_nodes(slots) {
        let key = BesideKey { host: host.clone(), node: node.clone() };
        let before = beside.get(&key).copied().unwrap_or_default();
        let after = operation(before, CpuMemory::asked(needs));
        if after == CpuMemory::default() {
            beside.remove(&key);
        } else {
            beside.insert(key, after);
        }
    }
}
