//! The rules of a plan for jobs with large inputs: which nodes they try first, and when they wait.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use federation_state::command::{AssignmentPlace, PartPlan};
use federation_state::state::Job;
use federation_state::state::index::QueueKey;
use specs::id::{GpuClass, JobId, NodeId, SiteId};
use specs::job::JobSpec;

use super::{Plan, Planner};
use crate::leader::placement::capacity::plan_view::AskKey;
use crate::leader::placement::interner;
use crate::leader::placement::node_caches::PreferredNodes;
use crate::leader::placement::pending_jobs::{LOOKED_AT_MAX, Request};
use crate::leader::placement::prefetches::{PrefetchTarget, Prefetches};

/// Further jobs do not wait for their inputs, so that a plan still reaches the jobs behind them.
const WAITING_MAX: usize = LOOKED_AT_MAX / 2;

/// The waiting jobs that leave their GPUs to others for one plan.
#[derive(Debug, Clone)]
pub(crate) struct YieldingJobs {
    pub jobs: BTreeSet<JobId>,
    /// The key of the one with the highest priority.
    pub first: QueueKey,
}

#[derive(Clone, Copy)]
pub(crate) struct InputRules<'a> {
    pub prefetches: &'a Prefetches,
    /// None in an ordinary plan.
    pub yielding: Option<&'a YieldingJobs>,
}

impl<'a> InputRules<'a> {
    pub(crate) fn ordinary(prefetches: &'a Prefetches) -> Self {
        Self { prefetches, yielding: None }
    }

    /// True if the job may use only nodes that have its inputs. On others it would wait in the place
    /// of a job that yields.
    pub(super) fn needs_cached_inputs(self, request: Request<'_>) -> bool {
        self.yielding.is_some()
            && !request.pending.large_inputs.is_empty()
            && !self.prefetches.is_waiting(request.job.id)
    }

    /// The nodes that the job tries at a peer, or else at this site, in order.
    pub(super) fn preferences(
        self,
        request: Request<'_>,
        peer: Option<&SiteId>,
    ) -> impl Iterator<Item = PreferredNodes<'a>> + use<'a> {
        let Request { job, pending } = request;
        let Some(largest) = pending.large_inputs.first() else {
            return [Some(PreferredNodes::Any), None, None, None].into_iter().flatten();
        };
        let caches = self.prefetches.caches_at(peer).filter(|_| !has_own_preference(&pending.spec));
        let keys = pending.large_inputs.iter().map(|input| input.key);
        let having = caches.and_then(|caches| caches.having(keys.collect()));
        if self.needs_cached_inputs(request) {
            return [having, None, None, None].into_iter().flatten();
        }
        let prefetch = self.prefetches.get(job.id).filter(|it| it.target.peer.as_ref() == peer);
        let target = prefetch.map(|it| PreferredNodes::Listed(&it.target.nodes));
        let fetching = caches.and_then(|caches| caches.fetching(largest.key));
        [having, target, fetching, Some(PreferredNodes::Any)].into_iter().flatten()
    }
}

impl<'a> Planner<'a, '_> {
    /// Like [`Planner::place_at_home`], but prefers the nodes that have the job's inputs.
    pub(super) fn place_near_inputs(
        &mut self,
        request: Request<'_>,
        key: &AskKey,
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        if let Some(nodes) = self.confining_claim(request.job.id) {
            return self.place_among(request, key, &PreferredNodes::Listed(nodes));
        }
        let Some(rules) = self.input_rules_for(request) else {
            return self.place_at_home(request, key);
        };
        rules.preferences(request, None).find_map(|nodes| self.place_among(request, key, &nodes))
    }

    /// True if the job keeps its allocation in the plan, but does not start yet.
    pub(super) fn waits_for_inputs(
        &self,
        plan: &Plan,
        request: Request<'_>,
        place: &AssignmentPlace,
    ) -> bool {
        let Some(rules) = self.input_rules_for(request) else { return false };
        plan.prefetching.len() < WAITING_MAX
            && rules.prefetches.delays(
                self.inputs.now,
                self.state,
                request,
                &PrefetchTarget::of(place),
            )
    }

    /// True if the plan passes over the job: it yields, or a job of higher priority does.
    pub(super) fn skips_for_yield(&mut self, job: &Job) -> bool {
        let Some(yielding) = self.input_rules.and_then(|it| it.yielding) else { return false };
        if yielding.jobs.contains(&job.id) {
            return true;
        }
        if self.inputs.claims.has_caused_stop(job.id) || job.queue_key().rank <= yielding.first.rank
        {
            return false;
        }
        self.hold_nodes(job.id);
        true
    }

    fn place_among(
        &mut self,
        request: Request<'_>,
        key: &AskKey,
        nodes: &PreferredNodes<'_>,
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        self.capacity.limit_to(nodes);
        let place = self.place_at_home(request, key);
        self.capacity.limit_to(&PreferredNodes::Any);
        place
    }

    /// The nodes that are being cleared for the job, while other jobs wait for their inputs. It
    /// comes first in the queue, and would otherwise take their GPUs.
    fn confining_claim(&self, job: JobId) -> Option<&'a [NodeId]> {
        let nodes = self.inputs.claims.cleared_for(job)?;
        let has_waiting = self.input_rules?.prefetches.at(None).any(|it| it.is_waiting);
        (has_waiting && self.inputs.claims.repair_of(job).is_none()).then_some(nodes)
    }

    /// None for a job whose claim could expire during a wait.
    fn input_rules_for(&self, request: Request<'_>) -> Option<InputRules<'a>> {
        self.input_rules.filter(|_| {
            !request.pending.large_inputs.is_empty()
                && !self.inputs.claims.has_caused_stop(request.job.id)
        })
    }
}

/// True if the job prefers some nodes for its whole run, which outweighs one copy.
fn has_own_preference(spec: &JobSpec) -> bool {
    spec.gpu_classes.len() > 1 || interner::has_preference(&spec.needs)
}
