//! When what a silent node had is given up: after the site's lease, or sooner for jobs that ask for that.

use specs::id::{NodeId, Revision};
use specs::job::OnPartition;
use specs::site::surely_over;
use specs::unit::{Instant, Millis, Timestamp};
use specs::version::ClusterVersion;

use crate::command::{Command, ReclaimJobs, ReclaimNode};
use crate::leader::heartbeat::HeartbeatTracker;
use crate::state::{Lease, State};

/// A job that waits out partitions is not given up by time: its processes run on behind one.
fn is_released_by_time(lease: &Lease) -> bool {
    lease.spec.on_partition == OnPartition::Restart
}

/// How long a job allows its node to be silent. A guest's loan says that for it: while the two sites are cut off, only a host
/// that keeps it running does it any good.
pub(crate) fn silence_of(state: &State, lease: &Lease) -> Option<Millis> {
    lease.spec.restart_after.filter(|_| state.is_own(&lease.home))
}

/// How long after its node was suspected a job begins anew elsewhere.
pub(crate) fn after(state: &State, lease: &Lease) -> Millis {
    let own = silence_of(state, lease).filter(|_| state.version >= ClusterVersion::ENDINGS);
    let term = state.longest_terms().release_node_after();
    own.map_or(term, |silence| surely_over(silence).min(term))
}

/// What is over of all that a suspected node had.
pub(crate) fn due(
    watch: &mut HeartbeatTracker,
    (now, at): (Instant, Timestamp),
    state: &State,
    (node, suspicion): (&NodeId, Revision),
) -> Option<Command> {
    let mut waited = |span| watch.waited(now, suspicion, span);
    let is_over = waited(state.longest_terms().release_node_after());
    let mut leases = state.leases_of(node).filter(|it| is_released_by_time(it)).peekable();
    leases.peek()?;
    let node = node.clone();
    if is_over {
        return Some(Command::ReclaimNode(ReclaimNode { node, suspicion, at }));
    }
    if state.version < ClusterVersion::ENDINGS {
        return None;
    }
    let asked = leases.filter_map(|lease| silence_of(state, lease));
    let silence = asked.filter(|span| waited(surely_over(*span))).max()?;
    Some(Command::ReclaimJobs(ReclaimJobs { node, suspicion, at, silence }))
}
