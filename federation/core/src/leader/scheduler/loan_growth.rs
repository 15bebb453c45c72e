//! Grows elastic jobs onto the nodes of peers: where they run, or by a move to another host.
//!
//! # Invariants
//! * A job asks one host for nodes only while a restart on them is allowed and pays.
//! * It is stopped only after they are granted, and claims them before its host reports the stop.
//! * It does not grow while a job of this site with at least its priority waits for the same GPUs.
//! * An offer is an estimate, so hosts that do not grant in time are asked in turn.

mod moves;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::command::{AssignmentPlace, GrowJob};
use federation_state::rules::elastic::{growth_charge, is_worth_growing, may_grow};
use federation_state::rules::guest_stays::allows_stay;
use federation_state::rules::lend::count;
use federation_state::rules::quota::{self, PlannedUse};
use federation_state::state::cpu_memory::loan_nodes;
use federation_state::state::table::Index;
use federation_state::state::yielding::MoveTarget;
use federation_state::state::{BorrowedGrantKey, Job, JobPhase, Loan, State};
use specs::id::{GpuClass, JobId, NodeId, SiteId};
use specs::job::JobSpec;
use specs::job::elastic::ElasticSize;
use specs::unit::{GpuCount, Instant, Millis};
use specs::wire::peer::{Demand, ElasticDemand, GuestPhase};

use super::unplaced_jobs::empty_demand;
use crate::leader::placement::borrowed_gpus::BorrowedGpus;
use crate::leader::placement::pending_jobs::AvailableSize;
use crate::leader::queue::fair_share::FairShareInputs;
use crate::leader::queue::preemption::{CHECKPOINTS_KNOWN_AFTER, PlanResult};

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
    /// The size that the peer offers.
    size: u32,
    granted: AvailableSize,
    /// Since when the job asks this peer.
    since: Instant,
    /// The hosts that have not granted in time, the most recent last.
    overdue: Vec<SiteId>,
}

/// A job that would gain from more nodes at a host.
struct GrowingLoan<'a> {
    spec: Arc<JobSpec>,
    peer: &'a SiteId,
    class: GpuClass,
    /// Empty if the job moves there.
    running: &'a [NodeId],
    /// The largest of its sizes that the host offers.
    offered: u32,
    /// The sizes that are worth a restart, and that its quota allows.
    sizes: ElasticSize,
}

impl LoanGrowthPlanner {
    pub(super) fn demand_for(&self, peer: &SiteId) -> impl Iterator<Item = Demand> {
        self.wanted.values().filter(move |it| it.peer == *peer).map(|it| it.demand.clone())
    }

    /// The size for which the job asks a peer.
    pub(super) fn size_of(&self, job: JobId) -> Option<u32> {
        self.wanted.get(&job).map(|wanted| wanted.size)
    }

    /// The jobs that are stopping in order to grow.
    pub(super) fn growing<'a>(&mut self, state: &'a State) -> impl Iterator<Item = &'a Job> {
        self.follow(state);
        let jobs = self.elastic.iter().filter_map(|(_, id)| state.jobs.get(id));
        jobs.filter(|job| job.attempts.last().is_some_and(|attempt| attempt.grows_to > 0))
    }

    /// After a plan, replaces the demands, and proposes a restart on the nodes that are granted.
    pub(super) fn propose<'a>(
        &mut self,
        state: &'a State,
        inputs: &FairShareInputs,
        plan: &PlanResult<'_>,
        at_home: impl Iterator<Item = &'a Job>,
    ) -> Vec<GrowJob> {
        let FairShareInputs { now, at, .. } = *inputs;
        if self.searched_at.is_some_and(|last| now.since(last) < SEARCH_INTERVAL) {
            return Vec::new();
        }
        self.searched_at = Some(now);
        self.follow(state);
        let before = core::mem::take(&mut self.wanted);
        let loaned = self.elastic.iter().filter_map(|(_, id)| state.jobs.get(id));
        let mut jobs: Vec<&Job> =
            loaned.chain(at_home.filter(|_| !state.peers.is_empty())).collect();
        if jobs.is_empty() {
            return Vec::new();
        }
        jobs.sort_by_cached_key(|job| job.queue_key());
        let mut taken = taken_nodes(plan);
        let mut quota = PlannedUse::default();
        let mut commands = Vec::new();
        for job in jobs {
            if self.wanted.len() >= JOBS_MAX {
                break;
            }
            let last = before.get(&job.id);
            let overdue = last.map(|last| last.overdue_hosts(job, now)).unwrap_or_default();
            let search = GrowthSearch { state, inputs, plan, quota: &quota, overdue: &overdue };
            let Some(loan) = search.best(job, last) else { continue };
            let taken = taken.entry(loan.peer).or_default();
            let added = loan
                .added_nodes(BorrowedGpus::of(state, loan.peer, None, at), taken)
                .unwrap_or_default();
            let count = count(added.len()).0;
            let last = last.filter(|last| last.peer == *loan.peer);
            let mut granted = last.map(|last| last.granted).unwrap_or_default();
            granted.record(count, now);
            let nodes = loan.kept_nodes() + count;
            let has_settled = count > 0 && granted.age(count, now) >= settling_time(state);
            if has_settled || nodes == loan.sizes.max {
                quota.take(&growth_charge(job, &loan.spec, &loan.class, nodes));
                let nodes = [loan.running, &added].concat();
                let target = loan.move_target();
                commands.push(GrowJob { job: job.id, epoch: job.epoch, nodes, at, target });
            }
            taken.extend(added);
            let wanted = WantedNodes {
                peer: loan.peer.clone(),
                demand: loan.demand(state),
                size: loan.offered,
                granted,
                since: last.map_or(now, |last| last.since),
                overdue,
            };
            self.wanted.insert(job.id, wanted);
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

/// The inputs of the search for one job.
struct GrowthSearch<'a, 'round> {
    state: &'a State,
    inputs: &'round FairShareInputs,
    plan: &'round PlanResult<'round>,
    quota: &'round PlannedUse,
    /// See [`WantedNodes::overdue`].
    overdue: &'round [SiteId],
}

impl<'a> GrowthSearch<'a, '_> {
    /// A job moves only for a larger size than it can have where it runs.
    fn best(&self, job: &'a Job, last: Option<&WantedNodes>) -> Option<GrowingLoan<'a>> {
        let Self { state, inputs, .. } = *self;
        let spec = job.placement_spec();
        let is_running = match &job.phase {
            // A stopped loan is not renewed, so the job has to save within the rest of its term.
            JobPhase::Loaned(loan) => {
                loan.phase == GuestPhase::Running && spec.grace.times(2) <= state.terms().loan_term
            }
            JobPhase::Leased(_) => inputs.now.since(inputs.reign) >= CHECKPOINTS_KNOWN_AFTER,
            JobPhase::Queued(_) | JobPhase::Ended(_) => false,
        };
        if !is_running
            || job.attempts.last()?.is_recalled
            || inputs.claims.of_job(job.id).next().is_some()
            || !may_grow(state, job, &spec, inputs.at)
        {
            return None;
        }
        let in_place = self.at_own_host(job, &spec);
        let best = self.at_other_host(job, &spec, in_place.as_ref(), last).or(in_place)?;
        inputs.start_check(state).allows_stop(job).then_some(best)
    }

    fn at_own_host(&self, job: &'a Job, spec: &Arc<JobSpec>) -> Option<GrowingLoan<'a>> {
        let Self { state, inputs, quota, .. } = *self;
        let JobPhase::Loaned(loan) = &job.phase else { return None };
        let class = &loan.slots.first()?.class;
        let min = self.first_worthwhile_size(job, spec, Millis::ZERO)?;
        let allowed = ElasticSize { min, ..spec.elastic? };
        let max = allowed.largest_fitting(|nodes| {
            quota.check(state, &growth_charge(job, spec, class, nodes)).is_ok()
        })?;
        let sizes = ElasticSize { max, ..allowed };
        let added = self.plan.sites.status(&loan.peer)?.offered_nodes(spec, class);
        let offered = sizes.largest_within(spec.nodes.saturating_add(added))?;
        if !is_still_granted(state, loan, spec)
            || !inputs.start_check(state).allows_host(job, &loan.peer)
        {
            return None;
        }
        // The host must still take the job after the stop.
        let scores = self.plan.sites.compute_scores(job, spec);
        scores.candidates.iter().find(|it| it.site == loan.peer && it.class == *class)?;
        let growing = GrowingLoan {
            spec: spec.clone(),
            peer: &loan.peer,
            class: class.clone(),
            running: &job.attempts.last()?.nodes,
            offered,
            sizes,
        };
        (!growing.has_competitor(state, self.plan)).then_some(growing)
    }

    /// The first size that is worth a restart. It may exceed the job's largest.
    fn first_worthwhile_size(&self, job: &Job, spec: &JobSpec, transfer: Millis) -> Option<u32> {
        let saved_at = match &job.phase {
            JobPhase::Loaned(loan) => {
                self.plan.sites.status(&loan.peer)?.checkpoints.get(&job.id).copied()
            }
            JobPhase::Leased(leased) => {
                self.plan.checkpoints.of(self.state.leases.get(&leased.lease)?)
            }
            JobPhase::Queued(_) | JobPhase::Ended(_) => None,
        };
        let sizes = spec.elastic?;
        let too_small = sizes.largest_fitting(|nodes| {
            !is_worth_growing(self.state, job, spec, nodes, saved_at, transfer, self.inputs.at)
        })?;
        Some(too_small + sizes.step)
    }
}

impl GrowingLoan<'_> {
    fn kept_nodes(&self) -> u32 {
        count(self.running.len()).0
    }

    fn move_target(&self) -> Option<MoveTarget> {
        let target = MoveTarget { host: self.peer.clone(), class: self.class.clone() };
        self.running.is_empty().then_some(target)
    }

    /// True if a waiting job of at least its priority could start beside it, on the offered GPUs and
    /// on those of this site's other loans.
    fn has_competitor(&self, state: &State, plan: &PlanResult<'_>) -> bool {
        let slots = state.held_at(self.peer).flat_map(|(_, grant)| &grant.slots);
        let granted = slots.filter(|slot| slot.class == self.class).map(|slot| slot.gpus);
        let offers = plan.sites.status(self.peer).into_iter().flat_map(|status| &status.offers);
        let lendable = offers.filter(|offer| offer.class == self.class).map(|it| it.lendable);
        let kept = self.spec.gpus_per_node.times(self.kept_nodes());
        let room = granted.chain(lendable).fold(GpuCount::ZERO, GpuCount::plus).minus(kept);
        let waiting = plan
            .may_spill
            .iter()
            .filter_map(|it| state.jobs.get(&it.job).zip(plan.pending_jobs.get(it.job)));
        let mut rivals = waiting
            .filter(|(_, it)| it.spec.priority >= self.spec.priority && it.spec.gpus() <= room);
        rivals.any(|(job, pending)| {
            let scores = plan.sites.scores(job, pending);
            let mut hosts = scores.candidates.iter().filter(|it| it.could_hold && !it.has_refused);
            hosts.any(|it| it.site == *self.peer && it.class == self.class)
                && quota::check(state, &pending.charge.of(self.class.clone())).is_ok()
        })
    }

    fn demand(&self, state: &State) -> Demand {
        let elastic = ElasticDemand { sizes: self.sizes, running: self.running.to_vec() };
        Demand {
            count: 1,
            nodes: if self.running.is_empty() { self.sizes.max } else { self.spec.nodes },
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
        let together =
            self.spec.needs.together.as_ref().filter(|it| it.required && it.group_nodes == 0);
        let mut usable: BTreeSet<&NodeId> = borrowed.node_ids().collect();
        usable.retain(|node| {
            !taken.contains(*node)
                && !self.running.contains(*node)
                && together.zip(self.running.first()).is_none_or(|(it, first)| {
                    borrowed.place_of(node, it.level) == borrowed.place_of(first, it.level)
                })
        });
        borrowed.retain_nodes(|node| usable.contains(node));
        let nodes = self
            .sizes
            .largest_fitting(|nodes| borrowed.fits(&self.addition(nodes), &self.class))?;
        let (_, slots) = borrowed.take(&self.addition(nodes), &self.class)?;
        Some(loan_nodes(&slots).map(|(node, _)| node.clone()).collect())
    }

    /// The ranks that the job lacks at that size, as a gang of their own.
    fn addition(&self, nodes: u32) -> JobSpec {
        self.spec.with_nodes(nodes.saturating_sub(self.kept_nodes()))
    }
}

/// The wait for further nodes. It ends a few searches before idle grants are returned.
fn settling_time(state: &State) -> Millis {
    AvailableSize::SETTLES_AFTER.min(state.terms().grant_idle.minus(SEARCH_INTERVAL.times(3)))
}

/// False if another attempt could not use one of the loan's nodes, for example a drained one.
fn is_still_granted(state: &State, loan: &Loan, spec: &JobSpec) -> bool {
    loan.slots.iter().all(|drawn| {
        let key = BorrowedGrantKey { host: loan.peer.clone(), grant: drawn.grant };
        let grant = state.held.get(&key).filter(|grant| !grant.recalled);
        grant.is_some_and(|it| {
            let mut slots = it.slots.iter().filter(|slot| slot.node == drawn.node);
            slots.any(|slot| {
                slot.gpus >= drawn.gpus && allows_stay(slot.stay_max, spec.longest_stay())
            })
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
