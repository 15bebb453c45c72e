//! Frees room within the limits of engines: it withdraws requests, recalls guests and preempts jobs.
//!
//! Nothing is reserved between rounds. Each round gives the room that is being released to the
//! waiting jobs in the same order, so no job stops more than it needs.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;

use federation_state::apply::preemption::{PreemptionCase, StopsUnderWay, VICTIMS_MAX};
use federation_state::command::{AttemptKey, CloseRequest, Command, PreemptJobs, RecallGuests};
use federation_state::rules::engine_limits::{self, EngineLimit};
use federation_state::rules::{engines, recall};
use federation_state::state::{Lease, NodeRequest, RecallReason, RequestSpec, State};
use specs::id::{GpuClass, NodeRequestId};
use specs::unit::Timestamp;

use crate::leader::nodes::checkpoints::CheckpointTimes;
use crate::leader::placement::pending_jobs::Request;

/// What is left of the engines' limits in one scheduling round.
pub(super) struct EngineRoom<'a> {
    state: &'a State,
    at: Timestamp,
    free: BTreeMap<EngineLimit, u32>,
    /// What the requests take that have ended or are being stopped.
    releasing: BTreeMap<EngineLimit, u32>,
    /// The requests that count in `releasing`.
    released: BTreeSet<NodeRequestId>,
    /// The limits that a job waits for. Later jobs get nothing, so that they cannot starve it.
    closed: BTreeSet<EngineLimit>,
    stops: Option<StopsUnderWay>,
    pub commands: Vec<Command>,
}

/// A request that may have to give up its room.
struct RoomHolder<'a> {
    request: &'a NodeRequest,
    lease: Option<&'a Lease>,
    size: u32,
    cost: RoomHolderCost,
}

/// The lowest is stopped first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RoomHolderCost {
    is_running: bool,
    /// None for a guest.
    priority: Option<u32>,
    lost_work: u64,
    age: Reverse<NodeRequestId>,
}

impl<'a> EngineRoom<'a> {
    /// `closing` has the requests that this round closes.
    pub(super) fn new(state: &'a State, at: Timestamp, closing: &BTreeSet<NodeRequestId>) -> Self {
        let mut room = Self {
            state,
            at,
            free: engine_limits::remaining(state),
            releasing: BTreeMap::new(),
            released: BTreeSet::new(),
            closed: BTreeSet::new(),
            stops: None,
            commands: Vec::new(),
        };
        for request in state.node_requests.values().filter(|request| !request.has_ended) {
            let is_ending =
                request.is_closed && state.lease_on(request).is_none_or(|it| it.stop.is_some());
            if is_ending || closing.contains(&request.id) {
                room.release(request);
            }
        }
        room
    }

    pub(super) fn is_open(&self, spec: &RequestSpec) -> bool {
        !self.closed.contains(&EngineLimit::of(self.state, spec))
    }

    pub(super) fn close(&mut self, spec: &RequestSpec) {
        self.closed.insert(EngineLimit::of(self.state, spec));
    }

    pub(super) fn free(&self, spec: &RequestSpec) -> u32 {
        self.free.get(&EngineLimit::of(self.state, spec)).copied().unwrap_or_default()
    }

    pub(super) fn fits(&self, spec: &RequestSpec) -> bool {
        self.free(spec) >= engine_limits::size(self.state, spec)
    }

    /// What the request lacks once the room that is being released is free.
    pub(super) fn shortfall(&self, spec: &RequestSpec) -> u32 {
        let releasing = self.releasing.get(&EngineLimit::of(self.state, spec)).unwrap_or(&0);
        engine_limits::size(self.state, spec).saturating_sub(self.free(spec) + releasing)
    }

    /// Takes free room, and then room that is being released.
    pub(super) fn take(&mut self, spec: &RequestSpec) {
        let limit = EngineLimit::of(self.state, spec);
        let size = engine_limits::size(self.state, spec);
        let free = self.free(spec);
        self.free.insert(limit.clone(), free.saturating_sub(size));
        let releasing = self.releasing.entry(limit).or_default();
        *releasing = releasing.saturating_sub(size.saturating_sub(free));
    }

    /// True if closing `request` would give `spec` more room.
    pub(super) fn is_in_the_way(&self, request: &NodeRequest, spec: &RequestSpec) -> bool {
        !request.has_ended
            && !self.released.contains(&request.id)
            && EngineLimit::of(self.state, &request.spec) == EngineLimit::of(self.state, spec)
    }

    pub(super) fn withdraw(&mut self, request: &NodeRequest) {
        self.release(request);
        self.commands.push(Command::CloseRequest(CloseRequest {
            request: request.id,
            excluded: Vec::new(),
        }));
    }

    /// Counts the GPUs of a waiting job against its account's guarantee.
    pub(super) fn promise(&mut self, waiting: Request<'_>, spec: &RequestSpec) {
        if let Some(class) = &spec.class {
            self.stops().promise(waiting.job, &waiting.pending.spec, class);
        }
    }

    /// Stops the cheapest guests and jobs that free enough room together with the `blocked`
    /// requests. Returns false if there are none.
    pub(super) fn preempt(
        &mut self,
        waiting: Request<'_>,
        spec: &RequestSpec,
        blocked: &[&NodeRequest],
        checkpoints: &CheckpointTimes,
    ) -> bool {
        let Some(class) = &self.leased_class(spec) else { return false };
        let Some(victims) = self.victims(waiting, spec, blocked, checkpoints) else { return false };
        let Self { state, at, .. } = *self;
        let job = waiting.job;
        let mut attempts = Vec::new();
        let mut guests = Vec::new();
        for RoomHolder { request, lease, .. } in victims {
            let Some(lease) = lease else {
                self.withdraw(request);
                continue;
            };
            self.release(request);
            let Some(victim) = state.jobs.get(&lease.job).filter(|_| state.is_own(&lease.home))
            else {
                guests.push(lease.id);
                continue;
            };
            self.stops().lose(victim, lease, class);
            attempts.push(AttemptKey { job: lease.job, epoch: lease.epoch });
        }
        if !guests.is_empty() {
            self.commands.push(Command::RecallGuests(RecallGuests {
                reason: RecallReason::OwnJob,
                stopped: guests,
                ending: Vec::new(),
                nodes: Vec::new(),
                job: Some(job.id),
                at,
            }));
        }
        if !attempts.is_empty() {
            self.commands.push(Command::PreemptJobs(PreemptJobs {
                job: job.id,
                after: job.epoch,
                times: job.room_made(),
                class: class.clone(),
                victims: attempts,
                at,
            }));
        }
        true
    }

    fn victims(
        &mut self,
        waiting: Request<'_>,
        spec: &RequestSpec,
        blocked: &[&NodeRequest],
        checkpoints: &CheckpointTimes,
    ) -> Option<Vec<RoomHolder<'a>>> {
        let Self { state, at, .. } = *self;
        let Request { job, pending } = waiting;
        let stops = self.stops().clone();
        let mut case =
            PreemptionCase::new(state, job, &pending.spec, &self.leased_class(spec)?, stops, at)?;
        let requests = state.node_requests.values().filter(|it| self.is_in_the_way(it, spec));
        let blocked_ids: BTreeSet<_> = blocked.iter().map(|request| request.id).collect();
        let requests = requests.filter(|request| !blocked_ids.contains(&request.id));
        let mut holders: Vec<_> = requests.map(|it| self.holder(it, checkpoints)).collect();
        holders.sort_by_key(|holder| holder.cost);
        let shortfall = self.shortfall(spec);
        let mut victims = Vec::new();
        let mut freed = self.size_of(blocked);
        for holder in holders {
            if freed >= shortfall || victims.len() == VICTIMS_MAX {
                break;
            }
            match holder.lease {
                None if holder.cost.priority < Some(pending.spec.priority) => {}
                Some(lease) if !state.is_own(&lease.home) && recall::is_recallable(lease, at) => {}
                Some(lease) if case.may_stop(lease) => case.stop(lease),
                Some(_) | None => continue,
            }
            freed += holder.size;
            victims.push(holder);
        }
        // A large victim can make cheaper ones unnecessary.
        let mut excess = freed.checked_sub(shortfall)?;
        for index in (0..victims.len()).rev() {
            if victims[index].size <= excess {
                excess -= victims.remove(index).size;
            }
        }
        Some(victims)
    }

    pub(super) fn size_of(&self, requests: &[&NodeRequest]) -> u32 {
        requests.iter().map(|request| engine_limits::size(self.state, &request.spec)).sum()
    }

    /// The class that the engine's jobs run on. It may name a size that the declared class omits.
    fn leased_class(&self, spec: &RequestSpec) -> Option<GpuClass> {
        let state = self.state;
        let declared = spec.class.as_ref()?;
        let mut leases = state.requests_at(&spec.engine).filter_map(|it| state.lease_on(it));
        Some(leases.find_map(|lease| recall::class_of(state, lease)).unwrap_or(declared).clone())
    }

    fn holder(&self, request: &'a NodeRequest, checkpoints: &CheckpointTimes) -> RoomHolder<'a> {
        let state = self.state;
        let lease = state.lease_on(request);
        let priority = match lease {
            Some(lease) => state.is_own(&lease.home).then_some(lease.spec.priority),
            None => engines::waiting_job(state, &request.spec.attempt).map(|it| it.spec().priority),
        };
        let cost = RoomHolderCost {
            is_running: lease.is_some(),
            priority,
            lost_work: lease.map_or(0, |it| recall::lost_work(it, self.at, checkpoints.of(it))),
            age: Reverse(request.id),
        };
        RoomHolder { request, lease, size: engine_limits::size(state, &request.spec), cost }
    }

    fn release(&mut self, request: &NodeRequest) {
        self.released.insert(request.id);
        let limit = EngineLimit::of(self.state, &request.spec);
        *self.releasing.entry(limit).or_default() += engine_limits::size(self.state, &request.spec);
    }

    fn stops(&mut self) -> &mut StopsUnderWay {
        self.stops.get_or_insert_with(|| StopsUnderWay::of(self.state))
    }
}
