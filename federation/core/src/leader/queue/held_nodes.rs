//! Nodes that are held for a job that waits: until others have ended there, or have been stopped for it.

use alloc::vec::Vec;

use specs::id::{GpuClass, JobId, NodeId};
use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};

use crate::rules;
use crate::state::{Gpu, Job, Node, State};

/// Nodes that are kept for a job while others are being stopped there.
#[derive(Debug, Clone)]
pub(crate) struct PendingPreemption {
    pub job: JobId,
    pub nodes: Vec<NodeId>,
    pub class: GpuClass,
    /// GPUs of each node.
    pub gpus: u32,
    /// Victims that the log may not have heard of yet.
    pub victims: Vec<JobId>,
}

impl PendingPreemption {
    /// True if all nodes have, or will soon have, what the job needs.
    pub(crate) fn holds(&self, state: &State, at: Timestamp) -> bool {
        let has_turn = |job: &Job| job.is_queued() && !job.cancel && job.rests(at) == Millis::ZERO;
        let waits = state.jobs.get(&self.job).is_some_and(has_turn);
        let has_room = |id: &NodeId| {
            let node = state.nodes.get(id).filter(|node| node.is_usable());
            let node = node.filter(|node| !rules::reservation::is_reserved(state, &node.id));
            node.is_some_and(|node| self.counts(state, node) >= self.gpus)
        };
        waits && self.nodes.iter().all(has_room)
    }

    fn counts(&self, state: &State, node: &Node) -> u32 {
        let comes = |gpu: &&Gpu| {
            if gpu.info.class != self.class || gpu.grant.is_some() || !gpu.is_fit() {
                return false;
            }
            let user = node.alone.or(gpu.lease).and_then(|id| state.leases.get(&id));
            match user {
                Some(lease) => lease.stop.is_some() || self.victims.contains(&lease.job),
                None => gpu.is_free(),
            }
        };
        u32::try_from(node.gpus.iter().filter(comes).count()).unwrap_or(u32::MAX)
    }
}

/// Nodes that are kept for a job.
#[derive(Debug, Clone)]
pub(crate) struct BackfillHold {
    pub job: JobId,
    pub nodes: Vec<NodeId>,
    /// When it is forecast to start; none if nobody knows.
    pub starts_at: Option<Timestamp>,
    /// It has waited longer than the site's patience.
    pub is_overdue: bool,
}

impl BackfillHold {
    /// True if the job, started now, would be over before the nodes are needed.
    pub(crate) fn leaves_in_time(&self, spec: &JobSpec, at: Timestamp) -> bool {
        let ends_at = at.0.saturating_add(spec.time_limit.0).saturating_add(spec.grace.0);
        let in_time = self.starts_at.is_some_and(|starts_at| ends_at <= starts_at.0);
        spec.time_limit > Millis::ZERO && in_time
    }
}
