//! Starts an elastic job at the largest size that fits at its home.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use federation_state::command::PartPlan;
use specs::id::{GpuClass, NodeId};

use super::Planner;
use crate::leader::placement::capacity::plan_view::AskKey;
use crate::leader::placement::pending_jobs::Request;
use crate::leader::queue::claims::ClaimKind;

impl Planner<'_, '_> {
    /// Allocates GPUs at the home site. `key` is that of the job's size in the queue.
    pub(super) fn place_at_largest_size(
        &mut self,
        request: Request<'_>,
        key: &AskKey,
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        if request.pending.spec.elastic.is_none() {
            return self.place_near_inputs(request, key);
        }
        let nodes = self.largest_size_at_home(request)?;
        if self.size_after_burn_ins(request) > Some(nodes) {
            return None;
        }
        self.place_at_size(request, nodes)
    }

    /// None if the job is not elastic, or does not fit. Allocates nothing.
    fn largest_size_at_home(&mut self, request: Request<'_>) -> Option<u32> {
        let sizes = request.pending.spec.elastic?;
        self.capacity.is_probing = true;
        let largest = sizes.largest_fitting(|nodes| self.place_at_size(request, nodes).is_some());
        self.capacity.is_probing = false;
        largest
    }

    /// True if the request is larger than both the job's minimum and its claim. It then has no
    /// precedence over any other job's claim or hold.
    pub(super) fn is_optional_size(&self, request: Request<'_>) -> bool {
        let spec = &request.pending.spec;
        spec.nodes > spec.min_nodes()
            && self
                .inputs
                .claims
                .repair_of(request.job.id)
                .is_none_or(|it| spec.nodes > it.ready_nodes())
    }

    /// For an optional size and for a job that was called back, adds the nodes of the claims that
    /// the plan visits later.
    pub(super) fn with_held_nodes<'n>(
        &self,
        request: Request<'_>,
        excluded: &'n [NodeId],
    ) -> Cow<'n, [NodeId]> {
        let mut all = Cow::Borrowed(excluded);
        let claims = &self.inputs.claims;
        let is_returning = claims.get(request.job.id, ClaimKind::CallBack).is_some();
        if !(self.is_optional_size(request) || is_returning) || request.pending.spec.is_cpu_only() {
            return all;
        }
        for claim in claims.on_whole_nodes().filter(|claim| claim.job != request.job.id) {
            all.to_mut().extend_from_slice(&claim.nodes);
        }
        all
    }

    fn place_at_size(
        &mut self,
        request: Request<'_>,
        nodes: u32,
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        let job = request.job;
        let resized =
            (nodes != request.pending.spec.nodes).then(|| request.pending.with_nodes(job, nodes));
        let pending = resized.as_ref().unwrap_or(request.pending);
        let closed =
            self.quota_taken.closed_inside(self.state, &pending.charge, &pending.spec).ok()?;
        self.place_near_inputs(Request { job, pending }, &pending.key(closed))
    }

    /// The size of the job's claim, while some of its GPUs renew proofs that expired during the last
    /// attempt. Without this wait, the job would start as soon as its minimum had passed.
    pub(super) fn size_after_burn_ins(&self, request: Request<'_>) -> Option<u32> {
        let sizes = request.pending.spec.elastic?;
        let claim =
            self.inputs.claims.repairs_at_home().find(|claim| claim.job == request.job.id)?;
        let nodes = claim.held.iter().filter_map(|id| self.state.nodes.get(id));
        let mut gpus = nodes.flat_map(|node| &node.gpus);
        gpus.find(|gpu| !gpu.is_fit() && !gpu.has_failed() && gpu.withheld.is_none())?;
        sizes.largest_within(claim.ready_nodes())
    }
}
