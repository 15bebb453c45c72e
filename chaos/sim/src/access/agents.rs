//! Agents, their processes, and the controller's handling of their reports.

use std::collections::BTreeMap;

use federation_core::{
    AcceptNode, Command, IssueToken, KeyCheck, KeyHolder, RecordKey, TokenKind, check_node_key,
};
use gpu_agent_core::{Action, Runner};
use specs::codec::{Blob, OrDefault};
use specs::gpu::{GpuInfo, InventorySource};
use specs::id::{GpuIndex, Incarnation, JobId, KeyId, LeaseId, NodeId, Revision, TokenId};
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{Ending, Inventory, NodeOrders, Outcome};
use specs::wire::client::KeyKind;
use specs::wire::revocation::HeldList;

use super::world::agent::{Agent, RunningAttempt};
use super::world::model::KnownLosses;
use super::world::proposal::Commit;
use super::world::rotation::HeldKeys;
use super::world::transit::{AgentReport, Holder, Payload};
use super::world::{AccessWorld, MAIN, REPORT_INTERVAL};
use crate::invariant::access::{one_copy, rollback};
use crate::world::coverage::Mark;
use crate::world::names::{class, name};

const GPUS_PER_NODE: u16 = 2;
const RUN_TIME_MAX: Millis = Millis(20_000);
const RESPONSE_DELAY_MAX: Millis = Millis(200);
/// The share of reports, in thousandths, that claim a revision which was never issued.
const FALSE_CLAIMS: u64 = 5;

impl AccessWorld {
    /// The commands that enrol another machine under that name.
    pub(super) fn enrolment(&mut self, node: NodeId) -> Vec<Command> {
        let id = self.next_id();
        let token = TokenId(id.into());
        let at = self.wall;
        let issue = IssueToken {
            token,
            kind: TokenKind::Enrol,
            key: Blob(vec![1]),
            bound: node.to_string(),
            expires_at: Timestamp(u64::MAX),
        };
        let holder = KeyHolder::Node(node.clone());
        let record = RecordKey { holder, key: KeyId(id.into()), kind: KeyKind::Issued, at };
        let accept = AcceptNode { token, node, digest: Blob(vec![2]), at, before: Incarnation(0) };
        vec![Command::IssueToken(issue), Command::AcceptNode(accept), Command::RecordKey(record)]
    }

    /// Gives the main site a node for its remaining jobs, whichever nodes it has removed.
    pub(super) fn enrol_spare_node(&mut self) {
        let commands = self.enrolment(name("spare"));
        self.commit_now(MAIN, commands);
    }

    pub(super) fn start_enrolled_agents(&mut self, site: usize, commit: &Commit<'_>) {
        for command in commit.effective() {
            if let Command::RecordKey(RecordKey { holder, key, kind: KeyKind::Issued, .. }) =
                command
                && let KeyHolder::Node(node) = holder
            {
                self.start_agent(site, node.clone(), *key);
            }
        }
    }

    fn start_agent(&mut self, site: usize, node: NodeId, key: KeyId) {
        let incarnation = Incarnation(self.next_id());
        let gpus = (0..GPUS_PER_NODE).map(|index| GpuInfo {
            index: GpuIndex(index),
            class: class("b200"),
            uuid: String::new(),
            memory_mib: 1_024,
        });
        let inventory = Inventory {
            source: InventorySource::Declared,
            gpus: gpus.collect(),
            address: format!("machine-{}", self.agents.len()),
            version: "sim".into(),
            facts: OrDefault::default(),
        };
        self.agents.push(Agent {
            site,
            runner: Runner::new(node.clone(), incarnation, inventory, []),
            node,
            key,
            incarnation,
            attempts: BTreeMap::new(),
            keys: HeldKeys::of_site(&self.sites[site].state),
            list: HeldList::default(),
            losses: KnownLosses::new(),
        });
    }

    /// Ends the processes whose time has come, and sends a report if one is due.
    pub(super) fn run_agent(&mut self, index: usize) {
        let agent = &mut self.agents[index];
        agent.runner.handle_timeout(self.now);
        let exited = agent.attempts.iter().filter(|(_, attempt)| attempt.exits_at <= self.now);
        for lease in exited.map(|(lease, _)| *lease).collect::<Vec<_>>() {
            self.end_attempt(index, lease, Outcome::exited(0, 0));
        }
        self.run_actions(index);
        if !self.now.0.is_multiple_of(REPORT_INTERVAL.0) {
            return;
        }
        let agent = &mut self.agents[index];
        let report = Box::new(agent.runner.ask(self.now));
        let report = AgentReport { agent: index, report, digest: agent.list.trailer().digest };
        self.send(Holder::Agent(index), Payload::NodeReport(report));
    }

    pub(super) fn receive_node_report(&mut self, mut sent: AgentReport) {
        let Agent { site, key, .. } = self.agents[sent.agent];
        let node = sent.report.node.clone();
        match check_node_key(&self.sites[site].state, &node, key) {
            KeyCheck::Known => {}
            KeyCheck::Unrecorded => {
                let holder = KeyHolder::Node(node.clone());
                let record = RecordKey { holder, key, kind: KeyKind::FirstUse, at: self.wall };
                self.commit_now(site, vec![Command::RecordKey(record)]);
            }
            KeyCheck::Unknown | KeyCheck::Revoked => {
                return self.coverage.mark(Mark::NodeKeysRefused);
            }
        }
        if self.sites[site].unheard.remove(&node) {
            rollback::on_first_report(self, site, sent.report.obeyed);
        } else if self.has_faults() && self.rng.chance(FALSE_CLAIMS) {
            self.coverage.mark(Mark::FalseRevisionsClaimed);
            sent.report.obeyed = Revision(self.sites[site].state.revision.0 + 1_000);
        }
        let at = &mut self.sites[site];
        let handled = at.leader.handle_node_report(self.now, self.wall, &at.state, &sent.report);
        if let Ok(commands) = handled {
            self.commit_now(site, commands);
            self.schedule(RESPONSE_DELAY_MAX, Payload::Respond(sent));
        }
    }

    pub(super) fn respond_to_agent(&mut self, sent: &AgentReport) {
        let agent = sent.agent;
        let index = self.agents[agent].site;
        let site = &self.sites[index];
        let Some(orders) = site.leader.node_orders(self.now, &site.state, &sent.report) else {
            return;
        };
        if !orders.hold {
            self.violate_all(rollback::on_message(self, index, "orders to a node"));
        }
        self.send(Holder::Agent(agent), Payload::NodeOrders { agent, orders: Box::new(orders) });
        if index == MAIN {
            self.compare_list(Holder::Agent(agent), sent.digest);
        }
    }

    pub(super) fn receive_node_orders(&mut self, index: usize, orders: NodeOrders) {
        self.agents[index].runner.handle_orders(self.now, self.wall, orders);
        self.run_actions(index);
    }

    fn run_actions(&mut self, index: usize) {
        while let Some(action) = self.agents[index].runner.poll_action() {
            match action {
                Action::Start { lease, known, .. } => self.start_attempt(index, lease, known.job),
                Action::Stop { lease } => {
                    self.end_attempt(index, lease, Outcome::of(Ending::Stopped, ""));
                }
                Action::Kill { lease } => {
                    self.end_attempt(index, lease, Outcome::of(Ending::Fenced, ""));
                }
                Action::Extend { .. }
                | Action::Limit { .. }
                | Action::Signal { .. }
                | Action::Image { .. }
                | Action::StartTasks { .. }
                | Action::Forget { .. }
                | Action::Reboot => {}
            }
        }
    }

    fn start_attempt(&mut self, index: usize, lease: LeaseId, job: JobId) {
        self.note(|| format!("machine {index} starts {job} under {lease}"));
        self.violate_all(one_copy::on_start(self, index, job));
        let exits_at = self.now.after(Millis(self.rng.skewed(500, RUN_TIME_MAX.0)));
        let agent = &mut self.agents[index];
        agent.attempts.insert(lease, RunningAttempt { job, exits_at });
        agent.runner.handle_started(lease, self.wall);
    }

    fn end_attempt(&mut self, index: usize, lease: LeaseId, outcome: Outcome) {
        self.note(|| format!("machine {index} ends {lease}: {}", outcome.ending));
        let agent = &mut self.agents[index];
        agent.attempts.remove(&lease);
        agent.runner.handle_ended(lease, outcome, self.wall);
    }
}
