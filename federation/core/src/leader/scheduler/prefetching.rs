//! The steps of a scheduling round for jobs with large inputs.

use alloc::collections::BTreeSet;

use federation_state::state::State;
use specs::id::JobId;
use specs::unit::{Instant, Millis};

use super::Scheduler;
use crate::leader::placement::pending_jobs::Request;
use crate::leader::placement::plan::Plan;
use crate::leader::placement::plan::large_inputs::YieldingJobs;
use crate::leader::placement::prefetches::PrefetchTarget;
use crate::leader::queue::fair_share::FairShareInputs;

/// The interval between two plans in which jobs yield. Other jobs look for other GPUs meanwhile.
const YIELD_INTERVAL: Millis = Millis(2_000);

impl Scheduler {
    /// After a complete plan, orders copies on the nodes that jobs are about to get.
    pub(super) fn record_prefetches(
        &mut self,
        state: &State,
        inputs: &FairShareInputs,
        plan: &Plan,
    ) {
        let now = inputs.now;
        let delayed = plan.prefetching.iter().map(|delayed| &delayed.assignment);
        for assignment in delayed.clone() {
            self.prefetch(now, state, assignment.job, || PrefetchTarget::of(&assignment.place));
        }
        self.prefetches.set_waiting(now, state, &delayed.map(|it| it.job).collect());
        for claim in inputs.claims.on_whole_nodes().filter(|it| plan.waiting.contains(&it.job)) {
            // The nodes of backfill change with each forecast, so only the first choice gets copies.
            if claim.is_clearing() || self.prefetches.get(claim.job).is_none() {
                let nodes = claim.nodes.iter();
                self.prefetch(now, state, claim.job, || PrefetchTarget::new(None, nodes));
            }
        }
        let lacks_capacity = !plan.waiting.is_empty() || !plan.waiting_cpu_jobs.is_empty();
        let is_contended = lacks_capacity && !plan.prefetching.is_empty();
        self.contended_since = is_contended.then(|| self.contended_since.unwrap_or(now));
    }

    /// The jobs that leave their GPUs to others in the next plan. A job that has been queued for
    /// longer than the patience of backfill is not passed over.
    pub(super) fn poll_yielding(&mut self, now: Instant, state: &State) -> Option<YieldingJobs> {
        self.contended_since.take_if(|since| now.since(*since) >= YIELD_INTERVAL)?;
        let recent = self.prefetches.yielding(now, state).filter(|id| {
            let since = self.pending_jobs.get(*id).map(|it| it.queued_since(state, *id));
            since.is_some_and(|since| now.since(since) < self.backfill.patience)
        });
        let jobs: BTreeSet<JobId> = recent.collect();
        let keys = jobs.iter().filter_map(|id| state.jobs.get(id)).map(|job| job.queue_key());
        Some(YieldingJobs { first: keys.min()?, jobs })
    }

    fn prefetch(
        &mut self,
        now: Instant,
        state: &State,
        id: JobId,
        target: impl FnOnce() -> PrefetchTarget,
    ) {
        let pending = self.pending_jobs.get(id).filter(|it| !it.large_inputs.is_empty());
        if let Some((job, pending)) = state.jobs.get(&id).zip(pending) {
            self.prefetches.begin(now, state, Request { job, pending }, target());
        }
    }
}
