//! Ports: each lease has a block of consecutive ports that no other lease on its nodes has.
//!
//! The blocks end below 29500, the default port of PyTorch, and so below Linux's ephemeral ports
//! and Kubernetes' node ports. They begin above the ports of Ray's workers.

use alloc::collections::BTreeSet;

use specs::id::{LeaseId, NodeId};
use specs::version::ClusterVersion;

use crate::state::{Lease, Node, State};

/// How many ports of a block are for the job.
pub const PORTS_PER_JOB: u32 = 16;
/// The last port of a block is where the supervisors of a gang listen for each other.
const BLOCK: u32 = PORTS_PER_JOB + 1;
const FIRST: u32 = 20_000;
const END: u32 = 29_500;
/// The default port of `torchrun`'s rendezvous. Its block is not assigned.
const RENDEZVOUS_PORT: u32 = 29_400;
const BLOCKS: u32 = (END - FIRST) / BLOCK;

/// The first port of a lease's usual block.
fn usual(lease: LeaseId) -> u32 {
    let block = u32::try_from(lease.0 % u64::from(BLOCKS)).unwrap_or_default();
    FIRST + block * BLOCK
}

/// The first port of a block that no other lease on these nodes has. Consecutive leases get
/// different blocks, so that a port is not used again at once. With as many leases on a node as
/// there are blocks, two leases share one.
pub(crate) fn pick<'a>(
    state: &State,
    lease: LeaseId,
    nodes: impl Iterator<Item = &'a NodeId>,
) -> u32 {
    let mut taken: BTreeSet<u32> = BTreeSet::new();
    let mut is_temporary = false;
    for node in nodes {
        taken.extend(state.leases_of(node).map(first_port));
        is_temporary |= state.nodes.get(node).is_some_and(Node::is_temporary);
    }
    // Temporary nodes may share a machine, also across engines.
    if is_temporary {
        taken.extend(
            state.node_requests.values().filter_map(|it| state.lease_on(it)).map(first_port),
        );
    }
    if state.version >= ClusterVersion::TENANT_SEPARATION {
        taken.insert(RENDEZVOUS_PORT - (RENDEZVOUS_PORT - FIRST) % BLOCK);
    }
    let preferred = usual(lease);
    let first_block = (preferred - FIRST) / BLOCK;
    let mut ports = (0..BLOCKS).map(|nth| FIRST + (first_block + nth) % BLOCKS * BLOCK);
    ports.find(|port| !taken.contains(port)).unwrap_or(preferred)
}

/// The first port of a lease, also of one that was granted before the site assigned ports.
pub fn first_port(lease: &Lease) -> u32 {
    if lease.first_port == 0 { usual(lease.id) } else { lease.first_port }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_avoid_registered_ports_and_pytorch_defaults() {
        for lease in (0..u64::from(BLOCKS) * 2).map(LeaseId) {
            let first = usual(lease);
            assert!(first >= FIRST && first + BLOCK <= END);
            assert_eq!((first - FIRST) % BLOCK, 0);
        }
        assert_eq!(BLOCKS - 1, 557, "the manual states this limit");
    }
}
