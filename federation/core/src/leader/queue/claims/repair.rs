//! The details of the claim of a job between two attempts: its ranks, and which of them are ready.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::rules::quota::PlannedUse;
use federation_state::state::{Job, State};
use specs::id::{GpuClass, JobId, LeaseId, NodeId, SiteId};
use specs::job::JobSpec;
use specs::unit::Millis;

use crate::leader::placement::replacements::RankCandidate;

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
    /// At a peer: the nodes on which the job has stalled, while the host may still replace them.
    pub avoided: Vec<NodeId>,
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
