//! Decides when the leases of a suspected node are reclaimed: after the site's node lease, or
//! earlier for jobs that set `restart_after`.

use federation_state::command::{Command, ReclaimJobs, ReclaimNode};
use federation_state::state::{Lease, State};
use specs::id::{NodeId, Revision};
use specs::job::OnPartition;
use specs::site::surely_over;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;

/// The command that reclaims the expired leases of a suspected node, if it has any.
pub(super) fn due(
    state: &State,
    node: &NodeId,
    suspicion: Revision,
    suspected_for: Millis,
    at: Timestamp,
) -> Option<Command> {
    let mut leases = state.leases_of(node).filter(|lease| can_expire(lease)).peekable();
    leases.peek()?;
    let node = node.clone();
    if suspected_for >= state.longest_terms().release_node_after() {
        return Some(Command::ReclaimNode(ReclaimNode { node, suspicion, at }));
    }
    if state.version < ClusterVersion::ENDINGS {
        return None;
    }
    let limits = leases.filter_map(|lease| silence_limit(state, lease));
    let silence = limits.filter(|limit| suspected_for >= surely_over(*limit)).max()?;
    Some(Command::ReclaimJobs(ReclaimJobs { node, suspicion, at, silence }))
}

/// The lease of a job that waits out partitions never expires: its processes keep running.
fn can_expire(lease: &Lease) -> bool {
    lease.spec.on_partition == OnPartition::Restart
}

/// How long the job allows its node to be silent, if it sets a limit. For a guest the loan term
/// applies instead: while the two sites are partitioned, the guest is best left running.
pub(crate) fn silence_limit(state: &State, lease: &Lease) -> Option<Millis> {
    lease.spec.restart_after.filter(|_| state.is_own(&lease.home))
}

/// How long after the suspicion of its node the lease is reclaimed.
pub(crate) fn after(state: &State, lease: &Lease) -> Millis {
    let limit = silence_limit(state, lease).filter(|_| state.version >= ClusterVersion::ENDINGS);
    let term = state.longest_terms().release_node_after();
    limit.map_or(term, |silence| surely_over(silence).min(term))
}
