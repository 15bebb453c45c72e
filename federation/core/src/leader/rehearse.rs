//! Rehearses the next plan on another state, so that `job why` tries a hint before it gives it.

use alloc::vec::Vec;

use specs::unit::Instant;

use super::placement::plan::plan;
use super::queue::backfill::BarredNodes;
use super::queue::fair_share::FairShareInputs;
use super::{Leader, unplaced_jobs};
use crate::command::Assignment;
use crate::state::State;

impl Leader {
    /// Returns the assignments of the next plan if the state were this. Call [`Leader::settle`] when done:
    /// then nothing has changed that a plan goes by.
    pub(crate) fn rehearse(&mut self, now: Instant, view: &State) -> Vec<Assignment> {
        let at = self.at;
        self.capacity.follow(view);
        self.groups.follow_all(view);
        let mut preemption = self.preemption.clone();
        let mut backfill = self.backfill.clone();
        preemption.review(at, view);
        let barred = BarredNodes { jobs: &self.pending_jobs, claims: preemption.claims() };
        backfill.review((now, at), view, &barred);
        let claims = preemption.claims().to_vec();
        let kept = backfill.kept().cloned();
        let order = FairShareInputs { claims, kept, ..self.order(now, at) };
        let sites = unplaced_jobs::sites(&self.peers, now, at, view);
        let queue = (&mut self.pending_jobs.clone(), &self.groups);
        let made = plan(view, &order, &mut self.capacity.plan_view(view), queue, &sites);
        made.assignments
    }

    /// Takes the state as it is again.
    pub(crate) fn settle(&mut self, state: &State) {
        self.capacity.follow(state);
        self.groups.follow_all(state);
    }
}
