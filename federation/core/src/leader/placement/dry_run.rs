//! Runs the planner for one job at its home site, as if it were first in the queue, for `job why`.
//!
//! A dry run is independent of the last plan, which may not have reached the job, and it also works
//! on hypothetical states. If the planner finds no capacity, [`DryRun::find_blocker`] narrows that
//! reason down: it drops all placement rules and adds them back one by one until the job no longer
//! fits. That takes several placements, so a plan never does it.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::rules::reservation::could_hold_part;
use federation_state::state::{Job, State};
use specs::id::{GpuClass, JobId};
use specs::unit::{Millis, Timestamp};

use super::capacity::Capacity;
use super::capacity::proof_filter::UnprovenGpus;
use super::pending_jobs::{PendingJob, Request};
use super::plan::{Decision, Planner};
use crate::leader::queue::claims::{ClaimKind, Claims};
use crate::leader::queue::fair_share::FairShareInputs;
use crate::leader::queue::held_networks;

/// The maximum number of time limits that are tried for a job.
const LIMITS_MAX: usize = 16;

/// The rule because of which the planner finds no capacity for a job at its home site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HomeBlocker {
    /// Too few resources are free, regardless of all other rules.
    Resources,
    /// The job fits only on nodes that lack its working directory.
    AvoidedNodes,
    Proofs(UnprovenGpus),
    /// The job fits only on classes that its quota excludes.
    ClosedClasses,
    /// The job fits only on reserved nodes. With `time_limit` it would start.
    Reserved {
        time_limit: Option<Millis>,
    },
    /// The job fits only on nodes that are held or being cleared for `holder`. With `time_limit` it
    /// would start.
    Held {
        holder: JobId,
        time_limit: Option<Millis>,
    },
}

/// The placement rules, in the order in which they are added. Each includes all before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RulesUpTo {
    Resources,
    AvoidedNodes,
    Proofs,
    ClosedClasses,
    Reservations,
    HeldNodes,
}

/// A run of the planner that leaves the capacity unchanged.
pub(crate) struct DryRun<'a> {
    state: &'a State,
    inputs: FairShareInputs,
    capacity: &'a mut Capacity,
    job: &'a Job,
    pending: PendingJob,
}

impl<'a> DryRun<'a> {
    /// `capacity` must be the index for this kind of job, and up to date with `state`.
    pub(crate) fn new(
        state: &'a State,
        inputs: FairShareInputs,
        capacity: &'a mut Capacity,
        job: &'a Job,
    ) -> Self {
        Self { state, pending: PendingJob::new(&inputs, job), inputs, capacity, job }
    }

    /// The planner's decision for the job.
    pub(crate) fn decide(&mut self) -> Decision {
        let mut view = self.capacity.plan_view(self.state);
        let mut planner = Planner::new(self.state, &self.inputs, &mut view);
        for holder in holders_before(self.state, &self.inputs.claims, self.job) {
            planner.hold_nodes(holder);
        }
        planner.place(Request { job: self.job, pending: &self.pending })
    }

    /// Finds the rule behind a decision to wait for capacity. `closed` is from that decision.
    pub(crate) fn find_blocker(&mut self, closed: &[GpuClass]) -> HomeBlocker {
        if !self.fits(RulesUpTo::Resources, closed, None) {
            return HomeBlocker::Resources;
        }
        if !self.fits(RulesUpTo::AvoidedNodes, closed, None) {
            return HomeBlocker::AvoidedNodes;
        }
        if !self.fits(RulesUpTo::Proofs, closed, None) {
            return HomeBlocker::Proofs(self.capacity.unproven(&self.pending.spec, self.inputs.at));
        }
        if !self.fits(RulesUpTo::ClosedClasses, closed, None) {
            return HomeBlocker::ClosedClasses;
        }
        let time_limit = self.longest_fitting_limit(closed);
        if !self.fits(RulesUpTo::Reservations, closed, None) {
            return HomeBlocker::Reserved { time_limit };
        }
        let mut holders = holders_before(self.state, &self.inputs.claims, self.job);
        // Prefer an owner whose nodes the job could use.
        holders.sort_by_cached_key(|holder| {
            let ids = self.inputs.claims.of_job(*holder).flat_map(|claim| &claim.nodes);
            let mut nodes = ids.filter_map(|id| self.state.nodes.get(id));
            !nodes.any(|node| could_hold_part(node, &self.pending.spec))
        });
        let repairing = self
            .inputs
            .claims
            .repairs_at_home()
            .filter_map(|claim| self.state.jobs.get(&claim.job));
        let repairing =
            repairing.filter(|job| job.id != self.job.id && !job.cancel).map(|job| job.id);
        let networks =
            held_networks::against(self.state, &self.inputs.claims, self.job.spec.is_cpu_only());
        let networks = networks.iter().map(|hold| hold.job).filter(|id| *id != self.job.id);
        let holder = repairing.chain(holders).chain(networks).next().unwrap_or(self.job.id);
        HomeBlocker::Held { holder, time_limit }
    }

    /// True if the planner would place the job under `rules`, with another time limit if one is
    /// set.
    fn fits(&mut self, rules: RulesUpTo, closed: &[GpuClass], time_limit: Option<Millis>) -> bool {
        let mut job = self.job.clone();
        let mut pending = self.pending.clone();
        if let Some(time_limit) = time_limit {
            Arc::make_mut(&mut pending.spec).time_limit = time_limit;
        }
        if rules < RulesUpTo::AvoidedNodes {
            job.tries = None;
        }
        if rules < RulesUpTo::Proofs {
            Arc::make_mut(&mut pending.spec).needs.0.proof = None;
        }
        let closed = if rules < RulesUpTo::ClosedClasses { Vec::new() } else { closed.to_vec() };
        let mut view = if rules < RulesUpTo::Reservations {
            self.capacity.whole_view()
        } else {
            self.capacity.plan_view(self.state)
        };
        let mut inputs = self.inputs.clone();
        if rules < RulesUpTo::HeldNodes {
            inputs.claims = Claims::default();
        }
        let mut planner = Planner::new(self.state, &inputs, &mut view);
        if rules == RulesUpTo::HeldNodes {
            for holder in holders_before(self.state, &self.inputs.claims, &job) {
                planner.hold_nodes(holder);
            }
        }
        let request = Request { job: &job, pending: &pending };
        planner.place_at_home(request, &pending.key(closed)).is_some()
    }

    /// The longest time limit with which the job would start now, because it would end before its
    /// nodes are needed. None if no limit helps.
    fn longest_fitting_limit(&mut self, closed: &[GpuClass]) -> Option<Millis> {
        let at = self.inputs.at;
        let claimed = self.inputs.claims.of_kind(ClaimKind::Backfill).filter_map(|it| it.ends_at);
        let starts = self.state.reservations.values().map(|it| it.start).chain(claimed);
        let starts: BTreeSet<Timestamp> = starts.filter(|start| *start > at).collect();
        let spec = self.pending.spec.clone();
        let current = if spec.time_limit > Millis::ZERO { spec.time_limit.0 } else { u64::MAX };
        let limits = starts.into_iter().rev().filter_map(|start| {
            let available = start.0.checked_sub(at.0)?.checked_sub(spec.grace.0)?;
            // Users write time limits in whole seconds.
            let limit = available / 1_000 * 1_000;
            (limit > 0 && limit < current).then_some(Millis(limit))
        });
        limits.take(LIMITS_MAX).find(|limit| self.fits(RulesUpTo::HeldNodes, closed, Some(*limit)))
    }
}

/// The jobs that keep whole nodes from `job`.
fn holders_before(state: &State, claims: &Claims, job: &Job) -> Vec<JobId> {
    let is_cpu_only = job.spec.is_cpu_only();
    let of_gpu_jobs = claims.on_whole_nodes().filter(|it| is_cpu_only && it.bars_cpu_jobs(state));
    let alike =
        claims.before(job).filter(|it| it.has_whole_nodes() && it.is_cpu_only == is_cpu_only);
    of_gpu_jobs.chain(alike).map(|claim| claim.job).collect()
}
