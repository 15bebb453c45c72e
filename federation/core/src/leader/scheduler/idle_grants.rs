//! As a host: reclaims granted GPUs that are idle, for jobs that could use them. The site's own
//! jobs receive them at once (`for_own_jobs`). Another home, or a larger gang of the same home,
//! receives them after a short delay (`for_homes`).
//!
//! In both cases placement itself decides, on a copy of the state without those grants.

pub(super) mod for_homes;
pub(super) mod for_own_jobs;

use alloc::collections::{BTreeMap, BTreeSet};

use federation_state::apply::peering::reclaim::idle;
use federation_state::command::ReclaimGpus;
use federation_state::state::State;
use specs::id::{GpuIndex, NodeId};
use specs::unit::{Instant, Millis};

/// The least interval between two scans of the grants.
const SCAN_INTERVAL: Millis = Millis(200);
/// An interval grows by one millisecond for this many grants, because a scan visits all of them.
const GRANTS_PER_MILLI: u64 = 20;

/// The GPUs that are needed, by node.
type NeededGpus = BTreeMap<NodeId, BTreeSet<GpuIndex>>;

fn is_due(now: Instant, last: Option<Instant>, interval: Millis, state: &State) -> bool {
    let interval = interval.plus(Millis(state.grants.len() as u64 / GRANTS_PER_MILLI));
    last.is_none_or(|last| now.since(last) >= interval)
}

/// The command that reclaims the needed GPUs which are granted and idle, if there are any.
fn reclaim_command(state: &State, needed: &NeededGpus) -> Option<ReclaimGpus> {
    let command = idle(state, |_, node, gpu| {
        needed.get(node).is_some_and(|gpus| gpus.contains(&gpu.info.index))
    });
    (!command.parts.is_empty()).then_some(command)
}
