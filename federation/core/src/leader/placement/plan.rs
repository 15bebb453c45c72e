//! `plan`: the queue against what is free here and what is held at peers. First fit in the order
//! of the queue, on the fullest nodes that will do; here before there, since what stands idle here
//! costs as much; there at the site that weighs least; a gang whole or not at all.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::id::{Epoch, GpuClass, JobId, NodeId, ReservationName, Revision, SiteId};
use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};

use super::borrowed_gpus::BorrowedGpus;
use super::capacity::Capacity;
use super::capacity::plan_view::PlanView;
use super::pending_jobs::{PendingJob, PendingJobs};
use super::sites::{GRANT_AWAITED, REFUSAL_AVOIDED, SiteScores, Sites};
use crate::command::{Assignment, AssignmentPlace, LeasePlan, LoanPlan, PartPlan};
use crate::leader::queue::fair_share::{FairShareInputs, FairShareQueue};
use crate::leader::queue::job_groups::JobGroups;
use crate::leader::queue::lease_ends::LEAVING;
use crate::rules::quota::PlannedUse;
use crate::rules::{self, fits};
use crate::state::{Job, State};

/// Most assignments of one plan.
pub(crate) const ASSIGNMENTS_MAX: usize = 1_024;
/// Most nodes of all assignments of one plan together, but for the last: a plan is one entry of
/// the log.
pub(crate) const PARTS_MAX: usize = 4_096;

/// A job that leaves by then, for a peer that has room, is about to start.
const LEAVES_SOON: Millis = Millis(5_000);
/// Nodes at a peer are kept for a job that could have left for so long.
const KEPT_AFTER: Millis = Millis(10_000);

/// The proposals of a plan, and the jobs that it could not place.
#[derive(Debug, Clone, Default)]
pub(crate) struct Plan {
    /// Revision of the state that this was made from.
    pub base: Revision,
    pub assignments: Vec<Assignment>,
    /// Jobs that fit nowhere at present, in the order of the queue.
    pub waiting: Vec<JobId>,
    /// Waiting jobs that may leave, and for how long they might have.
    pub leaving: Vec<(JobId, Millis)>,
    /// Waiting jobs for which a peer has room that they are about to be granted: nobody need make
    /// way.
    pub asking: Vec<JobId>,
    /// How long jobs had waited that get their first place here: class and nodes.
    pub waited: Vec<(GpuClass, u32, Millis)>,
    /// More jobs wait than were looked at.
    pub leaves_some: bool,
    /// Nodes of all assignments together.
    pub parts: usize,
}

/// Proposes places for queued jobs, and has the lookout see them. `capacity` follows the state, and
/// has lost what the plan takes when this returns.
#[must_use]
pub(crate) fn plan(
    state: &State,
    order: &FairShareInputs,
    capacity: &mut PlanView<'_>,
    (pending_jobs, groups): (&mut PendingJobs, &JobGroups),
    sites: &Sites<'_>,
) -> Plan {
    let mut plan = Plan { base: state.revision, ..Plan::default() };
    let mut held: BTreeMap<SiteId, BorrowedGpus<'_>> = BTreeMap::new();
    // A request that found no place finds none later in the same plan: all that a plan does is to
    // take.
    let mut full_here = BTreeSet::new();
    let mut full_there = BTreeSet::new();
    // Peers at which nodes are kept: for the first that waits there.
    let mut kept_there = BTreeSet::new();
    let mut asked_there = BTreeSet::new();
    let mut taken = PlannedUse::default();
    let mut soon = order.soon.clone();
    let mut turns = FairShareQueue::new(state, order, groups, pending_jobs.from.take());
    while !plan.is_full()
        && let Some(job) = turns.next()
    {
        let seen = pending_jobs.see(order, job);
        let spec = &seen.spec;
        // A job over its quota does not wait for capacity, so it must not block other jobs.
        let closed = match taken.closed_to(state, &seen.charge, spec) {
            Ok(closed) => closed,
            Err(bound) => {
                // Only what this plan gives may hold back a job for which nodes are kept.
                keep(state, order, capacity, job.id);
                turns.bar(&bound);
                continue;
            }
        };
        let tried = (seen.ask.clone(), closed);
        let mut place = place_at_home(state, order, capacity, (job, seen, &tried), &mut full_here);
        // No other node helps this job, so none is kept, cleared or withheld from peers for it.
        if place.is_none() && spec.reservation.is_some() {
            continue;
        }
        let mut leaves = None;
        let mut weighed = None;
        let home_could = place.is_none() && could_stay(state, capacity, (job, spec), &tried.1);
        if place.is_none() && !(job.is_homebound() && home_could) {
            let mut stay = HomeWait::of(order, sites, (job, seen), home_could);
            if home_could && soon.take(spec, capacity) {
                stay.wait_for(LEAVING, order.now.since(seen.since));
            }
            leaves = stay.over_since;
            if let Some(since) = leaves.filter(|_| !full_there.contains(&tried)) {
                let asks = (job, &**spec, &*stay.weighed, since);
                let found = choose_site((state, order.at), asks, &tried.1, &mut held);
                if let Destination::Nowhere = found {
                    full_there.insert(tried.clone());
                }
                place = found.place();
            }
            weighed = Some(stay);
        }
        match place {
            Some((class, place)) => {
                plan.assign(order, job, spec, &class, place);
                let charge = seen.charge.of(class);
                taken.take(&charge);
                turns.took(&charge);
            }
            None => {
                plan.wait(job.id, leaves);
                if let Some(stay) = weighed {
                    plan.asking.extend(stay.is_short(job, order.at).then_some(job.id));
                    // For those that are alike once: it costs as much as is held.
                    if stay.over_since.is_some_and(|since| since >= KEPT_AFTER)
                        && asked_there.insert(tried.clone())
                    {
                        let asks = (job, &**spec, &*stay.weighed);
                        let held = (&mut held, &mut kept_there);
                        keep_there((state, order.at), asks, &tried.1, held);
                    }
                }
                note_left_out(state, capacity, (job, &tried.1), pending_jobs);
                keep(state, order, capacity, job.id);
            }
        }
    }
    plan.leaves_some = turns.leaves_some();
    pending_jobs.from = turns.end();
    capacity.lift_screen();
    plan
}

/// True if the job's home could ever run it, of whose classes those are closed to it now.
pub(crate) fn could_stay(
    state: &State,
    capacity: &Capacity,
    (job, spec): (&Job, &JobSpec),
    closed: &[GpuClass],
) -> bool {
    let never = if closed.is_empty() { Vec::new() } else { rules::quota::never(state, job, spec) };
    let could = || {
        let mut left = capacity.classes().filter(|class| !never.contains(class));
        never.is_empty() && capacity.could_hold(spec)
            || !never.is_empty() && left.any(|class| capacity.could_hold_on(spec, class))
    };
    fits::may_be_here(state, spec) && could()
}

/// Nodes on which no place is sought for the job: they lack its working directory, and others could hold
/// it some time.
pub(crate) fn left_out<'a>(
    state: &State,
    capacity: &mut PlanView<'_>,
    (job, spec): (&'a Job, &JobSpec),
    closed: &[GpuClass],
) -> &'a [NodeId] {
    let avoided = job.avoided();
    if avoided.is_empty() {
        return &[];
    }
    let never = if closed.is_empty() { Vec::new() } else { rules::quota::never(state, job, spec) };
    if capacity.could_hold_elsewhere(avoided, spec, &never) { avoided } else { &[] }
}

/// Notes these nodes for those who make room for the job, keep nodes for it or wish for proofs.
fn note_left_out(
    state: &State,
    capacity: &mut PlanView<'_>,
    (job, closed): (&Job, &[GpuClass]),
    pending_jobs: &mut PendingJobs,
) {
    let spec = pending_jobs.get(job.id).map(|seen| seen.spec.clone());
    if let Some(spec) = spec.filter(|_| !job.avoided().is_empty()) {
        pending_jobs.leave_out(job.id, left_out(state, capacity, (job, &spec), closed));
    }
}

/// Leaves to the job what is kept for it. It has its turn first, so nothing of that is taken.
pub(crate) fn keep(
    state: &State,
    order: &FairShareInputs,
    capacity: &mut PlanView<'_>,
    job: JobId,
) {
    if let Some(claim) = order.claims.iter().find(|claim| claim.job == job) {
        capacity.hide(&claim.nodes);
    } else if let Some(kept) = order.kept.as_ref().filter(|kept| kept.job == job) {
        capacity.set_aside(state, &kept.nodes);
    }
}

/// A job's request, and the classes that are closed to it.
pub(crate) type TriedAsk = (Arc<[u8]>, Vec<GpuClass>);

/// A place on this site: where it may be beside others for a time, on what is reserved for its
/// account, on what is everybody's, and last on what is reserved and not needed yet.
pub(crate) fn place_at_home(
    state: &State,
    order: &FairShareInputs,
    capacity: &mut PlanView<'_>,
    (job, seen, tried): (&Job, &PendingJob, &TriedAsk),
    full: &mut BTreeSet<TriedAsk>,
) -> Option<(GpuClass, AssignmentPlace)> {
    let spec = &*seen.spec;
    let closed = &tried.1;
    if spec.reservation.is_some() {
        return place_in_reservation(state, capacity, job, spec, tried, order.at);
    }
    let left_out = left_out(state, capacity, (job, spec), closed);
    let mut place = None;
    if order.kept.as_ref().is_some_and(|kept| kept.leaves_in_time(spec, order.at)) {
        place = here(state, spec, |spec| capacity.take_aside(spec, (closed, left_out)));
    }
    let on_reserved = |capacity: &mut PlanView<'_>, begun: bool| {
        if state.reserved.is_empty() {
            return None;
        }
        let account = job.account();
        let at = order.at;
        let may = |names: &[ReservationName]| {
            let mut all = names.iter().filter_map(|name| state.reservations.get(name));
            let is_open = all.clone().all(|it| !it.bars(&account, spec, at));
            is_open && (!begun || all.any(|it| it.is_on(at)))
        };
        let beside = (closed.as_slice(), left_out);
        here(state, spec, |spec| capacity.take_reserved((spec, &tried.0), beside, may))
    };
    place = place.or_else(|| on_reserved(capacity, true));
    if place.is_none() && !full.contains(tried) {
        let hidden = capacity.hide_from_one(left_out);
        place = here(state, spec, |spec| capacity.take(spec, closed, order.at));
        capacity.show(&hidden);
        if place.is_none() && hidden.is_empty() {
            full.insert(tried.clone());
        }
    }
    place.or_else(|| on_reserved(capacity, false))
}

/// A place on the nodes of the reservation that the job names, once it has begun.
fn place_in_reservation(
    state: &State,
    capacity: &mut PlanView<'_>,
    job: &Job,
    spec: &JobSpec,
    tried: &TriedAsk,
    at: Timestamp,
) -> Option<(GpuClass, AssignmentPlace)> {
    let name = spec.reservation.as_ref()?;
    state.reservations.get(name).filter(|it| it.is_on(at))?;
    let account = job.account();
    here(state, spec, |spec| {
        capacity.take_reserved((spec, &tried.0), (&tried.1, &[]), |names| {
            let mut all = names.iter().filter_map(|name| state.reservations.get(name));
            names.contains(name) && all.all(|it| !it.bars(&account, spec, at))
        })
    })
}

/// A place on this site, if the job may run there.
fn here(
    state: &State,
    spec: &JobSpec,
    take: impl FnOnce(&JobSpec) -> Option<(GpuClass, Vec<PartPlan>)>,
) -> Option<(GpuClass, AssignmentPlace)> {
    let site = state.site.as_ref()?;
    if !fits::may_go(state, spec, &site.site, site.country) {
        return None;
    }
    let (class, parts) = take(spec)?;
    Some((class, AssignmentPlace::Here(LeasePlan { parts })))
}

/// How long a job is to wait at home, and what the sites weigh for it.
struct HomeWait {
    weighed: Arc<SiteScores>,
    /// Until it may leave.
    left: Millis,
    /// For how long it might have left; none if it is to wait.
    over_since: Option<Millis>,
}

impl HomeWait {
    fn of(
        order: &FairShareInputs,
        sites: &Sites<'_>,
        (job, seen): (&Job, &PendingJob),
        home_could: bool,
    ) -> Self {
        let waited = order.now.since(seen.since);
        let weighed = sites.weigh(job, seen);
        let patience = weighed.patience(|| home_could);
        let over_since = (waited >= patience).then(|| waited.minus(patience));
        Self { weighed, left: patience.minus(waited), over_since }
    }

    /// The job waits at home for that long at least: it is forecast to start here sooner.
    fn wait_for(&mut self, span: Millis, waited: Millis) {
        if waited < span && self.over_since.is_some() {
            (self.left, self.over_since) = (span.minus(waited), None);
        }
    }

    /// True if the job is about to start elsewhere.
    fn is_short(&self, job: &Job, at: Timestamp) -> bool {
        let is_soon = match self.over_since {
            None => self.left <= LEAVES_SOON,
            Some(since) => since < LEAVES_SOON,
        };
        let mut candidates = self.weighed.candidates.iter();
        is_soon && candidates.any(|it| it.has_room && job.avoids(&it.site, at) == Millis::ZERO)
    }
}

/// Leaves to a job that waits at a peer what its home holds of enough nodes there, in use or not: others
/// of the same home would follow each other on them for ever.
fn keep_there<'a>(
    (state, at): (&'a State, Timestamp),
    (job, spec, weighed): (&Job, &JobSpec, &SiteScores),
    closed: &[GpuClass],
    (held, kept): (&mut BTreeMap<SiteId, BorrowedGpus<'a>>, &mut BTreeSet<SiteId>),
) {
    let able = weighed.candidates.iter().filter(|it| {
        !closed.contains(&it.class)
            && !kept.contains(&it.site)
            && job.avoids(&it.site, at) == Millis::ZERO
    });
    for candidate in able {
        let site = &candidate.site;
        let map = held.entry(site.clone()).or_insert_with(|| BorrowedGpus::of(state, site, at));
        if map.keep(spec, &candidate.class) {
            kept.insert(site.clone());
            return;
        }
    }
}

/// Where a job goes that leaves.
enum Destination {
    To(GpuClass, LoanPlan),
    /// A better site has room, and is given time to grant it.
    Later,
    Nowhere,
}

impl Destination {
    fn place(self) -> Option<(GpuClass, AssignmentPlace)> {
        match self {
            Self::To(class, loan) => Some((class, AssignmentPlace::There(loan))),
            Self::Later | Self::Nowhere => None,
        }
    }
}

/// The best site that holds enough for the job. Grants at a peer are counted once for a plan, when
/// the first job asks.
fn choose_site<'a>(
    (state, at): (&'a State, Timestamp),
    (job, spec, weighed, since): (&Job, &JobSpec, &SiteScores, Millis),
    closed: &[GpuClass],
    held: &mut BTreeMap<SiteId, BorrowedGpus<'a>>,
) -> Destination {
    let mut better = None;
    let mut is_later = false;
    for candidate in weighed.candidates.iter().filter(|it| !closed.contains(&it.class)) {
        if job.avoids(&candidate.site, at) > Millis::ZERO {
            is_later = true;
            continue;
        }
        let is_worth_waiting = better.is_some_and(|total| {
            let is_better = total < candidate.total;
            (is_better && since < GRANT_AWAITED)
                || (candidate.has_refused && since < REFUSAL_AVOIDED)
        });
        if is_worth_waiting {
            return Destination::Later;
        }
        let site = &candidate.site;
        let map = held.entry(site.clone()).or_insert_with(|| BorrowedGpus::of(state, site, at));
        if let Some((class, slots)) = map.take(spec, &candidate.class) {
            return Destination::To(class, LoanPlan { peer: site.clone(), slots });
        }
        // The first candidate is late only if all are that have not refused the job.
        if candidate.has_room {
            better.get_or_insert(candidate.total);
        }
    }
    if is_later { Destination::Later } else { Destination::Nowhere }
}

impl Plan {
    fn is_full(&self) -> bool {
        self.assignments.len() >= ASSIGNMENTS_MAX || self.parts >= PARTS_MAX
    }

    fn assign(
        &mut self,
        order: &FairShareInputs,
        job: &Job,
        spec: &JobSpec,
        class: &GpuClass,
        place: AssignmentPlace,
    ) {
        self.note_wait(order, job, (class, &place));
        self.parts += usize::try_from(spec.nodes).unwrap_or(usize::MAX);
        self.assignments.push(Assignment { job: job.id, after: job.epoch, place });
    }

    fn wait(&mut self, job: JobId, leaves: Option<Millis>) {
        self.waiting.push(job);
        self.leaving.extend(leaves.map(|since| (job, since)));
    }

    /// Notes how long a job waited that gets its first place here.
    fn note_wait(
        &mut self,
        order: &FairShareInputs,
        job: &Job,
        (class, place): (&GpuClass, &AssignmentPlace),
    ) {
        // These waited for something else than free GPUs.
        if job.spec.has_dependencies() || job.spec.reservation().is_some() {
            return;
        }
        if let (Epoch(0), AssignmentPlace::Here(lease)) = (job.epoch, place) {
            let waited = Millis(order.at.0.saturating_sub(job.submitted_at.0));
            let nodes = u32::try_from(lease.parts.len()).unwrap_or(u32::MAX);
            self.waited.push((class.clone(), nodes, waited));
        }
    }
}
