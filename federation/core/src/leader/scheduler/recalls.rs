//! Recalls guests for this site's own jobs, and claims their nodes until the GPUs are free.
//!
//! The planner itself decides whether a recall helps, on copies of the state without those guests.
//! So a job may have any requirement. Claims are not in the log: each search derives them from the
//! guests that are leaving.

mod search;
mod victims;

use alloc::vec::Vec;

use federation_state::command::Command;
use federation_state::rules::recall::{SINCE, is_recallable, is_shrinking};
use federation_state::rules::{fits, host_network};
use federation_state::state::State;
use specs::unit::{Instant, Millis};

use crate::leader::placement::pending_jobs::Request;
use crate::leader::queue::claims::{ClaimKind, Claims};
use crate::leader::queue::fair_share::FairShareInputs;
use crate::leader::queue::preemption::{CHECKPOINTS_KNOWN_AFTER, PlanResult};
use search::{RecallSearch, SearchIndexes};

/// The least interval between two searches.
const SEARCH_INTERVAL: Millis = Millis(200);
/// The same for a search that also counts on preemptions, which visits all leases.
const MIXED_INTERVAL: Millis = Millis(2_000);
/// An interval grows by one millisecond for this many leases that a search visits.
const LEASES_PER_MILLI: usize = 10;
/// Most waiting jobs that one search considers.
const JOBS_MAX: usize = 256;

#[derive(Debug, Clone, Default)]
pub(crate) struct RecallPlanner {
    searched_at: Option<Instant>,
    mixed_at: Option<Instant>,
    indexes: SearchIndexes,
}

impl RecallPlanner {
    /// After a plan, proposes recalls for the jobs that wait.
    pub(crate) fn propose(
        &mut self,
        state: &State,
        inputs: &FairShareInputs,
        plan: &PlanResult<'_>,
        claims: &mut Claims,
    ) -> Vec<Command> {
        let FairShareInputs { now, at, reign, .. } = *inputs;
        let is_any_waiting = !plan.waiting.is_empty() || !plan.waiting_cpu_jobs.is_empty();
        if state.version < SINCE || !is_any_waiting || state.guests.is_empty() {
            claims.replace(ClaimKind::Recall, []);
            return Vec::new();
        }
        if !is_due(now, self.searched_at, SEARCH_INTERVAL, state.guests.len()) {
            return Vec::new();
        }
        self.searched_at = Some(now);
        claims.replace(ClaimKind::Recall, []);
        let may_stop = now.since(reign) >= CHECKPOINTS_KNOWN_AFTER;
        let guests = state.guest_leases().filter(|lease| {
            is_shrinking(state, lease)
                || (lease.stop.is_none() && may_stop && is_recallable(lease, at))
        });
        let guests: Vec<_> = guests.collect();
        // Other guests leave jobs without GPUs as much room as idle GPUs do
        // (`specs/decisions/placement.md`).
        let uses_networks = host_network::applies(state)
            && state.guest_leases().any(|lease| lease.spec.uses_host_network());
        let can_block = uses_networks || guests.iter().any(|lease| lease.spec.needs.exclusive);
        let cpu_jobs = if can_block { plan.waiting_cpu_jobs } else { &[] };
        let has_jobs = !plan.waiting.is_empty() || !cpu_jobs.is_empty();
        if !has_jobs || (guests.is_empty() && state.recalls.is_empty()) {
            return Vec::new();
        }
        let mut search = RecallSearch::new(state, inputs, plan, &mut self.indexes, guests);
        for id in plan.waiting.iter().take(JOBS_MAX).chain(cpu_jobs.iter().take(JOBS_MAX)) {
            let Some(job) = state.jobs.get(id) else { continue };
            let Some(pending) = plan.pending_jobs.get(*id) else { continue };
            let has_claim_at_peer = inputs.claims.of_job(*id).any(|claim| claim.peer().is_some());
            if !fits::may_be_here(state, &pending.spec) || has_claim_at_peer {
                continue;
            }
            let request = Request { job, pending };
            if search.serve(request) || pending.spec.is_cpu_only() {
                continue;
            }
            if is_due(now, self.mixed_at, MIXED_INTERVAL, state.leases.len())
                && search.serve_with_preemptions(request)
            {
                self.mixed_at = Some(now);
            }
        }
        let found = search.finish();
        claims.replace(ClaimKind::Recall, found.claims);
        found.commands
    }
}

fn is_due(now: Instant, last: Option<Instant>, interval: Millis, leases: usize) -> bool {
    let interval = interval.plus(Millis((leases / LEASES_PER_MILLI) as u64));
    last.is_none_or(|last| now.since(last) >= interval)
}
