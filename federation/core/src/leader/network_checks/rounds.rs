//! Runs the rounds of one check.

use alloc::vec::Vec;

use federation_state::command::RecordedVerdict;
use federation_state::rules::network_faults::is_unstarted;
use federation_state::state::State;
use federation_state::state::network_fault::FailedCheck;
use specs::id::{LeaseId, NodeId};
use specs::unit::{Instant, Millis};
use specs::wire::network_check::{CheckedNode, NetworkVerdict, PairResult};

use super::agents::{CheckAgents, OpenPair, PairProgress};
use super::diagnosis::{Diagnosis, MEMBERS_MIN, MeasuredPair, RateGroup};
use crate::leader::clock::LeaderClock;

/// No round begins later than this, plus the time limits of [`COMMAND_ROUNDS`] commands.
const ROUNDS_LIMIT: Millis = Millis(45_000);
const COMMAND_ROUNDS: u64 = 3;
/// A lower link speed is intended if this many nodes of a group have it.
const NODES_PER_SPEED_MIN: usize = 3;

#[derive(Debug, Clone)]
pub(super) struct CheckRounds {
    pub(super) diagnosis: Diagnosis,
    /// None for the built-in exchange.
    pub(super) command_limit: Option<Millis>,
    /// The gang that the check is for. It sends nothing meanwhile.
    lease: Option<LeaseId>,
    deadline: Instant,
    open: Vec<OpenPair>,
}

/// The results of a check.
#[derive(Debug, Clone, Default)]
pub(super) struct CheckVerdicts {
    pub(super) rows: Vec<CheckedNode>,
    /// The verdicts that the state may not have yet.
    pub(super) unrecorded: Vec<RecordedVerdict>,
}

impl CheckRounds {
    pub(super) fn new(
        now: Instant,
        diagnosis: Diagnosis,
        command_limit: Option<Millis>,
        lease: Option<LeaseId>,
    ) -> Self {
        let commands = command_limit.unwrap_or_default().times(COMMAND_ROUNDS);
        let deadline = now.after(ROUNDS_LIMIT).after(commands);
        Self { diagnosis, command_limit, lease, deadline, open: Vec::new() }
    }

    /// Returns the verdicts after the last round.
    pub(super) fn poll(
        &mut self,
        clock: LeaderClock,
        state: &State,
        agents: &mut CheckAgents,
    ) -> Option<CheckVerdicts> {
        for mut pair in core::mem::take(&mut self.open) {
            match agents.poll_pair(clock.now, &mut pair) {
                PairProgress::Running => {
                    self.open.push(pair);
                    continue;
                }
                PairProgress::Silent(rank) => self.diagnosis.handle_silence(pair.members[rank]),
                PairProgress::Ended(result) => self.record(state, agents, &pair, result),
            }
            agents.close(&pair);
        }
        if !self.open.is_empty() {
            return None;
        }
        self.diagnosis.merge_rare_speeds(|group, speed| {
            let alike = agents.by_node.iter().filter(|(_, agent)| agent.link_megabits == speed);
            let nodes = alike.filter_map(|(id, _)| state.nodes.get(id));
            nodes
                .filter(|node| RateGroup::of(node) == *group)
                .nth(NODES_PER_SPEED_MIN - 1)
                .is_none()
        });
        let pairs = self.diagnosis.next_round();
        if pairs.is_empty() || clock.now >= self.deadline {
            return Some(self.conclude(clock, state, agents));
        }
        for members in pairs {
            let nodes = members.map(|member| self.diagnosis.members[member].node.clone());
            self.open.push(agents.open(clock.now, state, members, nodes, self.command_limit));
        }
        None
    }

    pub(super) fn cancel(&self, agents: &mut CheckAgents) {
        self.open.iter().for_each(|pair| agents.close(pair));
    }

    fn record(&mut self, state: &State, agents: &CheckAgents, pair: &OpenPair, result: PairResult) {
        let reports = pair.nodes.iter().filter_map(|node| agents.report(node));
        let link_megabits = reports.map(|report| report.link_megabits).min().unwrap_or(0);
        let is_loaded = pair.nodes.iter().any(|node| self.is_loaded(state, agents, node));
        self.diagnosis.handle_pair(MeasuredPair {
            members: pair.members,
            result,
            link_megabits,
            is_loaded,
        });
    }

    /// A tenant that saturates a link must not get its node withdrawn as slow.
    fn is_loaded(&self, state: &State, agents: &CheckAgents, node: &NodeId) -> bool {
        agents.by_node.get(node).is_some_and(|agent| agent.has_transfers)
            || state.leases_of(node).any(|it| Some(it.id) != self.lease && !is_unstarted(it))
    }

    fn conclude(
        &self,
        clock: LeaderClock,
        state: &State,
        agents: &mut CheckAgents,
    ) -> CheckVerdicts {
        let used_command = self.command_limit.is_some();
        // Behind a firewall, each gang would otherwise wait for the same undecided check.
        let is_final = self.lease.is_some() && self.diagnosis.members.len() >= MEMBERS_MIN;
        let mut verdicts = CheckVerdicts::default();
        for (position, member) in
            self.diagnosis.members.iter().enumerate().filter(|(_, it)| it.is_subject)
        {
            let node = member.node.clone();
            let row = CheckedNode { used_command, ..self.diagnosis.verdict(position) };
            // The exchange says nothing about the paths that a node's command tests.
            let is_complete = used_command || agents.command_limit(&node).is_none();
            let earlier = state.nodes.get(&node).and_then(|it| it.failed_check());
            let replaces_earlier = is_complete || earlier.is_none_or(|it| !it.used_command);
            let is_blamed = matches!(row.verdict, NetworkVerdict::Failed | NetworkVerdict::Slow);
            let is_undecided = row.verdict == NetworkVerdict::Undecided;
            let has_passed = row.verdict == NetworkVerdict::Passed;
            if let Some(agent) = agents.by_node.get_mut(&node) {
                let is_checked =
                    (has_passed && is_complete) || (is_undecided && is_final && earlier.is_none());
                agent.checked_at = is_checked.then_some(clock.now);
                agent.doubt = is_undecided.then(|| row.detail.clone());
            }
            if replaces_earlier && (is_blamed || has_passed) {
                let failure = is_blamed.then(|| FailedCheck {
                    why: row.detail.clone(),
                    at: clock.at,
                    bytes_per_second_min: self.diagnosis.rate_min(position),
                    used_command,
                });
                verdicts.unrecorded.push(RecordedVerdict { node, failure });
            }
            verdicts.rows.push(row);
        }
        verdicts
    }
}
