//! What the leader knows of each agent's part in network checks, and the course of one pair.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use federation_state::state::State;
use specs::codec::Blob;
use specs::id::{Incarnation, NodeId};
use specs::unit::{Instant, Millis};
use specs::wire::agent::NodeReport;
use specs::wire::failure::truncate_description;
use specs::wire::network_check::{
    EXCHANGE_LIMIT, NetworkCheckReport, PairEnd, PairId, PairOrder, PairResult, PairStatus,
};

/// An agent that has not responded for this long is left out.
pub(super) const RESPONSE_LIMIT: Millis = Millis(10_000);
/// A node is not checked again before a gang within this time.
const RECENT: Millis = Millis(3_600_000);
/// No agent can make a pair last longer than this.
const COMMAND_LIMIT_MAX: Millis = Millis(1_800_000);

#[derive(Debug, Clone, Default)]
pub(super) struct CheckAgents {
    reign: u64,
    last_pair: u64,
    pub(super) by_node: BTreeMap<NodeId, CheckAgent>,
    pub(super) wakeups: BTreeSet<NodeId>,
}

specs::collections!(CheckAgents: by_node, wakeups);

#[derive(Debug, Clone, Default)]
pub(super) struct CheckAgent {
    incarnation: Incarnation,
    /// None if it takes no part.
    pub(super) report: Option<NetworkCheckReport>,
    /// The last speed that it has reported.
    pub(super) link_megabits: u32,
    /// The number of its reports.
    reports: u64,
    /// It pulls an image, or transfers files.
    pub(super) has_transfers: bool,
    /// Its command has to wait for the health check between two jobs.
    pub(super) awaits_health_check: bool,
    pub(super) order: Option<PairOrder>,
    /// When a check last ended without blaming it.
    pub(super) checked_at: Option<Instant>,
    /// Present if that check was undecided.
    pub(super) doubt: Option<String>,
}

/// A pair whose agents have their orders.
#[derive(Debug, Clone)]
pub(super) struct OpenPair {
    id: PairId,
    pub(super) members: [usize; 2],
    pub(super) nodes: [NodeId; 2],
    time_limit: Millis,
    deadline: Instant,
    has_port: bool,
    /// The numbers of the agents' reports when the first failure was seen.
    reports_at_failure: Option<[u64; 2]>,
}

pub(super) enum PairProgress {
    Running,
    /// The agent with this rank has not responded.
    Silent(usize),
    Ended(PairResult),
}

impl CheckAgents {
    pub(super) fn new(reign: u64) -> Self {
        Self { reign, ..Self::default() }
    }

    /// Forgets all agents, but uses no id again.
    pub(super) fn restarted(&self) -> Self {
        Self { last_pair: self.last_pair, ..Self::new(self.reign) }
    }

    /// Returns true if the report may advance a pair.
    pub(super) fn handle_report(&mut self, state: &State, report: &NodeReport) -> bool {
        let agent = self.by_node.entry(report.node.clone()).or_default();
        if agent.incarnation != report.incarnation {
            *agent = CheckAgent { incarnation: report.incarnation, ..CheckAgent::default() };
        }
        // A tenant controls the agent of a temporary node, and must not blame other nodes.
        let is_permanent = state.nodes.get(&report.node).is_some_and(|node| node.is_permanent());
        agent.report = report.network_check.clone().filter(|_| is_permanent);
        agent.reports += 1;
        if let Some(speed @ 1..) = agent.report.as_ref().map(|it| it.link_megabits) {
            agent.link_megabits = speed;
        }
        agent.awaits_health_check = report.cleared_through.is_some()
            && agent.report.as_ref().is_some_and(|it| it.command_limit.is_some())
            && report.activity.is_empty();
        agent.has_transfers = !report.images.is_empty()
            || !report.pending_files.is_empty()
            || report.input_cache.iter().flat_map(|it| &it.fills).any(|fill| !fill.has_failed);
        agent.order.is_some()
    }

    pub(super) fn report(&self, node: &NodeId) -> Option<&NetworkCheckReport> {
        self.by_node.get(node)?.report.as_ref()
    }

    /// True if the agent has reported that it takes no part.
    pub(super) fn is_unable(&self, node: &NodeId) -> bool {
        self.by_node.get(node).is_some_and(|agent| agent.report.is_none())
    }

    pub(super) fn command_limit(&self, node: &NodeId) -> Option<Millis> {
        Some(self.report(node)?.command_limit?.min(COMMAND_LIMIT_MAX))
    }

    pub(super) fn was_checked(&self, now: Instant, node: &NodeId) -> bool {
        let checked_at = self.by_node.get(node).and_then(|agent| agent.checked_at);
        checked_at.is_some_and(|at| now.since(at) < RECENT)
    }

    /// `command_limit` is none for the built-in exchange.
    pub(super) fn open(
        &mut self,
        now: Instant,
        state: &State,
        members: [usize; 2],
        nodes: [NodeId; 2],
        command_limit: Option<Millis>,
    ) -> OpenPair {
        self.last_pair += 1;
        let id = PairId { reign: self.reign, number: self.last_pair };
        let hosts = nodes
            .each_ref()
            .map(|id| state.nodes.get(id).map(|node| node.address.clone()).unwrap_or_default());
        for (rank, node) in (0..).zip(&nodes) {
            let order = PairOrder {
                id,
                // The controller derives it from the site's key.
                key: Blob::default(),
                hosts: hosts.to_vec(),
                rank,
                port: 0,
                uses_command: command_limit.is_some(),
            };
            self.change_order(node, |current| *current = Some(order));
        }
        OpenPair {
            id,
            members,
            nodes,
            time_limit: command_limit.unwrap_or(EXCHANGE_LIMIT),
            deadline: now.after(RESPONSE_LIMIT),
            has_port: false,
            reports_at_failure: None,
        }
    }

    pub(super) fn close(&mut self, pair: &OpenPair) {
        for node in &pair.nodes {
            self.change_order(node, |order| *order = None);
        }
    }

    pub(super) fn poll_pair(&mut self, now: Instant, pair: &mut OpenPair) -> PairProgress {
        if let Some(result) = self.result(pair) {
            return PairProgress::Ended(result);
        }
        let ports = pair.nodes.each_ref().map(|node| Some(self.status(pair.id, node)?.port));
        if let [Some(port @ 1..), Some(_)] = ports
            && !pair.has_port
        {
            pair.has_port = true;
            pair.deadline = now.after(pair.time_limit).after(RESPONSE_LIMIT);
            for node in &pair.nodes {
                self.change_order(node, |order| order.iter_mut().for_each(|it| it.port = port));
            }
        }
        if now < pair.deadline {
            return PairProgress::Running;
        }
        match ports.iter().position(Option::is_none) {
            Some(rank) => PairProgress::Silent(rank),
            None => {
                PairProgress::Ended(without_rate(PairEnd::Inconclusive, "an agent reported none"))
            }
        }
    }

    /// A failure counts once the partner has shown that its agent still runs the check.
    fn result(&mut self, pair: &mut OpenPair) -> Option<PairResult> {
        let agents = [self.by_node.get(&pair.nodes[0])?, self.by_node.get(&pair.nodes[1])?];
        if agents.iter().any(|agent| agent.order.is_none()) {
            return Some(without_rate(PairEnd::Inconclusive, "an agent was restarted"));
        }
        let statuses =
            [self.status(pair.id, &pair.nodes[0])?, self.status(pair.id, &pair.nodes[1])?];
        let results = statuses.iter().filter_map(|status| status.result.as_ref());
        if let Some(result) = results.clone().find(|it| it.end == PairEnd::Inconclusive) {
            return Some(without_rate(result.end, &result.why));
        }
        let unfinished = statuses.iter().position(|status| status.result.is_none());
        let Some(failure) = results.clone().find(|it| it.end == PairEnd::Failed) else {
            let rates = results.map(|it| it.bytes_per_second).filter(|rate| *rate > 0);
            let bytes_per_second = rates.min().unwrap_or(0);
            let pass = PairResult { bytes_per_second, ..without_rate(PairEnd::Passed, "") };
            return unfinished.is_none().then_some(pass);
        };
        let failure = PairResult { why: truncate_description(&failure.why), ..*failure };
        let Some(rank) = unfinished else { return Some(failure) };
        let reports = agents.map(|agent| agent.reports);
        let Some(before) = pair.reports_at_failure else {
            pair.reports_at_failure = Some(reports);
            self.wakeups.insert(pair.nodes[rank].clone());
            return None;
        };
        (reports[rank] > before[rank]).then_some(failure)
    }

    fn status(&self, id: PairId, node: &NodeId) -> Option<&PairStatus> {
        self.report(node)?.pair.as_ref().filter(|status| status.id == id)
    }

    fn change_order(&mut self, node: &NodeId, change: impl FnOnce(&mut Option<PairOrder>)) {
        let Some(agent) = self.by_node.get_mut(node) else { return };
        change(&mut agent.order);
        self.wakeups.insert(node.clone());
    }
}

fn without_rate(end: PairEnd, why: &str) -> PairResult {
    PairResult { end, bytes_per_second: 0, why: truncate_description(why) }
}
