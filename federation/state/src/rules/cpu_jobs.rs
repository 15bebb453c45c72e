//! The room for jobs without GPUs ("CPU jobs") on a node. `specs/decisions/placement.md` has the
//! reasons.
//!
//! ```text
//!   spare     = node − what its jobs with GPUs hold − the shares of idle and granted GPUs
//!   allowance = an eighth of the node, overcommitted if less than that is spare
//!   CPU jobs together ≤ max(spare, allowance), when one starts
//! ```
//!
//! # Invariants
//! * CPU jobs do not count against grants, nor against a job that asks for at most the share of
//!   its GPUs. Other jobs with GPUs yield to what CPU jobs hold beyond the allowance.
//! * An exclusive CPU job runs only on a node without GPUs.

use specs::id::LeaseId;
use specs::job::{CPU_MILLI_DEFAULT, GPU_MILLI, JobSpec, MEMORY_MIB_DEFAULT};

use crate::state::cpu_memory::CpuMemory;
use crate::state::{Node, State};

/// The allowance is one of this many parts of the node.
const ALLOWANCE_PARTS: u64 = 8;

/// The use of a node's CPU and memory, as CPU jobs see it.
#[derive(Debug, Clone, Copy, Default)]
pub struct CpuJobCapacity {
    /// The requests of the CPU jobs on the node.
    pub used: CpuMemory,
    /// The most that CPU jobs may hold together.
    pub budget: CpuMemory,
    /// The shares of the idle and the granted GPUs.
    pub kept_for_gpus: CpuMemory,
}

impl CpuJobCapacity {
    pub fn of(state: &State, node: &Node) -> Self {
        Self::after(state, node, |_| false)
    }

    /// The room once the selected leases have ended.
    pub fn after(state: &State, node: &Node, has_ended: impl Fn(LeaseId) -> bool) -> Self {
        let mut used = CpuMemory::default();
        let mut held = CpuMemory::default();
        let mut idle_milli = node.gpus.len() as u64 * u64::from(GPU_MILLI);
        for lease in state.leases_of(&node.id) {
            if has_ended(lease.id) || !state.is_own(&lease.home) {
                continue;
            }
            let mut asked = CpuMemory::asked(&lease.spec.needs);
            if lease.spec.is_cpu_only() {
                used = used.plus(asked);
                continue;
            }
            let milli = gpu_milli(&lease.spec);
            // A job that names no memory may use its share, and memory cannot be taken back.
            if asked.memory_mib == 0 {
                asked.memory_mib = share(node, milli).memory_mib;
            }
            held = held.plus(asked);
            idle_milli = idle_milli.saturating_sub(milli);
        }
        let kept_for_gpus = share(node, idle_milli);
        let spare = CpuMemory::of_node(&node.facts).minus(held).minus(kept_for_gpus);
        Self { used, budget: spare.max(allowance(node)), kept_for_gpus }
    }

    /// What a further CPU job may ask for.
    pub fn left(&self) -> CpuMemory {
        self.budget.minus(self.used)
    }
}

/// What CPU jobs may hold on the node whatever its GPUs do: an eighth, but enough for one job of
/// the default size, and never more than the node has.
pub fn allowance(node: &Node) -> CpuMemory {
    let all = CpuMemory::of_node(&node.facts);
    let cpu_milli = (all.cpu_milli / ALLOWANCE_PARTS).max(CPU_MILLI_DEFAULT.into());
    let memory_mib = (all.memory_mib / ALLOWANCE_PARTS).max(MEMORY_MIB_DEFAULT.into());
    CpuMemory {
        cpu_milli: cpu_milli.min(all.cpu_milli),
        memory_mib: memory_mib.min(all.memory_mib),
    }
}

/// The size of the smallest node whose [`allowance`] covers a request.
pub fn node_for_allowance(asked: CpuMemory) -> CpuMemory {
    let mut node = asked;
    if asked.cpu_milli > CPU_MILLI_DEFAULT.into() {
        node.cpu_milli *= ALLOWANCE_PARTS;
    }
    if asked.memory_mib > MEMORY_MIB_DEFAULT.into() {
        node.memory_mib *= ALLOWANCE_PARTS;
    }
    node
}

/// The part of what CPU jobs have `used` on the node that counts against a job with GPUs.
pub fn counted_against(node: &Node, spec: &JobSpec, used: CpuMemory) -> CpuMemory {
    let excess = used.minus(allowance(node));
    let beyond = beyond_share(node, spec);
    CpuMemory {
        cpu_milli: if beyond.cpu_milli > 0 { excess.cpu_milli } else { 0 },
        memory_mib: if beyond.memory_mib > 0 { excess.memory_mib } else { 0 },
    }
}

/// True if CPU jobs on the node can keep this job with GPUs from starting there.
pub fn can_delay(node: &Node, spec: &JobSpec) -> bool {
    spec.needs.exclusive || beyond_share(node, spec) != CpuMemory::default()
}

/// True if a CPU job runs on the node.
pub fn run_on(state: &State, node: &Node) -> bool {
    state.leases_of(&node.id).any(|lease| lease.spec.is_cpu_only())
}

fn beyond_share(node: &Node, spec: &JobSpec) -> CpuMemory {
    CpuMemory::asked(&spec.needs).minus(share(node, gpu_milli(spec)))
}

/// The thousandths of GPUs that the job has on each node.
fn gpu_milli(spec: &JobSpec) -> u64 {
    match spec.needs.gpu_milli {
        0 => u64::from(spec.gpus_per_node.0) * u64::from(GPU_MILLI),
        milli => milli.into(),
    }
}

/// The share of the node's CPU and memory that belongs to that many thousandths of GPUs.
fn share(node: &Node, gpu_milli: u64) -> CpuMemory {
    CpuMemory::of_node(&node.facts).share(node.gpus.len() as u64, gpu_milli)
}
