//! Grows the elastic jobs that run at peers below their full size.
//!
//! # Invariants
//! * A job asks its host for nodes only while a restart on them is allowed and pays.
//! * It is stopped only after they are granted, and claims them before its host reports the stop.
//! * It does not grow while a job of this site with at least its priority waits for the same GPUs.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::command::{AssignmentPlace, GrowJob};
use federation_state::rules::elastic::{growth_charge, is_worth_growing, may_grow};
use federation_state::rules::quota::{self, PlannedUse};
use federation_state::state::cpu_memory::loan_nodes;
use federation_state::state::table::Index;
use federation_state::state::{BorrowedGrantKey, Job, JobPhase, Loan, State};
use specs::id::{GpuClass, JobId, NodeId, SiteId};
use specs::job::JobSpec;
use specs::job::elastic::ElasticSize;
use specs::unit::{GpuCount, Instant, Millis};
use specs::wire::peer::{Demand, ElasticDemand, GuestPhase};

use super::unplaced_jobs::empty_demand;
use crate::leader::placement::borrowed_gpus::BorrowedGpus;
use crate::leader::placement::pending_jobs::AvailableSize;
use crate::leader::placement::sites::Sites;
use crate::leader::queue::fair_share::FairShareInputs;
use crate::leader::queue::preemption::PlanResult;

const SEARCH_INTERVAL: Millis = Millis(1_000);
/// Most jobs that ask for nodes at a time.
const JOBS_MAX: usize = 16;

#[derive(Debug, Clone, Default)]
pub(super) struct LoanGrowthPlanner {
    /// The loans as of the last search.
    seen: Index<(SiteId, JobId), ()>,
    /// The elastic ones among them.
    elastic: BTreeSet<(SiteId, JobId)>,
    wanted: BTreeMap<JobId, WantedNodes>,
    searched_at: Option<Instant>,
}

specs::collections!(LoanGrowthPlanner: elastic, wanted);

#[derive(Debug, Clone)]
struct WantedNodes {
    peer: SiteId,
    demand: Demand,
    granted: AvailableSize,
}

/// A job that would gain from more nodes at its host.
struct GrowingLoan<'a> {
    spec: Arc<JobSpec>,
    peer: &'a SiteId,
    class: &'a GpuClass,
    running: &'a [NodeId],
    /// The sizes that are worth a restart, and that its quota allows.
    sizes: ElasticSize,
}

impl LoanGrowthPlanner {
    pub(super) fn demand_for(&self, peer: &SiteId) -> impl Iterator<Item = Demand> {
        self.wanted.values().filter(move |it| it.peer == *peer).map(|it| it.demand.clone())
    }

    /// The jobs that are stopping in order to grow.
    pub(super) fn growing<'a>(&mut self, state: &'a State) -> impl Iterator<Item = &'a Job> {
        self.follow(state);
        let jobs = self.elastic.iter().filter_map(|(_, id)| state.jobs.get(id));
        jobs.filter(|job| job.attempts.last().is_some_and(|attempt| attempt.grows_to > 0))
    }

    /// After a plan, replaces the demands, and proposes a restart on the nodes that are granted.
    pub(super) fn propose(
        &mut self,
        state: &State,
        inputs: &FairShareInputs,
        plan: &PlanResult<'_>,
    ) -> Vec<GrowJob> {
        let FairShareInputs { now, at, .. } = *inputs;
        if self.searched_at.is_some_and(|last| now.since(last) < SEARCH_INTERVAL) {
            return Vec::new();
        }
        self.searched_at = Some(now);
        self.follow(state);
        let before = core::mem::take(&mut self.wanted);
        if self.elastic.is_empty() {
            return Vec::new();
        }
        let mut jobs: Vec<&Job> =
            self.elastic.iter().filter_map(|(_, id)| state.jobs.get(id)).collect();
        jobs.sort_by_cached_key(|job| job.queue_key());
        let mut taken = taken_nodes(plan);
        let mut quota = PlannedUse::default();
        let mut commands = Vec::new();
        for job in jobs {
            let Some(loan) = GrowingLoan::of(state, inputs, plan.sites, &quota, job) else {
                continue;
            };
            if self.wanted.len() >= JOBS_MAX || loan.has_competitor(state, plan) {
                continue;
            }
            let taken = taken.entry(loan.peer).or_default();
            let added = loan
                .added_nodes(BorrowedGpus::of(state, loan.peer, None, at), taken)
                .unwrap_or_default();
            let count = u32::try_from(added.len()).unwrap_or(0);
            let mut granted = before.get(&job.id).map(|it| it.granted).unwrap_or_default();
            granted.record(count, now);
            let has_settled = count > 0 && granted.age(count, now) >= settling_time(state);
            if has_settled || loan.spec.nodes + count == loan.sizes.max {
                quota.take(&growth_charge(job, &loan.spec, loan.class, loan.spec.nodes + count));
                let nodes = [loan.running, &added].concat();
                commands.push(GrowJob { job: job.id, epoch: job.epoch, nodes, at });
            }
            taken.extend(added);
            self.wanted.insert(
                job.id,
                WantedNodes { peer: loan.peer.clone(), demand: loan.demand(state), granted },
            );
        }
        // Their claims replace their demands.
        self.wanted.retain(|id, _| commands.iter().all(|command| command.job != *id));
        commands
    }

    fn follow(&mut self, state: &State) {
        for key in state.peer_loans.changes(&mut self.seen).keys {
            self.elastic.remove(&key);
            let job = state.jobs.get(&key.1).filter(|_| state.peer_loans.contains(&key));
            if job.is_some_and(|job| job.spec.elastic().is_some()) {
                self.elastic.insert(key);
            }
        }
    }
}

impl<'a> GrowingLoan<'a> {
    fn of(
        state: &State,
        inputs: &FairShareInputs,
        sites: &Sites<'_>,
        quota: &PlannedUse,
        job: &'a Job,
    ) -> Option<Self> {
        let JobPhase::Loaned(loan) = &job.phase else { return None };
        let attempt = job.attempts.last().filter(|attempt| !attempt.is_recalled)?;
        let class = &loan.slots.first()?.class;
        let spec = job.placement_spec();
        // A stopped loan is not renewed, so the job has to save within the rest of its term.
        let can_save = spec.grace.times(2) <= state.terms().loan_term;
        let is_running =
            loan.phase == GuestPhase::Running && inputs.claims.repair_of(job.id).is_none();
        if !is_running || !can_save || !may_grow(state, job, &spec, inputs.at) {
            return None;
        }
        let all = spec.elastic?;
        let status = sites.status(&loan.peer)?;
        let saved_at = status.checkpoints.get(&job.id).copied();
        let min = all.step
            + all.largest_fitting(|nodes| {
                !is_worth_growing(state, job, &spec, nodes, saved_at, inputs.at)
            })?;
        let max = ElasticSize { min, ..all }.largest_fitting(|nodes| {
            quota.check(state, &growth_charge(job, &spec, class, nodes)).is_ok()
        })?;
        let offered = status.offered_nodes(class, spec.gpus_per_node);
        if spec.nodes.saturating_add(offered) < min || !is_still_granted(state, loan) {
            return None;
        }
        let check = inputs.start_check(state);
        if !check.allows_stop(job) || !check.allows_host(job, &loan.peer) {
            return None;
        }
        // The host must still take the job after the stop.
        let scores = sites.compute_scores(job, &spec);
        scores.candidates.iter().find(|it| it.site == loan.peer && it.class == *class)?;
        let sizes = ElasticSize { min, max, ..all };
        Some(Self { spec, peer: &loan.peer, class, running: &attempt.nodes, sizes })
    }

    /// True if a waiting job of at least its priority could start beside it, on the offered GPUs and
    /// on those of this site's other loans.
    fn has_competitor(&self, state: &State, plan: &PlanResult<'_>) -> bool {
        let slots = state.held_at(self.peer).flat_map(|(_, grant)| &grant.slots);
        let granted = slots.filter(|slot| slot.class == *self.class).map(|slot| slot.gpus);
        let offers = plan.sites.status(self.peer).into_iter().flat_map(|status| &status.offers);
        let lendable = offers.filter(|offer| offer.class == *self.class).map(|it| it.lendable);
        let room =
            granted.chain(lendable).fold(GpuCount::ZERO, GpuCount::plus).minus(self.spec.gpus());
        let waiting = plan
            .may_spill
            .iter()
            .filter_map(|it| state.jobs.get(&it.job).zip(plan.pending_jobs.get(it.job)));
        let mut rivals = waiting
            .filter(|(_, it)| it.spec.priority >= self.spec.priority && it.spec.gpus() <= room);
        rivals.any(|(job, pending)| {
            let scores = plan.sites.scores(job, pending);
            let mut hosts = scores.candidates.iter().filter(|it| it.could_hold && !it.has_refused);
            hosts.any(|it| it.site == *self.peer && it.class == *self.class)
                && quota::check(state, &pending.charge.of(self.class.clone())).is_ok()
        })
    }

    fn demand(&self, state: &State) -> Demand {
        let elastic = ElasticDemand { sizes: self.sizes, running: self.running.to_vec() };
        Demand {
            count: 1,
            elastic: Some(Box::new(elastic)),
            ..empty_demand(state, self.peer, &self.spec, self.class.clone())
        }
    }

    /// The granted nodes that complete the largest of its sizes.
    fn added_nodes(
        &self,
        mut borrowed: BorrowedGpus<'_>,
        taken: &BTreeSet<NodeId>,
    ) -> Option<Vec<NodeId>> {
        let first = self.running.first()?;
        let together =
            self.spec.needs.together.as_ref().filter(|it| it.required && it.group_nodes == 0);
        let mut usable: BTreeSet<&NodeId> = borrowed.node_ids().collect();
        usable.retain(|node| {
            !taken.contains(*node)
                && !self.running.contains(*node)
                && together.is_none_or(|it| {
                    borrowed.place_of(node, it.level) == borrowed.place_of(first, it.level)
                })
        });
        borrowed.retain_nodes(|node| usable.contains(node));
        let nodes =
            self.sizes.largest_fitting(|nodes| borrowed.fits(&self.addition(nodes), self.class))?;
        let (_, slots) = borrowed.take(&self.addition(nodes), self.class)?;
        Some(loan_nodes(&slots).map(|(node, _)| node.clone()).collect())
    }

    /// The ranks that the job lacks at that size, as a gang of their own.
    fn addition(&self, nodes: u32) -> JobSpec {
        self.spec.with_nodes(nodes.saturating_sub(self.spec.nodes))
    }
}

/// The wait for further nodes. It ends a few searches before idle grants are returned.
fn settling_time(state: &State) -> Millis {
    AvailableSize::SETTLES_AFTER.min(state.terms().grant_idle.minus(SEARCH_INTERVAL.times(3)))
}

/// False if another attempt could not use one of the loan's nodes, for example a drained one.
fn is_still_granted(state: &State, loan: &Loan) -> bool {
    loan.slots.iter().all(|drawn| {
        let key = BorrowedGrantKey { host: loan.peer.clone(), grant: drawn.grant };
        let grant = state.held.get(&key).filter(|grant| !grant.recalled);
        grant.is_some_and(|it| {
            it.slots.iter().any(|slot| slot.node == drawn.node && slot.gpus >= drawn.gpus)
        })
    })
}

/// The nodes of each host that are claimed, or that the plan uses.
fn taken_nodes<'a>(plan: &'a PlanResult<'_>) -> BTreeMap<&'a SiteId, BTreeSet<NodeId>> {
    let mut taken: BTreeMap<&SiteId, BTreeSet<NodeId>> = BTreeMap::new();
    for claim in plan.claims.repairs() {
        let Some(peer) = &claim.peer else { continue };
        taken.entry(peer).or_default().extend(claim.held.iter().cloned());
    }
    for assignment in plan.assignments {
        let AssignmentPlace::There(loan) = &assignment.place else { continue };
        taken
            .entry(&loan.peer)
            .or_default()
            .extend(loan.slots.iter().map(|slot| slot.node.clone()));
    }
    taken
}
