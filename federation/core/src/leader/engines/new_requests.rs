//! Chooses the waiting jobs that get a request: this site's in queue order, and then its guests. The
//! jobs of users whose requests cannot start come last.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;

use federation_state::command::{Command, CreateRequests};
use federation_state::rules::engine_limits::{self, LimitUnit};
use federation_state::rules::held_gpus::of_request;
use federation_state::rules::lend::{self, LendBudget};
use federation_state::rules::{engines, isolation};
use federation_state::state::{NodeRequest, RequestSpec, RequestedAttempt, State};
use specs::id::{GpuClass, JobId, NodeId, SiteId};
use specs::unit::{GpuCount, Millis};
use specs::version::ClusterVersion;
use specs::wire::peer::Demand;

use super::failures::{FailureKind, RequestFailure, RequestGroup};
use super::obstacles::Precedence;
use super::review::ReviewedRequests;
use super::room::EngineRoom;
use super::{Engines, candidates};
use crate::leader::clock::LeaderClock;
use crate::leader::nodes::checkpoints::CheckpointTimes;
use crate::leader::placement::capacity::Capacity;
use crate::leader::placement::pending_jobs::{PendingJob, Request};

/// Most requests in one command.
const REQUESTS_MAX: usize = 256;
/// A job that the site's own nodes could run waits this long before it preempts on an engine. By
/// then, it has had its turn to preempt on those nodes.
const OWN_NODES_SPAN: Millis = Millis(engines::SPILL_AFTER.0 + 10_000);

/// What the earlier steps of a scheduling round have left for the engines.
pub(crate) struct EngineRound<'a> {
    pub clock: LeaderClock,
    pub state: &'a State,
    /// In queue order.
    pub waiting: &'a [Request<'a>],
    /// The demand of each home that the site's own nodes do not cover.
    pub unmet: &'a [(SiteId, Vec<Demand>)],
    /// The jobs for which the site's own nodes are being cleared.
    pub claiming: &'a [JobId],
    pub capacity: &'a Capacity,
    pub checkpoints: &'a CheckpointTimes,
}

/// A waiting job, and the requests that are due for it.
struct Applicant<'a> {
    /// None for a guest.
    own: Option<Request<'a>>,
    precedence: Precedence,
    specs: Vec<RequestSpec>,
}

/// The requests of one scheduling round.
struct NewRequests<'a> {
    round: &'a EngineRound<'a>,
    engines: &'a mut Engines,
    reviewed: ReviewedRequests,
    requested: BTreeMap<&'a RequestedAttempt, &'a NodeRequest>,
    room: EngineRoom<'a>,
    /// The engines whose only guest user an account waits for.
    awaited_guest_users: BTreeSet<NodeId>,
    /// For each home and engine, the fewest GPUs that the lend rules have denied.
    denied: BTreeMap<(SiteId, NodeId), GpuCount>,
    specs: Vec<RequestSpec>,
}

impl Engines {
    /// Proposes new requests, and the stops that make room for further ones.
    pub(crate) fn request(
        &mut self,
        round: &EngineRound<'_>,
        reviewed: ReviewedRequests,
    ) -> Vec<Command> {
        let state = round.state;
        // An elastic job gets an allocation only at its full size.
        let elastic = round.waiting.iter().filter(|it| it.pending.spec.elastic.is_some());
        let full: BTreeMap<JobId, PendingJob> = elastic
            .map(|it| (it.job.id, it.pending.with_nodes(it.job, it.pending.spec.max_nodes())))
            .collect();
        let waiting: Vec<Request<'_>> = round
            .waiting
            .iter()
            .map(|it| Request { job: it.job, pending: full.get(&it.job.id).unwrap_or(it.pending) })
            .collect();
        let round = &EngineRound { waiting: &waiting, ..*round };
        let mut requests = NewRequests {
            round,
            engines: self,
            requested: state.open_requests().map(|it| (&it.spec.attempt, it)).collect(),
            room: EngineRoom::new(state, round.clock.at, &reviewed.closing),
            reviewed,
            awaited_guest_users: BTreeSet::new(),
            denied: BTreeMap::new(),
            specs: Vec::new(),
        };
        let mut applicants = requests.own_jobs();
        for (home, unmet) in round.unmet {
            applicants.extend(requests.guests(home, unmet));
        }
        // The queue has the jobs that hold nodes first, whatever their priority.
        applicants.sort_by_key(|it| {
            (it.precedence, Reverse(it.own.map(|own| own.pending.spec.priority)))
        });
        for applicant in applicants {
            requests.serve(applicant);
        }
        let mut commands = requests.room.commands;
        if !requests.specs.is_empty() {
            commands.push(Command::CreateRequests(CreateRequests { requests: requests.specs }));
        }
        commands
    }
}

impl<'a> NewRequests<'a> {
    fn own_jobs(&mut self) -> Vec<Applicant<'a>> {
        let state = self.round.state;
        let mut applicants = Vec::new();
        for &own in self.round.waiting {
            let attempt = engines::next_attempt(state, own.job);
            if let Some(request) = attempt.and_then(|it| self.requested.get(&it).copied()) {
                self.room.promise(own, &request.spec);
                continue;
            }
            let specs = candidates::for_own_job(state, own.job, &own.pending.spec);
            applicants.extend(self.applicant(Some(own), specs));
        }
        applicants
    }

    fn guests(&self, home: &SiteId, unmet: &[Demand]) -> Vec<Applicant<'a>> {
        let state = self.round.state;
        let mut applicants = Vec::new();
        let is_heard = state.peers.get(home).is_some_and(|peer| peer.suspicion.is_none());
        if !is_heard || state.peering(home).is_paused() {
            return applicants;
        }
        for demand in unmet {
            for demanded in &demand.attempts {
                let Some(job) = candidates::demanded_job(demand, demanded) else { continue };
                let mut specs = candidates::for_guest(state, home, demanded, &job);
                specs.retain(|spec| !self.requested.contains_key(&spec.attempt));
                applicants.extend(self.applicant(None, specs));
            }
        }
        applicants
    }

    /// None if no request is due.
    fn applicant(
        &self,
        own: Option<Request<'a>>,
        mut specs: Vec<RequestSpec>,
    ) -> Option<Applicant<'a>> {
        let obstacles = &self.reviewed.obstacles;
        specs.retain(|spec| self.is_due(spec));
        let precedence =
            specs.iter().map(|it| obstacles.precedence(&RequestGroup::of(it))).min()?;
        specs.retain(|spec| obstacles.precedence(&RequestGroup::of(spec)) == precedence);
        Some(Applicant { own, precedence, specs })
    }

    fn is_due(&self, spec: &RequestSpec) -> bool {
        let now = self.round.clock.now;
        let failures = &self.engines.failures;
        self.round.state.nodes.get(&spec.engine).is_some_and(|engine| engine.is_ready())
            && failures.of(spec).is_none_or(|it| !it.is_final && now >= it.retry_at)
            && failures.of_group(&RequestGroup::of(spec)).is_none_or(|it| now >= it.retry_at)
            && !self.reviewed.obstacles.must_leave_cluster(spec)
    }

    /// Uses the engine that has the most room. If none has enough, makes room or waits for it.
    fn serve(&mut self, applicant: Applicant<'a>) {
        let Applicant { own, precedence, mut specs } = applicant;
        specs.retain(|spec| {
            self.specs.len() < REQUESTS_MAX
                && self.room.is_open(spec)
                && self.is_allowed(own, precedence, spec)
        });
        specs.retain(|spec| own.is_some() || self.claim_guest_user(precedence, spec));
        specs.sort_by_key(|it| {
            (self.engines.failures.of(it).is_some(), Reverse(self.room.free(it)))
        });
        let chosen = specs
            .iter()
            .find(|spec| self.room.fits(spec))
            .or_else(|| specs.iter().find(|spec| self.room.shortfall(spec) == 0))
            .or_else(|| specs.iter().find(|spec| self.make_room(own, precedence, spec)));
        let Some(spec) = chosen else {
            specs.retain(|spec| self.engines.failures.may_claim(self.round.clock.now, spec));
            specs.iter().for_each(|spec| self.room.close(spec));
            return;
        };
        if self.room.fits(spec) {
            let avoided = self.engines.failures.of(spec).map(|it| it.avoided.clone());
            self.specs.push(RequestSpec { avoided: avoided.unwrap_or_default(), ..spec.clone() });
        }
        self.room.take(spec);
        let Some(own) = own else { return };
        let charge = own.pending.charge.clone().holding(of_request(self.round.state, spec));
        let charge = spec.class.clone().map_or_else(|| charge.clone(), |it| charge.of(it));
        self.reviewed.quota.take(&charge);
        self.reviewed.unblocked_quota.take(&charge);
        self.room.promise(own, spec);
    }

    /// Returns true if the request will fit once the stops are complete.
    fn make_room(
        &mut self,
        own: Option<Request<'a>>,
        precedence: Precedence,
        spec: &RequestSpec,
    ) -> bool {
        if precedence == Precedence::GroupYields {
            return false;
        }
        let blocked = self.blocked_in_the_way(spec);
        let own =
            own.filter(|own| precedence == Precedence::Normal && self.may_preempt(*own, spec));
        if self.room.size_of(&blocked) < self.room.shortfall(spec)
            && !own
                .is_some_and(|own| self.room.preempt(own, spec, &blocked, self.round.checkpoints))
        {
            return false;
        }
        for request in blocked {
            if self.room.shortfall(spec) > 0 {
                self.withdraw_blocked(request);
            }
        }
        true
    }

    /// Returns false while another account has the engine's only guest user. Its requests with an
    /// obstacle then yield, and later guests wait too.
    fn claim_guest_user(&mut self, precedence: Precedence, spec: &RequestSpec) -> bool {
        let state = self.round.state;
        let Some(engine) = engines::find(state, &spec.engine) else { return false };
        if self.awaited_guest_users.contains(&spec.engine) {
            return false;
        }
        if isolation::admits_guest(
            state,
            engine,
            &spec.attempt.home,
            spec.owner.as_deref(),
            &self.specs,
        ) {
            return true;
        }
        if self.engines.failures.may_claim(self.round.clock.now, spec) {
            self.awaited_guest_users.insert(spec.engine.clone());
        }
        for request in self.blocked_in_the_way(spec) {
            if precedence != Precedence::GroupYields && request.spec.user.is_none() {
                self.withdraw_blocked(request);
            }
        }
        false
    }

    /// The requests with an obstacle that count against the same limit, the newest first.
    fn blocked_in_the_way(&self, spec: &RequestSpec) -> Vec<&'a NodeRequest> {
        let state = self.round.state;
        let blocked =
            self.reviewed.blocked.keys().rev().filter_map(|id| state.node_requests.get(id));
        blocked.filter(|request| self.room.is_in_the_way(request, spec)).collect()
    }

    fn withdraw_blocked(&mut self, request: &NodeRequest) {
        let EngineRound { clock, state, .. } = *self.round;
        let why = self.reviewed.blocked.get(&request.id).cloned().unwrap_or_default();
        self.room.withdraw(request);
        self.engines.failures.record(
            clock.now,
            state,
            request,
            RequestFailure::new(FailureKind::Wait, why),
        );
    }

    /// A job that is unlikely to start stops no other.
    fn may_preempt(&self, own: Request<'_>, spec: &RequestSpec) -> bool {
        let EngineRound { clock, state, claiming, capacity, .. } = *self.round;
        let has_waited = clock.now.since(own.pending.since) >= OWN_NODES_SPAN;
        state.version >= ClusterVersion::SHARED_ENGINES
            && self.engines.failures.may_claim(clock.now, spec)
            && !claiming.contains(&own.job.id)
            && (has_waited || !capacity.could_hold(&own.job.placement_spec()))
    }

    /// Checks the quota or the lend rules. Requests with an obstacle count only against jobs that
    /// are likely to have one too.
    fn is_allowed(
        &mut self,
        own: Option<Request<'_>>,
        precedence: Precedence,
        spec: &RequestSpec,
    ) -> bool {
        let counts_blocked = precedence == Precedence::GroupYields;
        let Some(Request { pending, .. }) = own else { return self.may_lend(spec, counts_blocked) };
        let quota =
            if counts_blocked { &self.reviewed.quota } else { &self.reviewed.unblocked_quota };
        let charge = pending.charge.clone().holding(of_request(self.round.state, spec));
        let closed = quota.closed_to(self.round.state, &charge, &pending.spec);
        closed.is_ok_and(|closed| spec.class.as_ref().is_none_or(|it| !closed.contains(it)))
    }

    fn may_lend(&mut self, spec: &RequestSpec, counts_blocked: bool) -> bool {
        let key = (spec.attempt.home.clone(), spec.engine.clone());
        if self.denied.get(&key).is_some_and(|denied| spec.shape.gpus() >= *denied) {
            return false;
        }
        let is_allowed = self.fits_lend_rules(spec, counts_blocked);
        if !is_allowed {
            self.denied.insert(key, spec.shape.gpus());
        }
        is_allowed
    }

    /// True if the lend rules allow these GPUs beside those that are granted or requested. The GPUs
    /// that the engine may still request count as the free ones.
    fn fits_lend_rules(&self, spec: &RequestSpec, counts_blocked: bool) -> bool {
        let EngineRound { clock, state, .. } = *self.round;
        let home = &spec.attempt.home;
        let Some(class) = &spec.class else { return false };
        let is_recalling = state
            .recall_holds
            .iter()
            .any(|(held, it)| class.covers(held) && it.is_active(clock.at));
        let Some(rule) = lend::rule_for(state, home, class).filter(|_| !is_recalling) else {
            return false;
        };
        let mut room = self.room.free(spec);
        let mut ungranted: Vec<&RequestSpec> = self.specs.iter().collect();
        for request in self.requested.values() {
            if !counts_blocked && self.reviewed.blocked.contains_key(&request.id) {
                let yields = self.room.is_in_the_way(request, spec);
                room += if yields { engine_limits::size(state, &request.spec) } else { 0 };
            } else if state.nodes_of(request).flat_map(|it| &it.gpus).all(|it| it.grant.is_none()) {
                ungranted.push(&request.spec);
            }
        }
        let mut requested = GpuCount::ZERO;
        for other in ungranted {
            let class = other.class.as_ref().filter(|_| other.user.is_none());
            if class.is_some_and(|it| lend::counts_against(state, rule, &other.attempt.home, it)) {
                requested = requested.plus(other.shape.gpus());
            }
        }
        let Some(engine) = engines::find(state, &spec.engine) else { return false };
        let free = match LimitUnit::of(state, spec.shape.gpus_per_node) {
            LimitUnit::Gpus => GpuCount(room),
            LimitUnit::Nodes => engine.description.gpus_per_node.times(room),
        };
        let mut budget = LendBudget::of(state, home, |_: &GpuClass| free.plus(requested));
        budget.left(class) >= requested.plus(spec.shape.gpus())
    }
}
