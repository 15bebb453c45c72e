//! The agents of a simulated site. A test either records their events directly in the log, or
//! sends their reports through the leader.

use federation_core::{
    AcceptNode, Command, IssueToken, JobPhase, Lease, RecordParts, RegisterNode, Reply, TokenKind,
};
use specs::codec::{Blob, OrDefault};
use specs::gpu::{GpuInfo, InventorySource};
use specs::id::{GpuIndex, HeartbeatSeq, Incarnation, JobId, LeaseId, NodeId, TokenId};
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{
    AttemptPhase, AttemptReport, Checkpoint, Inventory, NodeFacts, NodeOrders, NodeReport, Outcome,
};

use super::{AT, Site};

/// Events that are recorded directly in the log.
impl Site {
    /// Enrols a node whose agent has not reported yet.
    pub(crate) fn enrol(&mut self, name: &str) {
        let token = TokenId(1_000 + u128::from(self.state.revision.0));
        let [issue, accept] = enrolment(token, name, self.wall());
        self.apply(issue);
        assert_eq!(self.apply(accept), Reply::Done);
    }

    pub(crate) fn add_node(&mut self, name: &str, class: &str, gpus: u16) {
        self.add_node_with(name, class, gpus, NodeFacts::default());
    }

    pub(crate) fn add_node_with(&mut self, name: &str, class: &str, gpus: u16, facts: NodeFacts) {
        self.enrol(name);
        self.register(name, 1, class, gpus, facts);
    }

    /// Registers an incarnation of the node's agent.
    pub(crate) fn register(
        &mut self,
        name: &str,
        incarnation: u64,
        class: &str,
        gpus: u16,
        facts: NodeFacts,
    ) {
        self.apply(Command::RegisterNode(RegisterNode {
            node: name.parse().unwrap(),
            incarnation: Incarnation(incarnation),
            inventory: inventory((0..gpus).map(|_| class), facts),
            at: self.wall(),
        }));
    }

    /// All parts of the job's attempt start now.
    pub(crate) fn start(&mut self, id: u128) {
        let report = AttemptReport { started_at: self.wall(), ..running(self.lease_of(id).id.0) };
        self.record_all_parts(&report);
    }

    /// All parts of the job's attempt end now, after they ran for that long.
    pub(crate) fn end(&mut self, id: u128, ran: Millis, outcome: &Outcome) {
        let ended_at = self.wall();
        let started_at = Timestamp(ended_at.0.saturating_sub(ran.0));
        let report = ended(self.lease_of(id).id.0, outcome.clone());
        self.record_all_parts(&AttemptReport { started_at, ended_at, ..report });
    }

    /// All parts of the job's attempt exit with 0.
    pub(crate) fn finish(&mut self, id: u128) {
        self.end(id, Millis(10), &Outcome::exited(0, 0));
    }

    /// At a host: all parts of the guest exit with 0.
    pub(crate) fn finish_guest(&mut self, id: u128) {
        let lease = self.state.leases.values().find(|lease| lease.job == JobId(id)).unwrap();
        let report = ended(lease.id.0, Outcome::exited(0, 0));
        let at = self.wall();
        self.record_all_parts(&AttemptReport { started_at: at, ended_at: at, ..report });
    }

    /// At a host: all parts of the guest start now.
    pub(crate) fn start_guest(&mut self, id: u128) {
        let lease = self.state.leases.values().find(|lease| lease.job == JobId(id)).unwrap();
        self.record_all_parts(&AttemptReport { started_at: self.wall(), ..running(lease.id.0) });
    }

    /// At a host: all parts of the guest end now.
    pub(crate) fn end_guest(&mut self, id: u128, outcome: Outcome) {
        let lease = self.state.leases.values().find(|lease| lease.job == JobId(id)).unwrap();
        let started_at = lease.parts[0].started_at;
        let report = ended(lease.id.0, outcome);
        self.record_all_parts(&AttemptReport { started_at, ended_at: self.wall(), ..report });
    }

    fn lease_of(&self, id: u128) -> &Lease {
        let JobPhase::Leased(leased) = &self.state.jobs.get(&JobId(id)).unwrap().phase else {
            panic!("job {id} has no lease");
        };
        self.state.leases.get(&leased.lease).unwrap()
    }

    fn record_all_parts(&mut self, report: &AttemptReport) {
        for part in self.state.leases.get(&report.lease).unwrap().parts.clone() {
            self.apply(Command::RecordParts(RecordParts {
                node: part.node,
                incarnation: Incarnation(1),
                attempts: vec![report.clone()],
                at: self.wall(),
                readings: Vec::new(),
            }));
        }
    }
}

/// Reports that are sent through the leader.
impl Site {
    /// Enrols a node with B200 GPUs, and sends its agent's first report.
    pub(crate) fn start_agent(&mut self, name: &str, gpus: u16) {
        self.enrol(name);
        self.heartbeat(name, 1, gpus, vec![]);
    }

    /// Delivers the agent's next report.
    pub(crate) fn heartbeat(
        &mut self,
        node: &str,
        incarnation: u64,
        gpus: u16,
        attempts: Vec<AttemptReport>,
    ) -> NodeOrders {
        let report = self.next_report(node, incarnation, gpus, attempts);
        self.deliver(&report)
    }

    /// The next report of an agent with B200 GPUs.
    pub(crate) fn next_report(
        &mut self,
        node: &str,
        incarnation: u64,
        gpus: u16,
        attempts: Vec<AttemptReport>,
    ) -> NodeReport {
        self.question += 1;
        NodeReport {
            incarnation: Incarnation(incarnation),
            question: HeartbeatSeq(self.question),
            answered: HeartbeatSeq(self.answered),
            inventory: inventory((0..gpus).map(|_| "b200"), NodeFacts::default()),
            attempts,
            health: self.health.clone(),
            supports_permits: self.supports_permits,
            ..node_report(node)
        }
    }

    /// Sends a report to the leader, applies the resulting commands, and returns the orders.
    pub(crate) fn deliver(&mut self, report: &NodeReport) -> NodeOrders {
        self.answered = self.question;
        let now = self.instant();
        let commands = self.leader.handle_node_report(now, self.wall(), &self.state, report);
        self.apply_all(commands.unwrap());
        self.leader.node_orders(now, &self.state, report).unwrap()
    }

    /// The last node of the job's attempt reports a checkpoint from that time.
    pub(crate) fn save(&mut self, id: u128, at: u64) {
        let lease = self.lease_of(id);
        let node = lease.parts.last().unwrap().node.clone();
        let checkpoints = vec![Checkpoint { lease: lease.id, at: Timestamp(at) }];
        self.report_checkpoints(node, checkpoints);
    }

    /// Sends a report that has only checkpoints. The resulting commands are dropped.
    pub(crate) fn report_checkpoints(
        &mut self,
        node: NodeId,
        checkpoints: Vec<Checkpoint>,
    ) -> NodeReport {
        let question = HeartbeatSeq(self.now);
        let report = NodeReport { question, checkpoints, ..node_report(node.as_str()) };
        self.leader.handle_node_report(self.instant(), self.wall(), &self.state, &report).unwrap();
        report
    }
}

/// The commands that issue a token for a node, and use it.
pub(crate) fn enrolment(token: TokenId, name: &str, at: Timestamp) -> [Command; 2] {
    let key = Blob(vec![1]);
    let issue =
        IssueToken { token, kind: TokenKind::Enrol, key, bound: name.into(), expires_at: at };
    let node = name.parse().unwrap();
    let accept = AcceptNode { token, node, digest: Blob(name.into()), at, before: Incarnation(0) };
    [Command::IssueToken(issue), Command::AcceptNode(accept)]
}

/// A declared inventory with one GPU for each entry of `classes`.
pub(crate) fn inventory<'a>(
    classes: impl IntoIterator<Item = &'a str>,
    facts: NodeFacts,
) -> Inventory {
    let gpus = (0..).zip(classes).map(|(index, class)| GpuInfo {
        index: GpuIndex(index),
        class: class.parse().unwrap(),
        uuid: String::new(),
        memory_mib: 0,
    });
    Inventory {
        source: InventorySource::Declared,
        gpus: gpus.collect(),
        address: "127.0.0.1".into(),
        version: "test".into(),
        facts: OrDefault(facts),
    }
}

/// The first report of an idle agent without GPUs.
pub(crate) fn node_report(node: &str) -> NodeReport {
    NodeReport::sample(node.parse().unwrap(), inventory([], NodeFacts::default()))
}

pub(crate) fn running(lease: u64) -> AttemptReport {
    AttemptReport {
        lease: LeaseId(lease),
        phase: AttemptPhase::Running,
        outcome: None,
        started_at: AT,
        ended_at: Timestamp(0),
    }
}

pub(crate) fn ended(lease: u64, outcome: Outcome) -> AttemptReport {
    AttemptReport {
        phase: AttemptPhase::Ended,
        outcome: Some(outcome),
        ended_at: AT,
        ..running(lease)
    }
}
