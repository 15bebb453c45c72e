//! Placement at the home site on nodes that repairs have claimed.

use alloc::vec::Vec;

use federation_state::command::PartPlan;
use federation_state::rules::elastic::growth_charge;
use federation_state::rules::held_gpus;
use federation_state::state::Job;
use federation_state::state::charge::Charge;
use specs::id::{GpuClass, JobId};

use super::Planner;
use crate::leader::placement::capacity::plan_view::{AskKey, Pool};
use crate::leader::placement::pending_jobs::Request;
use crate::leader::placement::replacements::keep_ranks;
use crate::leader::queue::claims::{ClaimKind, RepairClaim};

impl Planner<'_, '_> {
    /// Allocates GPUs at the home site, without a quota check. A job can use its own claim, and the
    /// claims that it preempts.
    pub(crate) fn place_at_home(
        &mut self,
        request: Request<'_>,
        key: &AskKey,
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        let id = request.job.id;
        let usable = self.repairs.iter().filter(|claim| self.may_use(request, claim));
        let usable: Vec<JobId> = usable.map(|claim| claim.job).collect();
        if usable.is_empty() {
            return self.place_in_pools(request, key);
        }
        let own = self.repairs.iter().copied().find(|claim| claim.job == id);
        let place = match own {
            Some(claim) => self.place_repaired(request, key, claim, &usable),
            None => {
                self.hold_claims_except(&usable);
                self.place_in_pools(request, key)
            }
        };
        if place.is_some() && !self.capacity.is_probing {
            self.repairs.retain(|claim| claim.job != id);
        }
        self.hold_claims_except(&[]);
        place
    }

    /// Keeps the claimed nodes of a job that has a place in the plan, but does not start yet.
    pub(super) fn keep_claims(&mut self, job: JobId) {
        // A pool for short jobs would not have the job's own allocation.
        if let Some(claim) = self.inputs.claims.get(job, ClaimKind::Backfill) {
            self.capacity.move_to(self.state, Pool::Withheld, &claim.nodes);
        }
        if let Some(repair) = self.inputs.claims.repairs_at_home().find(|it| it.job == job) {
            self.repairs.push(repair);
            self.hold_claims_except(&[]);
        }
    }

    /// Keeps later jobs of its account from using the quota of a job that waits with a claim.
    pub(super) fn hold_quota(&mut self, job: &Job) {
        let Some(claim) = self.inputs.claims.repair_of(job.id) else { return };
        let at_home = claim.nodes.iter().filter(|_| claim.peer.is_none());
        if job.is_queued() {
            let charge = Charge::new(job, &claim.spec, Some(claim.class.clone()));
            self.quota_taken.take(&charge.holding(held_gpus::of_nodes(
                self.state,
                &claim.spec,
                at_home,
            )));
        } else if claim.spec.nodes > job.spec.nodes() {
            let charge = growth_charge(job, &job.spec(), &claim.class, claim.spec.nodes);
            self.quota_taken.take(&charge.holding(held_gpus::of_growth(self.state, job, at_home)));
        }
    }

    fn may_use(&self, request: Request<'_>, claim: &RepairClaim) -> bool {
        if claim.job == request.job.id {
            return true;
        }
        if self.is_optional_size(request) {
            return false;
        }
        let mut nodes = self.inputs.claims.cleared_for(request.job.id).into_iter().flatten();
        claim.is_open_to(self.state, request.job, &request.pending.spec, &self.quota_taken)
            || (claim.yields_to(&request.pending.spec) && nodes.any(|id| claim.held.contains(id)))
    }

    /// Tries exactly the claimed nodes, and then any.
    fn place_repaired(
        &mut self,
        request: Request<'_>,
        key: &AskKey,
        claim: &RepairClaim,
        usable: &[JobId],
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        let nodes = request.pending.spec.nodes;
        let ranks = if nodes == claim.spec.nodes { claim.nodes.as_slice() } else { &[] };
        if claim.ready_nodes() >= nodes {
            // Two claims can share a node that has room for only one. The first complete one gets it.
            self.full.clear();
            self.capacity.release_claims();
            self.capacity.hide(self.state.nodes.keys().filter(|id| !claim.held.contains(id)));
            if let Some((class, parts)) = self.place_in_pools(request, key) {
                return Some((class, keep_ranks(parts, ranks, |part| &part.node)));
            }
        }
        self.hold_claims_except(usable);
        let preemptions = self.inputs.claims.clearing().filter(|it| it.job != claim.job);
        let promised = preemptions.flat_map(|preemption| &preemption.nodes);
        self.capacity.hide(promised.filter(|id| !claim.held.contains(id)));
        let (class, parts) = self.place_in_pools(request, key)?;
        // The ranks of colocated groups follow from their places.
        if claim.spec.needs.together.as_ref().is_some_and(|together| together.group_nodes > 0) {
            return Some((class, parts));
        }
        Some((class, keep_ranks(parts, ranks, |part| &part.node)))
    }

    fn hold_claims_except(&mut self, jobs: &[JobId]) {
        self.full.clear();
        let others = self.repairs.iter().copied().filter(|claim| !jobs.contains(&claim.job));
        self.capacity.hold_claims(self.state, others);
    }
}
