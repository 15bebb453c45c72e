//! One scheduling round: plans the queue, unblocks the jobs that wait, and lends spare GPUs.

mod burn_in_requests;
mod call_backs;
mod home_shares;
mod host_choice;
mod idle_grants;
mod last_plan;
mod loan_growth;
mod platform_refusals;
mod prefetching;
mod recalls;
mod repairs;
mod unplaced_jobs;
mod waiting_shapes;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::command::{Assignment, Command, CommitPlan};
use federation_state::rules::{engines, fits, reservation};
use federation_state::state::{Job, State};
use specs::id::{GpuClass, JobId, SiteId};
use specs::job::JobSpec;
use specs::signals::{ClassForecast, FreeNodes};
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::peer::{ClassCapacity, Demand, LendOffer};

use self::repairs::{HomeGrowthPlanner, RepairPlanner};
pub(crate) use self::unplaced_jobs::Staging;
use super::clock::LeaderClock;
use super::engines::Engines;
use super::engines::new_requests::EngineRound;
use super::indexes::Indexes;
use super::nodes::Nodes;
use super::peers::Peers;
use super::placement::capacity::Capacity;
use super::placement::capacity::plan_view::{PlanView, Pool};
use super::placement::dry_run::DryRun;
use super::placement::lend;
use super::placement::pending_jobs::{LOOKED_AT_MAX, PendingJobs};
use super::placement::plan::large_inputs::InputRules;
use super::placement::plan::{Plan, is_due, plan};
use super::placement::prefetches::Prefetches;
use super::placement::sites::{SiteCandidate, Sites};
use super::placement::start_check::{StartCheck, StartObstacle};
use super::queue::backfill::{Backfill, BackfillInputs};
use super::queue::claims::{Claim, ClaimKind, Claims};
use super::queue::fair_share::FairShareInputs;
use super::queue::held_networks;
use super::queue::preemption::{self, PlanResult, PreemptionPlanner};
use crate::leader::placement::file_locations::FileLocations;
use call_backs::CallBackPlanner;
use home_shares::HomeShares;
use idle_grants::for_homes::HomeReclaimer;
use idle_grants::for_own_jobs::OwnJobReclaimer;
use last_plan::LastPlan;
use loan_growth::LoanGrowthPlanner;
use recalls::RecallPlanner;
use unplaced_jobs::UnplacedJobs;

/// The state that one scheduling round leaves for the next.
#[derive(Debug, Clone, Default)]
pub(crate) struct Scheduler {
    /// None if the next poll must plan, whatever the state.
    last_plan: Option<LastPlan>,
    /// The jobs at the head of the queue.
    pending_jobs: PendingJobs,
    unplaced: UnplacedJobs,
    claims: Claims,
    backfill: Backfill,
    preemption: PreemptionPlanner,
    call_backs: CallBackPlanner,
    own_job_reclaimer: OwnJobReclaimer,
    home_reclaimer: HomeReclaimer,
    recalls: RecallPlanner,
    repairs: RepairPlanner,
    home_growth: HomeGrowthPlanner,
    home_shares: HomeShares,
    loan_growth: LoanGrowthPlanner,
    files: Arc<FileLocations>,
    shapes_reviewed_at: Option<Instant>,
    pub(super) engines: Engines,
    pub(super) prefetches: Prefetches,
    /// Since when jobs wait for capacity while others wait for their inputs.
    contended_since: Option<Instant>,
}

specs::collections! {
    Scheduler: pending_jobs, unplaced, claims, preemption, call_backs, own_job_reclaimer, home_reclaimer,
    home_shares, loan_growth, engines, repairs, home_growth, prefetches
}

impl Scheduler {
    pub(crate) fn set_patience(&mut self, patience: Millis) {
        self.backfill.patience = patience;
    }

    /// A scheduler with the same settings and no memory.
    pub(crate) fn restarted(&self) -> Self {
        let mut restarted = Self::default();
        restarted.set_patience(self.backfill.patience);
        restarted
    }

    /// Makes the next poll plan, even if the state has not changed.
    pub(crate) fn invalidate_plan(&mut self) {
        self.last_plan = None;
    }

    /// Runs one round, unless the last plan is still current. Each step builds on the one before.
    pub(crate) fn poll(
        &mut self,
        clock: LeaderClock,
        state: &State,
        indexes: &mut Indexes,
        nodes: &Nodes,
        peers: &mut Peers,
        commands: &mut Vec<Command>,
    ) {
        let LeaderClock { now, at, .. } = clock;
        let last_plan = self.last_plan.as_mut();
        if last_plan.is_some_and(|last| last.is_current(now, state, indexes.groups())) {
            return;
        }
        // 1. Update the indexes and the engines' nodes to the state.
        if !indexes.follow(state, at) {
            return;
        }
        let reviewed = self.engines.review(clock, state, nodes, peers, commands);
        self.prefetches.review(now, state);

        // 2. End the claims that are of no use, and add those of failing and of waiting jobs.
        self.review_claims(clock, state, indexes, peers);
        let inputs = self.fair_share_inputs(clock, state, indexes, peers);

        // 3. Place each job here or at a peer, or leave it waiting.
        if self.place_only(clock, state, &inputs, indexes, peers, commands) {
            return;
        }
        let mut for_plan = indexes.for_plan(state);
        let sites = peers.sites(clock, state, &self.files);
        let rules = InputRules::ordinary(&self.prefetches);
        let mut plan = plan(state, &inputs, &mut for_plan, &mut self.pending_jobs, &sites, rules);
        let mut capacity = for_plan.into_capacity();
        self.last_plan = Some(LastPlan::new(now, state, &plan));
        self.pending_jobs.sweep(state);
        self.unplaced.record(clock, state, &plan, &self.pending_jobs, &inputs);
        self.record_prefetches(state, &inputs, &plan);
        self.record_set_aside(&mut plan);

        // 4. Make room for the waiting jobs, and let elastic jobs grow onto the remaining nodes.
        let unblocking = self.unblock(state, &inputs, &plan, nodes, &sites, &mut capacity);
        commands.extend(self.assign(at, &mut plan, peers));
        commands.extend(unblocking);

        // 5. Call jobs back from peers onto the GPUs that are still free.
        let call_backs = self.call_backs.propose(
            state,
            &inputs,
            &self.loan_growth,
            &mut self.claims,
            &mut capacity,
        );
        commands.extend(call_backs.map(Command::CallBackJobs));

        // 6. Lend the GPUs that no job of this site waits for.
        let unmet = self.lend(clock, state, &inputs, peers, &mut capacity, commands);
        drop(capacity);

        // 7. Give waiting jobs better shapes, and ask engines for nodes.
        let sites = peers.sites(clock, state, &self.files);
        commands.extend(self.refuse_unstartable(clock.at, state, &plan, &sites, indexes));
        commands.extend(self.review_shapes(now, state, &plan, &sites, indexes).into_commands());
        if plan.has_engines {
            let waiting = &self.pending_jobs.requests(state, &plan.waiting_for_engines);
            commands.extend(self.engines.refuse(clock, state, waiting, &sites, indexes));
            let claiming = &self.claims.clearing().map(|claim| claim.job).collect::<Vec<_>>();
            let capacity = indexes.capacity();
            let checkpoints = nodes.checkpoints();
            let unmet = &unmet;
            let round =
                EngineRound { clock, state, waiting, unmet, claiming, capacity, checkpoints };
            commands.extend(self.engines.request(&round, reviewed));
        }

        // 8. Pick the waiting jobs that may claim nodes in the next round.
        self.record_waiting(now, state, indexes, plan);
    }

    fn review_claims(
        &mut self,
        clock: LeaderClock,
        state: &State,
        indexes: &Indexes,
        peers: &Peers,
    ) {
        let LeaderClock { now, at, .. } = clock;
        let check = StartCheck { state, files: &self.files, at };
        self.call_backs.review(now, at, state, &mut self.claims);
        self.claims.retain(|claim| is_useful(check, claim));
        let loans = repairs::ending_loans(state, peers, self.loan_growth.growing(state));
        self.repairs.review(clock, check, &loans, &mut self.claims);
        let inputs =
            BackfillInputs { state, capacity: indexes.capacity(), jobs: &self.pending_jobs };
        self.backfill.review(now, at, inputs, &mut self.claims);
        // A choice that has taken several polls may be outdated.
        self.claims.retain(|claim| !claim.is_backfill() || is_useful(check, claim));
    }

    /// While the last complete round has a backlog, a round only places jobs, and skips those that
    /// equal one that did not fit. Many equal jobs then add nothing to the cost of a start. So does
    /// a round in which jobs that wait for their inputs leave their GPUs to others. Returns false
    /// if a complete round is due.
    fn place_only(
        &mut self,
        clock: LeaderClock,
        state: &State,
        inputs: &FairShareInputs,
        indexes: &mut Indexes,
        peers: &mut Peers,
        commands: &mut Vec<Command>,
    ) -> bool {
        let yielding = self.poll_yielding(clock.now, state);
        match self.last_plan.as_mut().filter(|last| last.has_backlog(clock.now)) {
            Some(last) => last.follow(state),
            None if yielding.is_none() => return false,
            None => {}
        }
        let inputs = FairShareInputs { skips_equal_jobs: true, ..inputs.clone() };
        let sites = peers.sites(clock, state, &self.files);
        let rules = InputRules { prefetches: &self.prefetches, yielding: yielding.as_ref() };
        let for_plan = &mut indexes.for_plan(state);
        let mut plan = plan(state, &inputs, for_plan, &mut self.pending_jobs, &sites, rules);
        self.record_set_aside(&mut plan);
        commands.extend(self.assign(clock.at, &mut plan, peers));
        true
    }

    fn record_set_aside(&mut self, plan: &mut Plan) {
        for (job, nodes) in core::mem::take(&mut plan.set_aside) {
            self.claims.set_nodes(job, ClaimKind::CallBack, nodes);
        }
    }

    fn record_waiting(&mut self, now: Instant, state: &State, indexes: &Indexes, mut plan: Plan) {
        plan.add_prefetching_to_waiting();
        let ids = plan.waiting.iter().chain(&plan.waiting_cpu_jobs);
        let waiting = ids.filter_map(|id| Some((*id, self.pending_jobs.get(*id)?)));
        self.backfill.record_waiting(now, state, indexes, waiting, &self.claims);
        // A job with another claim needs none from backfill.
        let all = self.claims.clone();
        self.claims.retain(|claim| !claim.is_backfill() || !all.has_caused_stop(claim.job));
    }

    /// Records what the plan has allocated, and moves its assignments into commands.
    fn assign(&mut self, at: Timestamp, plan: &mut Plan, peers: &mut Peers) -> Vec<Command> {
        self.unplaced.record_waits(plan);
        peers.record_planned_loans(plan.base, &plan.assignments);
        if plan.assignments.is_empty() {
            return Vec::new();
        }
        let assignments = core::mem::take(&mut plan.assignments);
        let commit = Command::CommitPlan(CommitPlan { base: plan.base, assignments, at });
        core::mem::take(&mut plan.reshapes).into_commands().chain([commit]).collect()
    }

    fn fair_share_inputs(
        &self,
        clock: LeaderClock,
        state: &State,
        indexes: &Indexes,
        peers: &Peers,
    ) -> FairShareInputs {
        let mut capacity: BTreeMap<GpuClass, u64> = indexes.capacity().totals().collect();
        for class in peers.reported_capacity() {
            *capacity.entry(class.class.clone()).or_default() += u64::from(class.total.0);
        }
        for engine in engines::known(state).map(|engine| engine.description) {
            if let Some(class) = &engine.class {
                *capacity.entry(class.clone()).or_default() += u64::from(engine.gpus().0);
            }
        }
        FairShareInputs {
            now: clock.now,
            at: clock.at,
            reign: clock.reign,
            capacity,
            claims: self.claims.clone(),
            free_soon: indexes.lease_ends().soon(clock.at),
            files: self.files.clone(),
            first_in_line: self.unplaced.first_in_line.clone(),
            visits_max: LOOKED_AT_MAX,
            skips_equal_jobs: false,
        }
    }

    /// The commands that make GPUs available to the jobs that the plan left waiting, or that grow.
    fn unblock<'a>(
        &mut self,
        state: &State,
        inputs: &FairShareInputs,
        plan: &Plan,
        nodes: &Nodes,
        sites: &'a Sites<'a>,
        capacity: &mut PlanView<'_>,
    ) -> Vec<Command> {
        let result = PlanResult {
            waiting: &plan.waiting,
            waiting_cpu_jobs: &plan.waiting_cpu_jobs,
            spilling_soon: &plan.spilling_soon,
            may_spill: &plan.may_spill,
            sites,
            assignments: &plan.allocations(),
            pending_jobs: &self.pending_jobs,
            claims: &inputs.claims,
            checkpoints: nodes.checkpoints(),
            since: inputs.reign,
        };
        // A job that was placed, or that is over its quota, needs no room.
        self.claims.retain(|claim| !claim.is_clearing() || result.is_waiting(claim.job));
        let mut commands = self.recalls.propose(state, inputs, &result, &mut self.claims);
        let preemptions = self.preemption.propose(state, inputs, &result, &mut self.claims);
        let reclaim = self.own_job_reclaimer.poll(state, inputs, &result);
        let at_home = self.home_growth.reduced_jobs(state);
        let growths = self.loan_growth.propose(state, inputs, &result, at_home);
        commands.extend(growths.into_iter().map(Command::GrowJob));
        // A job with `spec.health` may need new proofs for the GPUs that it has claimed.
        let needs_proofs =
            inputs.claims.repairs_at_home().any(|claim| claim.spec.needs.proof.is_some());
        if needs_proofs {
            capacity.release_claims();
        }
        let burn_ins = burn_in_requests::plan(inputs.at, state, &result, nodes, capacity);
        if needs_proofs {
            capacity.hold_claims(state, inputs.claims.repairs_at_home());
        }
        for claim in inputs.claims.repairs().filter(|claim| plan.waiting.contains(&claim.job)) {
            let loans = repairs::preempt_loans(state, claim, &inputs.claims, sites, inputs.at);
            commands.extend(loans.map(Command::PreemptLoans));
        }

        commands.extend(reclaim.map(Command::ReclaimGpus));
        commands.extend(preemptions.into_iter().map(Command::PreemptJobs));
        commands.extend(burn_ins.into_iter().map(Command::RequestBurnIns));
        let growth = self.home_growth.propose(state, inputs, &result, &self.claims, capacity);
        commands.extend(growth.map(Command::GrowJob));
        commands
    }

    /// Grants to peers the GPUs that no job of this site waits for. Returns the demand that is left.
    fn lend(
        &mut self,
        clock: LeaderClock,
        state: &State,
        inputs: &FairShareInputs,
        peers: &Peers,
        capacity: &mut PlanView<'_>,
        commands: &mut Vec<Command>,
    ) -> Vec<(SiteId, Vec<Demand>)> {
        let needed = if peers.has_demand() {
            lend::share_future_reservations(state, capacity, clock.at);
            let needed = self.classes_needed_here(state, capacity);
            capacity.share_reserved(state, |_| false);
            for hold in held_networks::all(state, &inputs.claims) {
                capacity.move_to(state, Pool::Withheld, &hold.nodes);
            }
            needed
        } else {
            BTreeSet::new()
        };
        let mut closed = needed.clone();
        let mut unmet = Vec::new();
        let has_spare = peers.has_demand() && !capacity.classes().all(|it| needed.contains(it));
        let may_request = peers.has_demand() && !state.engines.is_empty();
        let mut homes =
            if has_spare || may_request { self.home_shares.in_order(state) } else { Vec::new() };
        homes.sort_by_key(|home| peers.demand_of(home).iter().all(Demand::is_for_growth));
        homes.sort_by_key(|home| peers.demand_of(home).iter().all(|it| it.repair.is_none()));
        for home in homes {
            let demand = &*self.home_shares.eligible(home, peers.demand_of(home));
            if demand.is_empty() {
                continue;
            }
            let caches = self.prefetches.caches_at(None);
            let covered = lend::cover(state, home, demand, &closed, capacity, caches, clock.at);
            commands.extend(covered.grant.map(Command::CreateGrant));
            commands.extend(covered.reclaim.map(Command::ReclaimGpus));
            if !covered.unmet.is_empty() {
                closed.extend(self.home_shares.entitlement(home).cloned());
                unmet.push((home.clone(), covered.unmet));
            }
        }
        let competing = if has_spare { unmet.as_slice() } else { &[] };
        let yielding = self.home_shares.review(clock, state, competing, &needed);
        commands.extend(yielding.map(Command::SetYieldingHomes));
        let reclaim = self.home_reclaimer.poll(clock, state, competing, &needed, peers);
        commands.extend(reclaim.map(Command::ReclaimGpus));
        unmet
    }

    /// What [`Self::lend`] would grant the home.
    pub(crate) fn offers(
        &self,
        state: &State,
        home: &SiteId,
        classes: &[ClassCapacity],
        capacity: &mut Capacity,
        at: Timestamp,
    ) -> Vec<LendOffer> {
        let mut closed = self.classes_needed_here(state, capacity);
        closed.extend(self.home_shares.closed_to(home).cloned());
        let saved = self.home_shares.saved_class(home);
        lend::offers::Offers { state, home, closed: &closed, saved, at }.all(classes, capacity)
    }

    /// True while the job ignores the host's offers, because the host has not kept one.
    pub(crate) fn distrusts(&self, job: JobId, host: &SiteCandidate, now: Instant) -> bool {
        self.unplaced.distrusts(job, host, now)
    }

    /// The classes that must not be lent, because the site's own jobs have precedence. These are
    /// the classes that fit a job which is unplaced, or for which nodes are held or being freed.
    fn classes_needed_here(&self, state: &State, capacity: &Capacity) -> BTreeSet<GpuClass> {
        let mut requests: BTreeSet<&[u8]> = BTreeSet::new();
        let unplaced = self.unplaced.ids().filter_map(|id| self.pending_jobs.get(id));
        let distinct = unplaced.filter(|pending| requests.insert(&pending.ask));
        let mut specs: Vec<Arc<JobSpec>> = distinct.map(|pending| pending.spec.clone()).collect();

        let claims = self.claims.on_whole_nodes();
        let claims = claims.filter(|it| it.is_clearing() || !self.prefetches.is_waiting(it.job));
        let next = claims.map(|claim| claim.job).chain(self.own_job_reclaimer.awaiting());
        specs.extend(next.filter_map(|id| state.jobs.get(&id)).map(|job| job.spec()));

        let mut needed = BTreeSet::new();
        for spec in specs.iter().filter(|spec| fits::may_be_here(state, spec)) {
            for class in capacity.classes() {
                if !needed.contains(class) && capacity.could_hold_on(spec, class) {
                    needed.insert(class.clone());
                }
            }
        }
        needed
    }

    /// Prepares a run of the planner for this job alone.
    pub(crate) fn dry_run<'a>(
        &self,
        clock: LeaderClock,
        state: &'a State,
        indexes: &'a mut Indexes,
        peers: &Peers,
        job: &'a Job,
    ) -> DryRun<'a> {
        indexes.current_capacity(state);
        let inputs = self.fair_share_inputs(clock, state, indexes, peers);
        DryRun::new(state, inputs, indexes.capacity_for(state, &job.spec()), job)
    }

    /// The assignments that the next plan would make or delay in the state `view`. The indexes are
    /// left at that state.
    pub(crate) fn rehearse(
        &self,
        clock: LeaderClock,
        view: &State,
        indexes: &mut Indexes,
        peers: &Peers,
    ) -> Vec<Assignment> {
        indexes.switch_to(view);
        let mut inputs = self.fair_share_inputs(clock, view, indexes, peers);
        let check = StartCheck { state: view, files: &self.files, at: clock.at };
        inputs.claims.retain(|claim| is_useful(check, claim));
        let capacity = indexes.capacity();
        let choice = BackfillInputs { state: view, capacity, jobs: &self.pending_jobs };
        self.backfill.clone().review(clock.now, clock.at, choice, &mut inputs.claims);
        let mut for_plan = indexes.for_plan(view);
        let mut pending_jobs = self.pending_jobs.clone();
        let sites = peers.sites(clock, view, &self.files);
        let rules = InputRules::ordinary(&self.prefetches);
        plan(view, &inputs, &mut for_plan, &mut pending_jobs, &sites, rules)
            .allocations()
            .into_owned()
    }

    /// The capacity to request from a peer for the unplaced jobs, and for elastic jobs to grow.
    pub(crate) fn demand_for(
        &self,
        state: &State,
        sites: &Sites<'_>,
        peer: &SiteId,
    ) -> Vec<Demand> {
        let mut demand = self.unplaced.demand_for(
            state,
            &self.pending_jobs,
            sites,
            &self.files,
            &self.claims,
            peer,
        );
        demand.extend(self.loan_growth.demand_for(peer));
        demand
    }

    /// The peers that are to have the files of the unplaced jobs.
    pub(crate) fn staging<'a>(&self, state: &'a State) -> Vec<Staging<'a>> {
        self.unplaced.staging(state, &self.files, &self.claims)
    }

    /// The specs of the waiting jobs that plans have reached, the oldest first.
    pub(crate) fn waiting_specs(&self) -> impl Iterator<Item = &JobSpec> {
        self.pending_jobs.specs()
    }

    pub(crate) fn file_locations(&self) -> &Arc<FileLocations> {
        &self.files
    }

    /// Returns true if a job may have become placeable.
    pub(crate) fn set_file_locations(&mut self, files: FileLocations) -> bool {
        let has_arrivals = files.staged() > self.files.staged();
        let is_news = has_arrivals
            || files.gaps != self.files.gaps
            || files.stores != self.files.stores
            || files.unstored != self.files.unstored;
        if has_arrivals {
            self.unplaced.mark_new_demand();
        }
        if is_news {
            self.invalidate_plan();
        }
        self.files = Arc::new(files);
        is_news
    }

    /// Makes the hosts report at once, so that they receive new orders.
    pub(crate) fn wake_hosts(&mut self) {
        self.unplaced.mark_new_demand();
    }

    /// True if a job has begun to wait for a peer since the last call.
    pub(crate) fn take_new_demand(&mut self) -> bool {
        self.unplaced.take_new_demand()
    }

    /// The forecast for each GPU class, given its free nodes.
    pub(crate) fn forecast(
        &self,
        at: Timestamp,
        state: &State,
        free: Vec<(GpuClass, Vec<FreeNodes>)>,
    ) -> Vec<ClassForecast> {
        self.unplaced.forecast(at, state, &self.pending_jobs, free)
    }

    pub(crate) fn waiting_since(&self, job: JobId) -> Option<Instant> {
        self.pending_jobs.get(job).map(|pending| pending.since)
    }

    pub(crate) fn claims(&self) -> &Claims {
        &self.claims
    }

    /// The entries of the preemption index that do not follow from the state.
    pub(crate) fn violations(&mut self, state: &State) -> Vec<String> {
        self.preemption.violations(state)
    }
}

/// False once the owner has started, or needs more than the claimed nodes in order to start.
fn is_useful(check: StartCheck<'_>, claim: &Claim) -> bool {
    let StartCheck { state, at, .. } = check;
    let Some(job) = state.jobs.get(&claim.job) else { return false };
    match claim.kind() {
        // Each round derives these anew.
        ClaimKind::Repair => true,
        // A new leader does not know its stores yet.
        ClaimKind::CallBack => {
            call_backs::is_returning(state, claim, job)
                && matches!(check.of_next_attempt(job), None | Some(StartObstacle::NoStore))
        }
        ClaimKind::Preemption | ClaimKind::Recall | ClaimKind::Backfill => {
            // The rules of reservations decide about nodes that an operator has reserved meanwhile.
            let is_reserved = claim.kind() != ClaimKind::Recall
                && claim.nodes.iter().any(|id| reservation::is_reserved(state, id));
            is_due(state, job, at)
                && !is_reserved
                && job.spec.priority() == claim.priority
                && check.of_next_attempt(job).is_none()
                && preemption::will_have_room(state, claim, job)
        }
    }
}
