//! Checks the network between nodes: before a gang starts, after it has stalled, on request, and
//! periodically for nodes that have failed.
//!
//! ```text
//!   waiting for its nodes ─▶ rounds of pairs ─▶ recording the verdicts ─▶ start, stop or answer
//! ```
//!
//! # Invariants
//! * Only the verdicts against nodes are in the log. A new leader begins each check again.
//! * A node is in at most one running check.
//! * Every check ends, and its gang then starts unless it has a withdrawn node.

mod agents;
mod diagnosis;
mod requests;
mod rounds;
mod selection;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use federation_state::command::{Command, RecordNetworkCheck, StopStalledLease, StopUnstartedGang};
use federation_state::rules::network_faults::{checked_gang_nodes, is_unstarted, withdrawn_member};
use federation_state::state::{Lease, State};
use specs::id::{LeaseId, NodeId, RequestId};
use specs::unit::{Instant, Millis};
use specs::wire::agent::{NodeOrders, NodeReport};
use specs::wire::network_check::{CheckedNode, NetworkVerdict};

use self::agents::{CheckAgents, RESPONSE_LIMIT};
use self::rounds::{CheckRounds, CheckVerdicts};
use self::selection::is_idle;
use super::clock::LeaderClock;

/// The interval between two checks of the idle nodes that have failed one.
const RETEST_INTERVAL: Millis = Millis(300_000);
const HEALTH_CHECK_WAIT_MAX: Millis = Millis(120_000);
/// Bounds the delay after a lost wakeup.
const SHORT_REPORT_INTERVAL: Millis = Millis(250);

#[derive(Debug, Clone, Default)]
pub(crate) struct NetworkChecks {
    agents: CheckAgents,
    checks: BTreeMap<CheckPurpose, NetworkCheck>,
    /// The nodes of the running checks. The value is true if a command uses their GPUs.
    members: BTreeMap<NodeId, bool>,
    /// The gangs of which a node has reported.
    gangs: BTreeMap<LeaseId, GangStart>,
    answers: VecDeque<(RequestId, Vec<CheckedNode>)>,
    verdict_counts: BTreeMap<NetworkVerdict, u64>,
    retested_at: Option<Instant>,
    has_news: bool,
}

specs::collections!(NetworkChecks: agents, checks, members, gangs, answers);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GangStart {
    Held,
    Released,
}

/// Waiting checks get their nodes in this order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum CheckPurpose {
    Stall { lease: LeaseId, limit: Millis },
    Start(LeaseId),
    Request(RequestId),
    Retest,
}

#[derive(Debug, Clone)]
struct NetworkCheck {
    nodes: Vec<NodeId>,
    /// The nodes that take part, including the added partners.
    members: Vec<NodeId>,
    since: Instant,
    stage: CheckStage,
}

#[derive(Debug, Clone)]
enum CheckStage {
    Waiting,
    Running(CheckRounds),
    /// The members stay taken, so that the next check sees these verdicts.
    Recording(CheckVerdicts),
}

impl CheckPurpose {
    fn lease(&self) -> Option<LeaseId> {
        match self {
            Self::Stall { lease, .. } | Self::Start(lease) => Some(*lease),
            Self::Request(_) | Self::Retest => None,
        }
    }
}

impl NetworkChecks {
    pub(super) fn new(reign: u64) -> Self {
        Self { agents: CheckAgents::new(reign), ..Self::default() }
    }

    /// Forgets all checks.
    pub(super) fn restarted(&self) -> Self {
        Self { agents: self.agents.restarted(), ..Self::default() }
    }

    pub(super) fn handle_report(&mut self, now: Instant, state: &State, report: &NodeReport) {
        self.has_news |= self.agents.handle_report(state, report);
        for lease in state.leases_of(&report.node).filter(|lease| lease.parts.len() > 1) {
            // A stop is only free of charge while no node has been told to start.
            let may_run = self.agents.is_unable(&report.node)
                || report.attempts.iter().any(|attempt| attempt.lease == lease.id);
            let is_new = !self.gangs.contains_key(&lease.id);
            if may_run || (is_new && !self.needs_check(now, state, lease)) {
                self.gangs.insert(lease.id, GangStart::Released);
            } else if is_new {
                self.gangs.insert(lease.id, GangStart::Held);
                self.enqueue(now, CheckPurpose::Start(lease.id), nodes_of(lease));
            }
        }
    }

    /// Returns the stop if the attempt gets no check before it.
    pub(super) fn handle_stall(
        &mut self,
        now: Instant,
        state: &State,
        stop: StopStalledLease,
    ) -> Option<Command> {
        let lease = state.leases.get(&stop.lease)?;
        if lease.parts.len() < 2 || checked_gang_nodes(state).is_none() || !self.can_check(lease) {
            return Some(Command::StopStalledLease(stop));
        }
        self.enqueue(
            now,
            CheckPurpose::Stall { lease: lease.id, limit: stop.limit },
            nodes_of(lease),
        );
        None
    }

    /// Adds the node's pair, and removes the launches that have to wait.
    pub(super) fn complete_orders(&self, state: &State, orders: &mut NodeOrders) {
        let Some(agent) = self.agents.by_node.get(&orders.node).filter(|it| it.report.is_some())
        else {
            return;
        };
        orders.pair.clone_from(&agent.order);
        let runs_command = self.members.get(&orders.node) == Some(&true);
        let mut reports_soon = orders.pair.is_some() && orders.spread == Millis::ZERO;
        for order in orders.leases.iter_mut().filter(|order| order.launch.is_some()) {
            let start = self.gangs.get(&order.lease);
            // The lease is newer than the report.
            let is_unseen = start.is_none()
                && state.leases.get(&order.lease).is_some_and(|lease| is_large(state, lease));
            reports_soon |= is_unseen;
            if runs_command || is_unseen || start == Some(&GangStart::Held) {
                order.launch = None;
            }
        }
        if reports_soon && !(Millis(1)..SHORT_REPORT_INTERVAL).contains(&orders.report_after) {
            orders.report_after = SHORT_REPORT_INTERVAL;
        }
    }

    pub(super) fn take_wakeups(&mut self) -> BTreeSet<NodeId> {
        core::mem::take(&mut self.agents.wakeups)
    }

    /// Forgets ended gangs and removed nodes, and begins the periodic check.
    pub(super) fn review(&mut self, now: Instant, state: &State) {
        self.gangs.retain(|lease, _| *lease > state.last_lease || state.leases.contains(lease));
        if self.agents.by_node.len() > state.nodes.len() {
            self.agents.by_node.retain(|node, _| state.nodes.contains(node));
        }
        if now.since(*self.retested_at.get_or_insert(now)) < RETEST_INTERVAL {
            return;
        }
        self.retested_at = Some(now);
        let failed = state.nodes.values().filter(|node| {
            node.failed_check().is_some() && !node.draining && is_idle(state, &node.id)
        });
        let nodes: Vec<NodeId> = failed.map(|node| node.id.clone()).collect();
        if !nodes.is_empty() && checked_gang_nodes(state).is_some() {
            self.enqueue(now, CheckPurpose::Retest, nodes);
        }
    }

    pub(super) fn poll(&mut self, clock: LeaderClock, state: &State, commands: &mut Vec<Command>) {
        let mut checks = core::mem::take(&mut self.checks);
        checks.retain(|purpose, check| {
            // A report can be handled at a later state than this one.
            if purpose.lease().is_some_and(|lease| lease > state.last_lease) {
                return true;
            }
            let goes_on = !self.is_obsolete(state, purpose, check)
                && self.advance(clock, state, purpose, check, commands);
            if !goes_on {
                self.end(state, purpose, check);
            }
            goes_on
        });
        self.checks = checks;
    }

    fn can_check(&self, lease: &Lease) -> bool {
        !lease.parts.iter().any(|part| self.agents.is_unable(&part.node))
    }

    fn needs_check(&self, now: Instant, state: &State, lease: &Lease) -> bool {
        if !is_large(state, lease) || !is_unstarted(lease) || !self.can_check(lease) {
            return false;
        }
        withdrawn_member(state, lease).is_some()
            || lease.parts.iter().any(|part| self.members.contains_key(&part.node))
            || !self.unchecked(now, state, &nodes_of(lease)).is_empty()
    }

    fn enqueue(&mut self, now: Instant, purpose: CheckPurpose, nodes: Vec<NodeId>) {
        let unheard = nodes.iter().filter(|node| !self.agents.by_node.contains_key(*node));
        self.agents.wakeups.extend(unheard.cloned());
        self.checks.entry(purpose).or_insert(NetworkCheck {
            nodes,
            members: Vec::new(),
            since: now,
            stage: CheckStage::Waiting,
        });
        self.has_news = true;
    }

    fn is_obsolete(&self, state: &State, purpose: &CheckPurpose, check: &NetworkCheck) -> bool {
        let lease =
            purpose.lease().and_then(|id| state.leases.get(&id)).filter(|it| it.stop.is_none());
        match purpose {
            CheckPurpose::Stall { .. } => lease.is_none(),
            CheckPurpose::Start(id) => {
                !self.is_held(*id)
                    || lease.is_none_or(|it| !is_large(state, it) || !is_unstarted(it))
            }
            CheckPurpose::Request(_) => false,
            // A retest delays no job.
            CheckPurpose::Retest => check.members.iter().any(|node| self.delays_job(state, node)),
        }
    }

    /// Returns false once the check is complete.
    fn advance(
        &mut self,
        clock: LeaderClock,
        state: &State,
        purpose: &CheckPurpose,
        check: &mut NetworkCheck,
        commands: &mut Vec<Command>,
    ) -> bool {
        if matches!(check.stage, CheckStage::Waiting) && self.can_begin(clock.now, state, check) {
            let rounds = self.select(clock.now, state, purpose, &check.nodes);
            check.members = rounds.diagnosis.members.iter().map(|it| it.node.clone()).collect();
            let uses_command = rounds.command_limit.is_some();
            self.members.extend(check.members.iter().map(|node| (node.clone(), uses_command)));
            check.stage = CheckStage::Running(rounds);
        }
        if let CheckStage::Running(rounds) = &mut check.stage
            && let Some(verdicts) = rounds.poll(clock, state, &mut self.agents)
        {
            for row in &verdicts.rows {
                *self.verdict_counts.entry(row.verdict).or_default() += 1;
            }
            check.stage = CheckStage::Recording(verdicts);
        }
        let CheckStage::Recording(CheckVerdicts { rows, unrecorded }) = &mut check.stage else {
            return true;
        };
        unrecorded.retain(|verdict| {
            let node = state.nodes.get(&verdict.node);
            node.is_some_and(|node| node.failed_check() != verdict.failure.as_ref())
        });
        if !unrecorded.is_empty() {
            let verdicts = unrecorded.clone();
            commands
                .push(Command::RecordNetworkCheck(RecordNetworkCheck { verdicts, at: clock.at }));
            return true;
        }
        match *purpose {
            CheckPurpose::Stall { lease, limit } => {
                commands.push(Command::StopStalledLease(StopStalledLease { lease, limit }))
            }
            CheckPurpose::Start(lease) => {
                if state.leases.get(&lease).and_then(|it| withdrawn_member(state, it)).is_some() {
                    commands.push(Command::StopUnstartedGang(StopUnstartedGang { lease }));
                    return true;
                }
            }
            CheckPurpose::Request(ref id) => self.answer(state, id, &check.nodes, rows),
            CheckPurpose::Retest => {}
        }
        false
    }

    fn can_begin(&self, now: Instant, state: &State, check: &NetworkCheck) -> bool {
        let waited = now.since(check.since);
        check.nodes.iter().all(|id| {
            let is_ready = match self.agents.by_node.get(id) {
                Some(agent) => !agent.awaits_health_check || waited >= HEALTH_CHECK_WAIT_MAX,
                None => waited >= RESPONSE_LIMIT,
            };
            !self.members.contains_key(id)
                && (is_ready || state.nodes.get(id).is_none_or(|node| node.suspicion.is_some()))
        })
    }

    fn end(&mut self, state: &State, purpose: &CheckPurpose, check: &NetworkCheck) {
        if let CheckStage::Running(rounds) = &check.stage {
            rounds.cancel(&mut self.agents);
        }
        for node in &check.members {
            if self.members.remove(node) == Some(true) {
                self.agents.wakeups.insert(node.clone());
            }
        }
        // A stopped gang stays held, because orders can be read from an earlier state.
        if let CheckPurpose::Start(lease) = purpose
            && state.leases.get(lease).is_some_and(|it| it.stop.is_none())
        {
            self.gangs.insert(*lease, GangStart::Released);
            self.agents.wakeups.extend(check.nodes.iter().cloned());
        }
    }
}

fn is_large(state: &State, lease: &Lease) -> bool {
    checked_gang_nodes(state).is_some_and(|nodes| lease.spec.nodes >= nodes.max(2))
}

fn nodes_of(lease: &Lease) -> Vec<NodeId> {
    lease.parts.iter().map(|part| part.node.clone()).collect()
}
