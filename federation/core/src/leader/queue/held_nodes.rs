//! Nodes that are held for a waiting job until the jobs on them have ended or have been preempted.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::rules;
use federation_state::rules::quota::PlannedUse;
use federation_state::state::{Gpu, Job, Node, State};
use specs::id::{GpuClass, JobId, LeaseId, NodeId, SiteId};
use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};

use crate::leader::placement::replacements::RankCandidate;

/// A claim on nodes for a job while other jobs are being preempted there.
#[derive(Debug, Clone)]
pub(crate) struct PendingPreemption {
    pub job: JobId,
    pub nodes: Vec<NodeId>,
    pub class: GpuClass,
    /// GPUs per node.
    pub gpus: u32,
    /// The victims. Their preemption may not be in the log yet.
    pub victims: Vec<JobId>,
}

impl PendingPreemption {
    /// True if the job still waits, and all nodes have or will soon have the GPUs that it needs.
    pub(crate) fn is_valid(&self, state: &State, at: Timestamp) -> bool {
        let Some(job) = state.jobs.get(&self.job) else { return false };
        let waits = job.is_queued() && !job.cancel && job.rests(at) == Millis::ZERO;
        waits && self.nodes.iter().all(|id| self.will_have_room(state, id))
    }

    fn will_have_room(&self, state: &State, id: &NodeId) -> bool {
        let Some(node) = state.nodes.get(id) else { return false };
        if !node.is_usable() || rules::reservation::is_reserved(state, id) {
            return false;
        }
        let gpus = node.gpus.iter().filter(|gpu| self.will_be_free(state, node, gpu)).count();
        u32::try_from(gpus).unwrap_or(u32::MAX) >= self.gpus
    }

    fn will_be_free(&self, state: &State, node: &Node, gpu: &Gpu) -> bool {
        if gpu.info.class != self.class || gpu.grant.is_some() || !gpu.is_fit() {
            return false;
        }
        match node.alone.or(gpu.lease).and_then(|id| state.leases.get(&id)) {
            Some(lease) => lease.stop.is_some() || self.victims.contains(&lease.job),
            None => gpu.is_free(),
        }
    }
}

/// The nodes that backfill holds for a job.
#[derive(Debug, Clone)]
pub(crate) struct BackfillHold {
    pub job: JobId,
    pub nodes: Vec<NodeId>,
    /// The forecast start; none if there is no forecast.
    pub starts_at: Option<Timestamp>,
    /// True if the job has waited longer than the site's patience.
    pub is_overdue: bool,
}

impl BackfillHold {
    /// True if a job that starts now would end before the nodes are needed.
    pub(crate) fn leaves_in_time(&self, spec: &JobSpec, at: Timestamp) -> bool {
        let ends_at = at.0.saturating_add(spec.time_limit.0).saturating_add(spec.grace.0);
        let in_time = self.starts_at.is_some_and(|starts_at| ends_at <= starts_at.0);
        spec.time_limit > Millis::ZERO && in_time
    }
}

/// The nodes that a job keeps from the first sign of a failure until its next attempt.
#[derive(Debug, Clone)]
pub(crate) struct RepairClaim {
    pub job: JobId,
    pub spec: Arc<JobSpec>,
    /// The site of the nodes, unless it is this one.
    pub peer: Option<SiteId>,
    pub class: GpuClass,
    /// The failing attempt, while it has a lease here.
    pub lease: Option<LeaseId>,
    /// The job for which the claimant shrinks at its home. Such a claim gets no replacements, and no
    /// precedence in the queue.
    pub preemptor: Option<JobId>,
    /// By rank. A rank without a replacement has its failed node.
    pub nodes: Vec<NodeId>,
    /// The ranks that cannot start yet, in ascending order.
    pub missing: Vec<u32>,
    /// The nodes that are kept from other jobs.
    pub held: BTreeSet<NodeId>,
    /// The time until all nodes are free, by the time limits of their jobs. Very long if unknown.
    pub wait_max: Millis,
    /// The time until the claim ends, once the attempt has ended.
    pub remaining: Millis,
}

impl RepairClaim {
    /// Records the node of each rank. Delays are in milliseconds.
    pub(crate) fn assign(&mut self, ranks: &[Option<RankCandidate<'_>>]) {
        for ((node, candidate), rank) in self.nodes.iter_mut().zip(ranks).zip(0..) {
            let delay = candidate.map_or(u64::MAX, |candidate| candidate.delay);
            self.wait_max = self.wait_max.max(Millis(delay));
            self.missing.extend((delay > 0).then_some(rank));
            if let Some(candidate) = candidate {
                node.clone_from(candidate.node);
                self.held.insert(node.clone());
            }
        }
    }

    /// The number of ranks that could start now.
    pub(crate) fn ready_nodes(&self) -> u32 {
        u32::try_from(self.nodes.len().saturating_sub(self.missing.len())).unwrap_or(u32::MAX)
    }

    /// True if the claimant shrinks for the other job, or would have to shrink for it next.
    pub(crate) fn is_open_to(
        &self,
        state: &State,
        other: &Job,
        spec: &JobSpec,
        planned: &PlannedUse,
    ) -> bool {
        let Some(preemptor) = self.preemptor else { return false };
        if preemptor == other.id || self.yields_to(spec) {
            return true;
        }
        let Some(claimant) = state.jobs.get(&self.job).map(Job::account) else { return false };
        spec.priority == self.spec.priority
            && other.account().line().any(|account| {
                claimant.line().all(|own| own != account)
                    && planned.is_guaranteed(state, &account, &self.class, spec.gpus())
            })
    }

    pub(crate) fn still_runs_on(&self, state: &State, node: &NodeId) -> bool {
        self.lease.is_some_and(|lease| state.node_leases.contains(&(node.clone(), lease)))
    }

    /// True if the other job could preempt the claimant if that were running.
    pub(crate) fn yields_to(&self, other: &JobSpec) -> bool {
        self.spec.is_preemptible() && other.priority > self.spec.priority
    }
}
