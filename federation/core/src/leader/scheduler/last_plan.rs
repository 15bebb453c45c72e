//! Detects whether a new plan could differ from the last one.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;

use federation_state::state::charge::{GpuUse, UseKey};
use federation_state::state::index::{DrawKey, QueueEntry, QueueKey};
use federation_state::state::table::{Index, Table};
use federation_state::state::{BorrowedGrant, BorrowedGrantKey, Node, Peer, Peering, State};
use specs::id::{AccountId, NodeId, ReservationName, Revision, SiteId};
use specs::quota::Quota;
use specs::site::SiteSpec;
use specs::unit::{GpuCount, Instant, Millis};

use crate::leader::placement::plan::Plan;
use crate::leader::queue::job_groups::{GroupId, JobGroups};

/// A plan is repeated after this long even if its inputs are unchanged, because waiting jobs become
/// eligible for peers with time. That plan also asks peers for the jobs that caused none.
const REPLAN_INTERVAL: Millis = Millis(200);

/// The tables that the last plan was made from. They are held only to be compared.
#[derive(Debug, Clone)]
pub(crate) struct LastPlan {
    made_at: Instant,
    /// The plan did not reach the end of the queue. A new job waits behind the unvisited ones, so
    /// a change of the queue alone needs no new plan.
    is_partial: bool,
    /// The groups with a job that did not fit.
    waiting: BTreeSet<GroupId>,
    site: Option<Arc<SiteSpec>>,
    queue: Index<QueueKey, QueueEntry>,
    nodes: Table<NodeId, Node>,
    peers: Table<SiteId, Peer>,
    peerings: Table<SiteId, Peering>,
    held: Table<BorrowedGrantKey, BorrowedGrant>,
    drawn: Index<DrawKey, GpuCount>,
    quotas: Table<AccountId, Quota>,
    used: Index<UseKey, GpuUse>,
    running: Index<Revision, u32>,
    reserved: Index<(NodeId, ReservationName), ()>,
}

impl LastPlan {
    pub(crate) fn new(now: Instant, state: &State, plan: &Plan) -> Self {
        Self {
            made_at: now,
            is_partial: plan.is_partial,
            waiting: plan.waiting_groups.clone(),
            site: state.site.clone(),
            queue: state.queue.clone(),
            nodes: state.nodes.clone(),
            peers: state.peers.clone(),
            peerings: state.peerings.clone(),
            held: state.held.clone(),
            drawn: state.drawn.clone(),
            quotas: state.quotas.clone(),
            used: state.used.clone(),
            running: state.running.clone(),
            reserved: state.reserved.clone(),
        }
    }

    /// True if a new plan would place no other jobs.
    pub(crate) fn is_current(&mut self, now: Instant, state: &State, groups: &JobGroups) -> bool {
        self.has_same_capacity(now, state)
            && (self.is_partial || self.absorb_arrivals(state, groups))
    }

    /// True if this plan is recent, and found more waiting jobs than it could visit.
    pub(crate) fn has_backlog(&self, now: Instant) -> bool {
        self.is_partial && self.is_recent(now)
    }

    /// Records a round that has only placed jobs of the backlog. The next complete round stays due.
    pub(crate) fn follow(&mut self, state: &State) {
        *self = Self::new(self.made_at, state, &Plan { is_partial: true, ..Plan::default() });
    }

    fn is_recent(&self, now: Instant) -> bool {
        now.since(self.made_at) < REPLAN_INTERVAL
    }

    /// True if the queue has only gained jobs that equal ones that did not fit.
    fn absorb_arrivals(&mut self, state: &State, groups: &JobGroups) -> bool {
        let mut are_equal = true;
        state.queue.diff(&self.queue, |key, queued| {
            are_equal = are_equal
                && queued.is_some()
                && groups.group_for(state, key).is_some_and(|it| self.waiting.contains(&it));
        });
        if are_equal {
            self.queue = state.queue.clone();
        }
        are_equal
    }

    fn has_same_capacity(&self, now: Instant, state: &State) -> bool {
        self.is_recent(now)
            && self.site == state.site
            && self.nodes.is_same(&state.nodes)
            && self.peers.is_same(&state.peers)
            && self.peerings.is_same(&state.peerings)
            && self.held.is_same(&state.held)
            && self.drawn.is_same(&state.drawn)
            && self.quotas.is_same(&state.quotas)
            && self.used.is_same(&state.used)
            && self.running.is_same(&state.running)
            && self.reserved.is_same(&state.reserved)
    }
}
