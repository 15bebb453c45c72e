//! CPU and memory beside GPUs, and what a home's loans use of them at their hosts.

use specs::id::{NodeId, SiteId};
use specs::job::NodeRequirements;
use specs::unit::GpuCount;
use specs::wire::agent::NodeFacts;
use specs::wire::peer::{LoanSlot, Slot};

use super::index::BesideKey;
use super::table::Index;

/// The nodes of a loan in the order of their ranks, each with its GPUs.
pub(crate) fn loan_nodes(slots: &[LoanSlot]) -> impl Iterator<Item = (&NodeId, GpuCount)> {
    let first = |at: usize| slots.iter().position(|slot| slot.node == slots[at].node) == Some(at);
    (0..slots.len()).filter(move |&at| first(at)).map(|at| {
        let node = &slots[at].node;
        let gpus = slots.iter().filter(|slot| slot.node == *node);
        (node, gpus.fold(GpuCount::ZERO, |sum, slot| sum.plus(slot.gpus)))
    })
}

/// So much CPU and memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct CpuMemory {
    pub cpu_milli: u64,
    pub memory_mib: u64,
}

impl CpuMemory {
    pub(crate) fn asked(needs: &NodeRequirements) -> Self {
        Self { cpu_milli: needs.cpu_milli.into(), memory_mib: needs.memory_mib.into() }
    }

    pub(crate) fn of_node(facts: &NodeFacts) -> Self {
        Self { cpu_milli: facts.cpu_milli.into(), memory_mib: facts.memory_mib.into() }
    }

    /// CPU and memory that come with a slot.
    pub(crate) fn told(slot: &Slot) -> Self {
        Self { cpu_milli: slot.cpu_milli.into(), memory_mib: slot.memory_mib.into() }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            cpu_milli: self.cpu_milli.saturating_add(other.cpu_milli),
            memory_mib: self.memory_mib.saturating_add(other.memory_mib),
        }
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self {
            cpu_milli: self.cpu_milli.saturating_sub(other.cpu_milli),
            memory_mib: self.memory_mib.saturating_sub(other.memory_mib),
        }
    }

    pub(crate) fn times(self, count: usize) -> Self {
        let count = count as u64;
        Self {
            cpu_milli: self.cpu_milli.saturating_mul(count),
            memory_mib: self.memory_mib.saturating_mul(count),
        }
    }

    /// True if that much is in it.
    pub(crate) fn covers(self, other: Self) -> bool {
        self.cpu_milli >= other.cpu_milli && self.memory_mib >= other.memory_mib
    }

    /// Milli-CPU and MiB, as they are told and asked for.
    pub(crate) fn numbers(self) -> (u32, u32) {
        let number = |it| u32::try_from(it).unwrap_or(u32::MAX);
        (number(self.cpu_milli), number(self.memory_mib))
    }
}

/// At the home: takes note of what a loan asks for beside GPUs.
pub(crate) fn draw(
    beside: &mut Index<BesideKey, CpuMemory>,
    host: &SiteId,
    slots: &[LoanSlot],
    needs: &NodeRequirements,
) {
    change(beside, host, (slots, needs), CpuMemory::plus);
}

pub(crate) fn undraw(
    beside: &mut Index<BesideKey, CpuMemory>,
    host: &SiteId,
    slots: &[LoanSlot],
    needs: &NodeRequirements,
) {
    change(beside, host, (slots, needs), CpuMemory::minus);
}

fn change(
    beside: &mut Index<BesideKey, CpuMemory>,
    host: &SiteId,
    (slots, needs): (&[LoanSlot], &NodeRequirements),
    how: impl Fn(CpuMemory, CpuMemory) -> CpuMemory,
) {
    if !needs.ask_beside_gpus() {
        return;
    }
    for (node, _) in loan_nodes(slots) {
        let key = BesideKey { host: host.clone(), node: node.clone() };
        let before = beside.get(&key).copied().unwrap_or_default();
        let after = how(before, CpuMemory::asked(needs));
        if after == CpuMemory::default() {
            beside.remove(&key);
        } else {
            beside.insert(key, after);
        }
    }
}
