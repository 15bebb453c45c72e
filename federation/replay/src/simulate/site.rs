//! One simulated site: its state, its leader, and the agents of its nodes. Every change passes
//! through the leader's `handle_*` and `poll_*`, and through `apply`.

use std::collections::BTreeSet;
use std::sync::Arc;

use federation_core::{
    AcceptNode, AddPeer, AdmitJobs, Command, Effect, FenceNode, FoundSite, Gpu, IssueToken, KNOWN,
    Leader, PackedSpec, PeerRecord, Reply, Retention, SetDefaultNotice, SetQuota, SetRepairPolicy,
    SetVersion, SetWeights, State, StopReason, SuspectNode, TokenKind, Violation, apply, check,
};
use specs::codec::{Blob, OrDefault};
use specs::gpu::{GpuInfo, InventorySource};
use specs::id::{
    AccountId, GpuClass, GpuIndex, HeartbeatSeq, Incarnation, JobId, LeaseId, NodeId, SiteId,
    TokenId,
};
use specs::job::JobSpec;
use specs::quota::Limit;
use specs::signals::Weights;
use specs::site::{SiteSpec, Terms};
use specs::unit::{Instant, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{
    AttemptPhase, AttemptReport, Checkpoint, DesiredState, Ending, Inventory, NodeOrders,
    NodeReport, Outcome,
};
use specs::wire::peer::{PeerOrders, PeerReport};

use crate::simulate::error::SimulateError;
use crate::simulate::recorder::Sample;
use crate::simulate::scenario::Scenario;
use crate::simulate::site_setup::SiteSetup;
use crate::simulate::time::Time;

/// Midnight, 1 January 2026: the start of a simulation. Only timestamps depend on it.
const EPOCH: u64 = 1_767_225_600_000;
/// Ended jobs that remain in the state. Nothing reads them, so more would only cost memory.
const ENDED_KEPT: usize = 1_024;
/// A term that never expires, so that no heartbeat has to be simulated.
const NEVER: Millis = Millis(u64::MAX / 4);
/// The notice of a site that recalls guests. Simulated jobs stop at once.
const NOTICE: Millis = Millis(120_000);
/// More rounds of report and orders for one change on a node indicate a livelock.
const ROUNDS_MAX: u32 = 64;

/// An agent has started or stopped its part of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AttemptEvent {
    pub(super) node: usize,
    pub(super) lease: LeaseId,
    pub(super) job: JobId,
    pub(super) change: AttemptChange,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AttemptChange {
    Started {
        nodes: u32,
    },
    /// Stopped by orders, before its end.
    Stopped,
}

pub(super) struct Site {
    pub(super) name: SiteId,
    state: State,
    pub(super) leader: Leader,
    /// The state of each agent, in the form of its next report.
    agents: Vec<NodeReport>,
    /// Nodes whose agents are due to report.
    nodes_due: BTreeSet<usize>,
    /// Nodes that have failed, and report nothing.
    failed: BTreeSet<usize>,
    /// Peers with which an exchange is due, in both directions.
    pub(super) peers_due: BTreeSet<SiteId>,
    /// True if something has changed since the leader was last polled.
    pub(super) needs_poll: bool,
    pub(super) attempt_events: Vec<AttemptEvent>,
    pub(super) commands: u64,
    is_checked: bool,
    last_token: u128,
}

/// The monotonic clock and the wall clock at a virtual time.
fn clocks(time: Time) -> (Instant, Timestamp) {
    (Instant(time), Timestamp(EPOCH + time))
}

fn node_name(node: usize) -> String {
    format!("n{node:05}")
}

impl Site {
    /// Founds the site at the newest version and enrols all of its nodes, at time zero.
    pub(super) fn found(
        setup: &SiteSetup,
        scenario: &Scenario,
        quotas: &[(AccountId, Limit)],
        is_checked: bool,
    ) -> Result<Self, SimulateError> {
        let policy = &scenario.policy;
        let terms = scenario.failures.map_or(Terms::default(), |_| Terms::of_new_site());
        let spec = SiteSpec {
            site: setup.name.clone(),
            country: "DE".parse().map_err(|_| SimulateError::Internal("country"))?,
            terms: Terms {
                loan_term: NEVER,
                suspect_node_after: NEVER,
                suspect_peer_after: NEVER,
                grant_term: NEVER,
                spill_after: policy.spill_after.unwrap_or_default(),
                ..terms
            },
            lend: setup.lend_rules(),
            trust: None,
            isolation: None,
            is_country_stated: false,
        };
        let retention = Retention { jobs: ENDED_KEPT, age_min: Millis(0) };
        let mut leader = Leader::new(Instant(0), 1).archiving(retention);
        if let Some(patience) = policy.patience {
            leader = leader.patient(patience);
        }
        let mut site = Self {
            name: setup.name.clone(),
            state: State::default(),
            leader,
            agents: Vec::new(),
            nodes_due: BTreeSet::new(),
            failed: BTreeSet::new(),
            peers_due: BTreeSet::new(),
            needs_poll: true,
            attempt_events: Vec::new(),
            commands: 0,
            is_checked: false,
            last_token: 0,
        };
        let address = format!("{}:1", setup.name);
        site.apply(0, &Command::FoundSite(FoundSite { spec: Arc::new(spec), address }))?;
        for version in site.state.version.0 + 1..=KNOWN.newest.0 {
            let version = ClusterVersion(version);
            site.apply(0, &Command::SetVersion(SetVersion { version }))?;
        }
        let repairs = SetRepairPolicy { preempts_equal_priority: true };
        site.apply(0, &Command::SetRepairPolicy(repairs))?;
        if setup.recalls {
            site.apply(0, &Command::SetDefaultNotice(SetDefaultNotice { notice: Some(NOTICE) }))?;
        }
        for (account, limit) in quotas {
            let account = account.clone();
            let limit = Some(limit.clone());
            site.apply(0, &Command::SetQuota(SetQuota { account, limit, weight: 0 }))?;
        }
        for node in 0..setup.nodes {
            site.enrol(node, setup)?;
        }
        site.is_checked = is_checked;
        Ok(site)
    }

    fn enrol(&mut self, number: u32, setup: &SiteSetup) -> Result<(), SimulateError> {
        let node = number as usize;
        let name = node_name(node);
        self.last_token += 1;
        let token = TokenId(self.last_token);
        let (_, now) = clocks(0);
        self.apply(
            0,
            &Command::IssueToken(IssueToken {
                token,
                kind: TokenKind::Enrol,
                key: Blob(vec![1]),
                bound: name.clone(),
                expires_at: now,
            }),
        )?;
        let id: NodeId = name.parse().map_err(|_| SimulateError::Internal("a node's name"))?;
        let accept = AcceptNode {
            token,
            node: id.clone(),
            digest: Blob(name.into()),
            at: now,
            before: Incarnation(0),
        };
        self.apply(0, &Command::AcceptNode(accept))?;
        let mut report = first_report(id, &setup.class, setup.gpus_per_node);
        report.inventory.facts = OrDefault(setup.layout.facts(number));
        self.agents.push(report);
        self.sync_node(node, 0)
    }

    pub(super) fn add_peer(&mut self, other: &SiteId) -> Result<(), SimulateError> {
        let peer = PeerRecord {
            site: other.clone(),
            country: "DE".parse().map_err(|_| SimulateError::Internal("country"))?,
            ca: Blob(vec![1]),
            addresses: vec![format!("{other}:1")],
        };
        self.apply(0, &Command::AddPeer(AddPeer { peer })).map(|_| ())
    }

    pub(super) fn set_weights(&mut self, weights: Weights) -> Result<(), SimulateError> {
        self.apply(0, &Command::SetWeights(SetWeights { weights, at: None })).map(|_| ())
    }

    pub(super) fn submit(
        &mut self,
        time: Time,
        job: JobId,
        spec: &JobSpec,
        tenant: &str,
    ) -> Result<(), SimulateError> {
        let request = format!("{:x}", job.0);
        let admit = AdmitJobs {
            request: request.parse().map_err(|_| SimulateError::Internal("a request's id"))?,
            jobs: vec![job],
            spec: PackedSpec::from(spec),
            submitter: tenant.to_owned(),
            at: clocks(time).1,
        };
        match self.apply(time, &Command::AdmitJobs(admit))? {
            Reply::Refused(fault) => Err(SimulateError::Refused(fault.message)),
            Reply::Done
            | Reply::NoOp(_)
            | Reply::Jobs { .. }
            | Reply::Controller(_)
            | Reply::Placed { .. }
            | Reply::Each(_) => Ok(()),
        }
    }

    fn apply(&mut self, time: Time, command: &Command) -> Result<Reply, SimulateError> {
        let (reply, effects) = apply(&mut self.state, command);
        self.commands += 1;
        self.needs_poll = true;
        if self.is_checked {
            self.fail_on(&check(&self.state), time)?;
        }
        for effect in effects {
            match effect {
                Effect::SyncNode(node) => {
                    let number = node.as_str().strip_prefix('n');
                    let number: Option<usize> = number.and_then(|digits| digits.parse().ok());
                    self.nodes_due.extend(number);
                }
                Effect::SyncPeer(peer) => {
                    self.peers_due.insert(peer);
                }
                // The leader is polled after every command.
                Effect::Plan | Effect::SyncTrust | Effect::SyncMembers => {}
            }
        }
        Ok(reply)
    }

    fn apply_all(&mut self, time: Time, commands: &[Command]) -> Result<(), SimulateError> {
        commands.iter().try_for_each(|command| self.apply(time, command).map(|_| ()))
    }

    fn fail_on(&self, violations: &[Violation], time: Time) -> Result<(), SimulateError> {
        let Some(violation) = violations.first() else { return Ok(()) };
        Err(SimulateError::Broken {
            site: self.name.to_string(),
            at_s: time / 1_000,
            detail: format!("{}: {}", violation.invariant, violation.detail),
        })
    }

    /// Polls the leader and synchronizes the agents until nothing changes at this site.
    pub(super) fn settle(&mut self, time: Time) -> Result<(), SimulateError> {
        while self.needs_poll || !self.nodes_due.is_empty() {
            self.needs_poll = false;
            let (now, wall) = clocks(time);
            let (commands, _) = self.leader.poll_commands(now, wall, &self.state);
            self.apply_all(time, &commands)?;
            self.sync_nodes(time)?;
        }
        if self.is_checked {
            let violations = self.leader.check_capacity(&self.state);
            self.fail_on(&violations, time)?;
        }
        Ok(())
    }

    pub(super) fn sync_nodes(&mut self, time: Time) -> Result<(), SimulateError> {
        while let Some(node) = self.nodes_due.pop_first() {
            self.sync_node(node, time)?;
        }
        Ok(())
    }

    /// Exchanges reports and orders with an agent until the orders change nothing.
    fn sync_node(&mut self, node: usize, time: Time) -> Result<(), SimulateError> {
        if self.failed.contains(&node) {
            return Ok(());
        }
        let (now, wall) = clocks(time);
        for _ in 0..ROUNDS_MAX {
            let Some(report) = self.agents.get_mut(node) else { return Ok(()) };
            report.question = HeartbeatSeq(report.question.0 + 1);
            let commands = self.leader.handle_node_report(now, wall, &self.state, report);
            let commands = commands.map_err(|fault| SimulateError::Refused(fault.message))?;
            self.apply_all(time, &commands)?;
            let Some(report) = self.agents.get_mut(node) else { return Ok(()) };
            let orders = self.leader.node_orders(now, &self.state, report);
            let Some(orders) = orders else {
                return Err(SimulateError::Internal("an agent got no orders"));
            };
            report.answered = orders.question;
            report.obeyed = orders.revision;
            if !execute_orders(&self.state, report, &orders, node, wall, &mut self.attempt_events) {
                self.nodes_due.remove(&node);
                return Ok(());
            }
        }
        Err(SimulateError::Internal("an agent and its leader do not come to rest"))
    }

    /// Lets the processes of a lease on one node exit successfully.
    pub(super) fn exit(&mut self, node: usize, lease: LeaseId, time: Time) {
        let (_, wall) = clocks(time);
        let Some(report) = self.agents.get_mut(node) else { return };
        if let Some(attempt) = report.attempts.iter_mut().find(|attempt| attempt.lease == lease) {
            end(attempt, Outcome::exited(0, 0), wall);
            self.nodes_due.insert(node);
        }
    }

    /// As a host: returns the next report to a home.
    pub(super) fn peer_report(&mut self, time: Time, home: &SiteId) -> Option<PeerReport> {
        self.leader.ask_peer(Instant(time), &self.state, home)
    }

    /// As a home: applies a host's report and returns the orders.
    pub(super) fn handle_peer_report(
        &mut self,
        time: Time,
        report: &PeerReport,
    ) -> Result<PeerOrders, SimulateError> {
        let (now, wall) = clocks(time);
        let commands = self
            .leader
            .handle_peer_report(now, wall, &self.state, report)
            .map_err(|fault| SimulateError::Refused(fault.message))?;
        self.apply_all(time, &commands)?;
        let orders = self.leader.peer_orders(&self.state, report);
        orders.ok_or(SimulateError::Internal("a host got no orders"))
    }

    /// As a host: applies a home's orders.
    pub(super) fn handle_peer_orders(
        &mut self,
        time: Time,
        orders: &PeerOrders,
    ) -> Result<(), SimulateError> {
        let (now, wall) = clocks(time);
        let commands = self.leader.handle_peer_orders(now, wall, &self.state, orders);
        self.apply_all(time, &commands)
    }

    pub(super) fn sample(&self, at: Time) -> Sample {
        let mut sample = Sample { at, stranded: 0, idle: 0 };
        for node in self.state.nodes.values() {
            let free = free_gpus(&node.gpus);
            if free < node.gpus.len() {
                sample.stranded += free as u64;
            }
            let idle = node.gpus.iter().filter(|gpu| gpu.lease.is_none() && gpu.grant.is_some());
            sample.idle += idle.count() as u64;
        }
        sample
    }

    /// True if at least `nodes` nodes have `per_node` free GPUs each. Linear in the nodes.
    pub(super) fn has_room(&self, nodes: u32, per_node: u32) -> bool {
        let all = self.state.nodes.values();
        let with_room = all.filter(|node| free_gpus(&node.gpus) >= per_node as usize);
        with_room.take(nodes as usize).count() == nodes as usize
    }

    /// True if the site holds or has made grants, which may be returned as time passes.
    pub(super) fn has_grants(&self) -> bool {
        !self.state.held.is_empty() || !self.state.grants.is_empty()
    }
}

/// Failures of nodes.
impl Site {
    pub(super) fn nodes(&self) -> usize {
        self.agents.len()
    }

    pub(super) fn has_failed(&self, node: usize) -> bool {
        self.failed.contains(&node)
    }

    /// The jobs that have a lease here.
    pub(super) fn jobs(&self) -> impl Iterator<Item = JobId> {
        self.state.leases.values().map(|lease| lease.job)
    }

    pub(super) fn report_checkpoint(&mut self, node: usize, lease: LeaseId, time: Time) {
        let checkpoints = &mut self.agents[node].checkpoints;
        checkpoints.retain(|it| it.lease != lease);
        checkpoints.push(Checkpoint { lease, at: clocks(time).1 });
        self.nodes_due.insert(node);
    }

    pub(super) fn fail(&mut self, node: usize) {
        self.failed.insert(node);
    }

    pub(super) fn suspect(&mut self, node: usize, time: Time) -> Result<(), SimulateError> {
        let NodeReport { node, incarnation, .. } = &self.agents[node];
        let suspect =
            SuspectNode { node: node.clone(), incarnation: *incarnation, at: Some(clocks(time).1) };
        self.apply(time, &Command::SuspectNode(suspect)).map(|_| ())
    }

    pub(super) fn fence(&mut self, node: usize, time: Time) -> Result<(), SimulateError> {
        let node = self.agents[node].node.clone();
        let Some(suspicion) = self.state.nodes.get(&node).and_then(|it| it.suspicion) else {
            return Ok(());
        };
        let fence = FenceNode { node, suspicion, at: clocks(time).1 };
        self.apply(time, &Command::FenceNode(fence)).map(|_| ())
    }

    /// Starts a new agent on a node that has failed.
    pub(super) fn boot(&mut self, node: usize, time: Time) -> Result<(), SimulateError> {
        let report = &mut self.agents[node];
        report.incarnation = Incarnation(report.incarnation.0 + 1);
        report.attempts.clear();
        report.checkpoints.clear();
        self.failed.remove(&node);
        self.sync_node(node, time)
    }
}

fn free_gpus(gpus: &[Gpu]) -> usize {
    let unleased = gpus.iter().filter(|gpu| gpu.lease.is_none());
    unleased.filter(|gpu| gpu.grant.is_none() && gpu.shares.is_empty()).count()
}

fn first_report(node: NodeId, class: &GpuClass, gpus: u32) -> NodeReport {
    let gpus = (0..u16::try_from(gpus).unwrap_or(u16::MAX)).map(|index| GpuInfo {
        index: GpuIndex(index),
        class: class.clone(),
        uuid: String::new(),
        memory_mib: 0,
    });
    let inventory = Inventory {
        source: InventorySource::Declared,
        gpus: gpus.collect(),
        address: String::new(),
        version: "simulated".to_owned(),
        facts: OrDefault::default(),
    };
    NodeReport { question: HeartbeatSeq(0), ..NodeReport::sample(node, inventory) }
}

fn end(attempt: &mut AttemptReport, outcome: Outcome, wall: Timestamp) {
    attempt.phase = AttemptPhase::Ended;
    attempt.outcome = Some(outcome);
    attempt.ended_at = wall;
}

/// Starts and stops attempts instantly, as ordered. A job with `spec.resume` saves a checkpoint at
/// both moments. Returns true if the report has changed.
fn execute_orders(
    state: &State,
    report: &mut NodeReport,
    orders: &NodeOrders,
    node: usize,
    wall: Timestamp,
    events: &mut Vec<AttemptEvent>,
) -> bool {
    // The leader has recorded the end of each attempt that the orders omit.
    report.attempts.retain(|known| orders.leases.iter().any(|order| order.lease == known.lease));
    report.checkpoints.retain(|it| orders.leases.iter().any(|order| order.lease == it.lease));
    let mut has_news = false;
    for order in &orders.leases {
        let lease = order.lease;
        let job = order.job;
        let known = report.attempts.iter_mut().find(|attempt| attempt.lease == lease);
        match (known, order.want) {
            (Some(attempt), DesiredState::Stop) if attempt.phase != AttemptPhase::Ended => {
                // A gang that has lost a node cannot save any more.
                let is_broken =
                    state.leases.get(&lease).is_some_and(|it| it.stop == Some(StopReason::Gang));
                let last = report.checkpoints.iter().find(|it| it.lease == lease).map(|it| it.at);
                let saved_at = if is_broken { last.unwrap_or_default() } else { wall };
                end(attempt, Outcome { saved_at, ..Outcome::of(Ending::Stopped, "") }, wall);
                events.push(AttemptEvent { node, lease, job, change: AttemptChange::Stopped });
                has_news = true;
            }
            (Some(_), DesiredState::Run | DesiredState::Stop) => {}
            (None, want) => {
                let mut attempt = AttemptReport {
                    lease,
                    phase: AttemptPhase::Running,
                    outcome: None,
                    started_at: wall,
                    ended_at: Timestamp(0),
                };
                match want {
                    DesiredState::Run => {
                        if order.launch.as_ref().is_some_and(|it| it.spec.resume.is_some()) {
                            report.checkpoints.push(Checkpoint { lease, at: wall });
                        }
                        let nodes = state.leases.get(&lease).map_or(1, |it| it.spec.nodes);
                        events.push(AttemptEvent {
                            node,
                            lease,
                            job,
                            change: AttemptChange::Started { nodes },
                        });
                    }
                    DesiredState::Stop => end(&mut attempt, Outcome::of(Ending::Stopped, ""), wall),
                }
                report.attempts.push(attempt);
                has_news = true;
            }
        }
    }
    has_news
}
