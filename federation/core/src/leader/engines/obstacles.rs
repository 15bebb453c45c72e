//! The requests that cannot start, and the requests that wait behind them in a cluster.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use federation_state::state::{NodeRequest, RequestSpec};
use specs::id::{NodeId, NodeRequestId};
use specs::unit::{Instant, Millis};
use specs::wire::engine::{AllocationPhase, AllocationReport, Obstacle};

use super::failures::{
    EngineUser, FailureKind, Failures, RequestFailure, RequestGroup, YIELD_SPAN,
};

/// How long a request with an obstacle may hold machines while another waits in the cluster.
const CONTENDED_HOLD_SPAN: Millis = Millis(5_000);
/// The same while none waits. An autoscaler needs this time for the rest of a gang.
const HOLD_SPAN: Millis = Millis(180_000);
/// The same without pods, where only an agent reports an obstacle. After an outage of the site, the
/// agent needs this time to enrol.
const AGENT_HOLD_SPAN: Millis = Millis(20_000);

/// The order in which waiting jobs get requests. The queue order applies within each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Precedence {
    Normal,
    /// Another request of its user has just met an obstacle, or failed.
    UserYields,
    /// A request of its group has an obstacle, or has just failed.
    GroupYields,
}

/// The obstacles at the start of a scheduling round.
#[derive(Debug, Default)]
pub(super) struct Obstacles {
    users: BTreeSet<EngineUser>,
    groups: BTreeSet<RequestGroup>,
    /// The groups with a request that waits in the cluster, except those in `wasteful`.
    pending: BTreeMap<NodeId, BTreeSet<RequestGroup>>,
    /// The groups that have recently held machines without using them.
    wasteful: BTreeSet<RequestGroup>,
    /// The oldest request of each engine that has only some of its machines.
    oldest_partial: BTreeMap<NodeId, NodeRequestId>,
}

impl Obstacles {
    pub(super) fn new(now: Instant, failures: &Failures) -> Self {
        let groups: BTreeSet<RequestGroup> = failures.yielding_groups(now).cloned().collect();
        let wasteful =
            groups.iter().filter(|it| failures.has_held_machines(now, it)).cloned().collect();
        Self {
            users: failures.yielding_users(now).cloned().collect(),
            groups,
            wasteful,
            ..Self::default()
        }
    }

    /// Takes the open requests, the oldest first.
    pub(super) fn add(
        &mut self,
        request: &NodeRequest,
        allocation: Option<&AllocationReport>,
        blocked_for: Millis,
    ) {
        let engine = &request.spec.engine;
        let group = RequestGroup::of(&request.spec);
        let obstacle = allocation.and_then(|allocation| allocation.obstacle);
        // A lasting obstacle affects only its own group.
        let is_recent = blocked_for < YIELD_SPAN;
        if obstacle.is_some() {
            self.users.extend(is_recent.then(|| group.user.clone()));
            self.groups.insert(group.clone());
        }
        if obstacle == Some(Obstacle::Partial) {
            self.oldest_partial.entry(engine.clone()).or_insert(request.id);
        }
        let is_pending = allocation.is_none_or(|it| it.phase == AllocationPhase::Pending);
        if is_pending && is_recent && !self.wasteful.contains(&group) {
            self.pending.entry(engine.clone()).or_default().insert(group);
        }
    }

    pub(super) fn precedence(&self, group: &RequestGroup) -> Precedence {
        if self.groups.contains(group) {
            return Precedence::GroupYields;
        }
        if self.users.contains(&group.user) { Precedence::UserYields } else { Precedence::Normal }
    }

    /// True if the request is likely to take machines that it cannot use from one that waits.
    pub(super) fn must_leave_cluster(&self, spec: &RequestSpec) -> bool {
        !self.wasteful.is_empty()
            && self.pending.contains_key(&spec.engine)
            && self.wasteful.contains(&RequestGroup::of(spec))
    }

    /// The failure of a request whose obstacle has lasted for `span`; none if it may stay.
    pub(super) fn failure(
        &self,
        request: &NodeRequest,
        allocation: &AllocationReport,
        span: Millis,
    ) -> Option<RequestFailure> {
        let obstacle = allocation.obstacle?;
        let has_failed = match allocation.phase {
            AllocationPhase::Ended => true,
            // The avoided machines may be the obstacle.
            AllocationPhase::Pending => {
                obstacle == Obstacle::Stalled && !request.spec.avoided.is_empty()
            }
            AllocationPhase::Running if self.is_contended(request) => span >= CONTENDED_HOLD_SPAN,
            AllocationPhase::Running
                if request.spec.pod.is_none() && obstacle == Obstacle::Stalled =>
            {
                span >= AGENT_HOLD_SPAN
            }
            AllocationPhase::Running => span >= HOLD_SPAN,
        };
        let held_machines = allocation.phase == AllocationPhase::Running;
        let kind = match obstacle {
            Obstacle::Permanent => FailureKind::Permanent,
            Obstacle::Stalled if held_machines => FailureKind::Stall,
            Obstacle::Stalled => FailureKind::Submission,
            Obstacle::Limit | Obstacle::Partial => FailureKind::Wait,
        };
        (has_failed || kind == FailureKind::Permanent).then(|| RequestFailure {
            held_machines,
            machines: if kind == FailureKind::Stall {
                allocation.machines.clone()
            } else {
                Vec::new()
            },
            ..RequestFailure::new(kind, allocation.detail.clone())
        })
    }

    /// The newer gang yields if two hold each other's machines.
    fn is_contended(&self, request: &NodeRequest) -> bool {
        let engine = &request.spec.engine;
        let own = RequestGroup::of(&request.spec);
        self.pending.get(engine).into_iter().flatten().any(|group| *group != own)
            || self.oldest_partial.get(engine).is_some_and(|oldest| *oldest < request.id)
    }
}
