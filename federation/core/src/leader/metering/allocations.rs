//! Measures how long attempts hold their temporary nodes, on the leader's monotonic clock. An
//! allocation counts until its engine has last listed it as running, or one of its agents has last
//! reported.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use federation_state::command::{AllocationTime, Command, CountAllocations};
use federation_state::state::{NodeRequest, State};
use specs::id::NodeRequestId;
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::NodeReport;
use specs::wire::engine::AllocationPhase;

/// The times are committed this often. A change of leader loses the rest.
const COMMIT_INTERVAL: Millis = Millis(15_000);

#[derive(Debug, Clone, Default)]
pub(crate) struct AllocationTimers(BTreeMap<NodeRequestId, AllocationTimer>);

specs::collections!(AllocationTimers: 0);

#[derive(Debug, Clone, Copy)]
struct AllocationTimer {
    held: Millis,
    /// The end of `held`.
    seen_at: Instant,
    has_ended: bool,
}

impl AllocationTimers {
    pub(crate) fn handle_report(&mut self, now: Instant, state: &State, report: &NodeReport) {
        let own = state.nodes.get(&report.node).and_then(|node| state.request_of(node));
        // A delivery holds no GPUs.
        let own = own.filter(|_| !report.is_delivery);
        if let Some(timer) = own.and_then(|request| self.timer(now, state, request)) {
            timer.advance(now);
        }
        // An engine that cannot list its cluster repeats its last listing.
        let Some(engine) = report.engine.as_ref().filter(|_| report.trouble.is_none()) else {
            return;
        };
        for allocation in &engine.allocations {
            let request = state.node_requests.get(&allocation.request);
            let request = request.filter(|request| request.spec.engine == report.node);
            let Some(timer) = request.and_then(|it| self.timer(now, state, it)) else { continue };
            timer.has_ended = allocation.phase == AllocationPhase::Ended;
            if allocation.phase == AllocationPhase::Running {
                timer.advance(now);
            }
        }
    }

    /// Puts the due times before `commands`, because the deletion of a request ends its billing.
    pub(crate) fn poll(&mut self, at: Timestamp, state: &State, commands: &mut Vec<Command>) {
        let mut deleted = BTreeSet::new();
        for command in commands.iter() {
            if let Command::DeleteRequest(delete) = command {
                deleted.insert(delete.request);
            }
        }
        let mut times = Vec::new();
        let mut is_due = false;
        self.0.retain(|id, timer| {
            let meter = state.node_requests.get(id).and_then(|request| request.meter.as_ref());
            let Some(meter) = meter else { return false };
            let is_final =
                deleted.contains(id) || (timer.has_ended && !state.leases.contains(&meter.lease));
            is_due |= timer.held.minus(meter.held) >= COMMIT_INTERVAL;
            times.push(AllocationTime { request: *id, held: timer.held, is_final });
            true
        });
        times.retain(|time| is_due || time.is_final);
        if !times.is_empty() {
            commands.insert(0, Command::CountAllocations(CountAllocations { times, at }));
        }
    }

    fn timer(
        &mut self,
        now: Instant,
        state: &State,
        request: &NodeRequest,
    ) -> Option<&mut AllocationTimer> {
        let meter = request.meter.as_ref()?;
        let held = state.meters.get(&meter.lease).and_then(|it| it.held).unwrap_or(meter.held);
        let first = AllocationTimer { held, seen_at: now, has_ended: false };
        Some(self.0.entry(request.id).or_insert(first))
    }
}

impl AllocationTimer {
    fn advance(&mut self, now: Instant) {
        self.held = self.held.plus(now.since(self.seen_at));
        self.seen_at = self.seen_at.max(now);
    }
}
