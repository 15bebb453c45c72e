//! Derives a node's allocations in the capacity index from the agreed state.

use alloc::vec::Vec;

use federation_state::rules::cpu_jobs::{self, CpuJobCapacity};
use federation_state::rules::fits;
use federation_state::rules::host_network::{self, NetworkUser};
use federation_state::state::cpu_memory::CpuMemory;
use federation_state::state::{Node, State};
use specs::id::{AccountId, GpuClass};

use super::fit_gpus;
use crate::leader::placement::capacity_index::{
    Busy, CapacityIndex, GpuMask, NodeIndex, Restriction,
};

/// The allocations and the restriction of one index entry.
pub(super) struct NodeLoad {
    busy: Busy,
    restriction: Restriction,
    network_users: Option<Vec<NetworkUser>>,
}

impl NodeLoad {
    pub(super) fn of(state: &State, node: &Node, class: &GpuClass, is_for_cpu_jobs: bool) -> Self {
        let network_users = host_network::users(state, node);
        if is_for_cpu_jobs {
            let left = CpuJobCapacity::of(state, node).left();
            let busy = busy_without_gpus(node, CpuMemory::of_node(&node.facts).minus(left));
            return Self { busy, restriction: Restriction::default(), network_users };
        }
        let requests = fits::requests(state, &node.id);
        let cpu_jobs = (requests.cpu_jobs != CpuMemory::default())
            .then(|| requests.cpu_jobs.minus(cpu_jobs::allowance(node)));
        let accounts = fits::separates_accounts(state, node).then(|| accounts(state, node, class));
        let restriction = Restriction { cpu_jobs, accounts };
        Self { busy: busy(node, class, requests.promised), restriction, network_users }
    }

    pub(super) fn set(self, index: &mut CapacityIndex, at: NodeIndex) {
        index.set_busy(at, &self.busy);
        index.restrict(at, self.restriction);
        index.set_network_users(at, self.network_users);
    }
}

/// The positions of the shared GPUs that only one account uses, with that account.
fn accounts(state: &State, node: &Node, class: &GpuClass) -> Vec<(u8, AccountId)> {
    let mut accounts = Vec::new();
    for (gpu, position) in fit_gpus(node, class).zip(0u8..) {
        let mut sharers = gpu.shares.iter().map(|share| fits::sharer(state, share));
        if let Some(Some(first)) = sharers.next()
            && sharers.all(|other| other.as_ref() == Some(&first))
        {
            accounts.push((position, first));
        }
    }
    accounts
}

fn busy_without_gpus(node: &Node, taken: CpuMemory) -> Busy {
    let (cpu_milli, memory_mib) = taken.numbers();
    Busy { cpu_milli, memory_mib, exclusive: node.alone.is_some(), ..Busy::default() }
}

/// The node's allocations: its GPUs of the class that are not free, and `promised` CPU and memory.
fn busy(node: &Node, class: &GpuClass, promised: CpuMemory) -> Busy {
    let mut busy = busy_without_gpus(node, promised);
    for (gpu, position) in fit_gpus(node, class).zip(0u8..) {
        if !gpu.is_free() && gpu.shares.is_empty() {
            busy.gpus = busy.gpus.with(GpuMask::one(position));
        }
        let shares = gpu.shares.iter().filter_map(|share| u16::try_from(share.milli).ok());
        busy.shares.extend(shares.map(|milli| (position, milli)));
    }
    busy
}
