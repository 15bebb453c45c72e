//! The leader: its memory of the nodes and peers that it hears, and the commands that follow from
//! it. Takes questions and time, proposes commands, and answers; the shell agrees on the commands
//! and carries the bytes.
//!
//! ```text
//!   NodeReport ─▶ handle_node_report ─▶ commands ─▶ (log) ─▶ node_orders ─▶ NodeOrders
//!   PeerReport ─▶ handle_peer_report ─▶ commands ─▶ (log) ─▶ peer_orders ─▶ PeerOrders      home
//!   ask_peer ─▶ PeerReport … PeerOrders ─▶ handle_peer_orders ─▶ commands ─▶ (log)          host
//!   poll_commands(now) ─▶ suspicions, releases, plans, grants
//! ```
//!
//! # Invariants
//! * Orders are computed from a state that was read after the question came, by a leader that
//!   confirmed in between that it leads. The shell sees to it.
//! * A span is counted on this leader's clock alone; a new leader starts at zero.

pub(crate) mod archive;
mod heartbeat;
mod maintenance_status;
pub(crate) mod nodes;
mod old_terms;
pub(crate) mod orders;
mod outliers;
mod peers;
pub(crate) mod placement;
pub(crate) mod queue;
mod rehearse;
pub(crate) mod reservation;
mod scheduler;
mod standby;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::gpu::{BurnInResult, SignedProof};
use specs::id::{
    AccountId, Epoch, GpuClass, GpuIndex, HeartbeatSeq, Incarnation, JobId, LeaseId, NodeId,
    ReservationName, Revision, SiteId,
};
use specs::job::JobSpec;
use specs::quota::Quota;
use specs::site::SiteSpec;
use specs::unit::{GpuCount, Instant, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{
    AttemptPhase, AttemptReport, Ending, LeaseValidity, NodeOrders, NodeReport, Outcome,
    ValidityKind,
};
use specs::wire::peer::{ClassCapacity, Demand};

use crate::apply::invariant::Violation;
use crate::apply::peering::host::in_use;
use crate::apply::{breaker, remove_node, restore};
use crate::command::{
    ClearNodeSuspicion, Command, CommitPlan, EndPermits, EndRecovery, ExpireGrant, ReclaimLoans,
    RecordParts, RegisterNode, ReturnGrant, SuspectPeer,
};
use crate::rules::{fits, resources};
use crate::state::charge::{GpuUse, UseKey};
use crate::state::index::{DrawKey, QueueKey};
use crate::state::table::{Index, Table};
use crate::state::{BorrowedGrant, BorrowedGrantKey, Job, Lease, Node, Peer, State};
use archive::{Archivist, Retention};
use heartbeat::{HeartbeatTracker, NodeLiveness};
use nodes::burn_in_permits::{self, BurnInNeeds};
use nodes::checkpoints::CheckpointTimes;
use nodes::{drain_deadlines, failed_gangs, features, health, maintenance, reclaim, takeover};
use outliers::watch;
use peers::{proof_exchange, withdraw_loans};
use placement::capacity::Capacity;
use placement::capacity::plan_view::PlanView;
use placement::capacity_summary::Summary;
use placement::dry_run::{HomeBlocker, trial};
use placement::feasibility::{Inventory, UnmetRule};
use placement::pending_jobs::{LOOKED_AT_MAX, PendingJobs};
use placement::plan::{Plan, plan};
use placement::sites::PeerStatus;
use placement::sites::forecast::WaitHistory;
use queue::backfill::{Backfill, BarredNodes};
use queue::fair_share::FairShareInputs;
use queue::job_groups::JobGroups;
use queue::lease_ends::LeaseEnds;
use queue::preemption::PreemptionPlanner;
use scheduler::{idle_grants, unplaced_jobs};

pub use outliers::watch::ComparedCounts;
pub use standby::Standby;

/// A site with fewer nodes does not wait for others to be heard before it releases one.
const HEARD_SHARE_FROM_NODES: usize = 4;
/// Questions to a peer that are remembered while their answers are on the way.
const PEER_ASKED_MAX: usize = 32;

/// A plan that nothing calls for is made again after this long: waiting jobs come to be lent for.
const PLAN_AGAIN: Millis = Millis(200);
/// Nodes, peers and grants are looked at this often: the spans that are watched over are seconds.
const LOOK_EVERY: Millis = Millis(200);

/// A question that this leader, as a host, asked a home.
#[derive(Debug, Clone)]
struct PendingRequest {
    at: Instant,
    /// The revision of the state that it was read from.
    revision: Revision,
    /// Guests that the question showed as ended.
    ended: BTreeSet<(JobId, Epoch)>,
}

/// When a home last confirmed a loan.
#[derive(Debug, Clone, Copy)]
struct LoanConfirmation {
    asked_at: Instant,
    term: Millis,
}

#[derive(Debug, Clone, Default)]
struct PeerMemory {
    /// As its home: when it asked.
    watch: HeartbeatTracker,
    told: PeerStatus,
    /// As its host: what was asked.
    asked: BTreeMap<HeartbeatSeq, PendingRequest>,
    answered: HeartbeatSeq,
    answered_at: Option<Instant>,
    confirmed: BTreeMap<(JobId, Epoch), LoanConfirmation>,
    demand: Vec<Demand>,
    shown: proof_exchange::ProofExchange,
    /// As its home: the last loan whose job was told in full.
    told_until: Option<JobId>,
    heeds_limits: bool,
}

#[derive(Debug, Clone, Default)]
struct NodeMemory {
    incarnation: Incarnation,
    /// Which process that life is, as it says, and on which machine.
    process: u64,
    machine: u64,
    watch: HeartbeatTracker,
    /// As its last report showed them.
    proofs: BTreeMap<GpuIndex, SignedProof>,
    burn_ins: BTreeMap<GpuIndex, BurnInResult>,
    heeds_permits: bool,
    heeds_limits: bool,
    /// The release of its agent: a life may go on in another one.
    version: String,
    abilities: Option<maintenance::AgentAbilities>,
}

/// The leader's memory of one reign.
#[derive(Debug, Clone)]
pub struct Leader {
    since: Instant,
    next_question: HeartbeatSeq,
    nodes: BTreeMap<NodeId, NodeMemory>,
    peers: BTreeMap<SiteId, PeerMemory>,
    liveness: NodeLiveness,
    /// The jobs at the head of the queue.
    pending_jobs: PendingJobs,
    /// Queued jobs that are alike. Follows from the state.
    groups: JobGroups,
    /// The inputs of the last plan, if that is all there was to do.
    planned: Option<PlanInputs>,
    /// When nodes, peers and grants were last looked at; none if they are to be looked at again.
    looked_at: Option<Instant>,
    /// Since when a held grant is seen without loans. Waiting for proofs puts off the beginning, once:
    /// GPUs that come and go bring new ones to wait for each time.
    idle_since: BTreeMap<BorrowedGrantKey, Instant>,
    /// Waiting jobs that fit nowhere at present, as the last plan saw it.
    waiting: Vec<UnplacedJob>,
    /// A job waits that did not when [`Leader::waits_anew`] was last asked.
    waits_anew: bool,
    archivist: Archivist,
    /// The free capacity. Follows from the state.
    capacity: Capacity,
    /// The capacity as peers are told it. Follows likewise.
    summary: Summary,
    /// Jobs that could never run here. Follows likewise.
    inventory: Inventory,
    /// How long jobs waited for their first places here.
    waits: WaitHistory,
    /// The wall clock when it was last told.
    at: Timestamp,
    backfill: Backfill,
    preemption: PreemptionPlanner,
    /// When own jobs are forecast to end. Follows from the leases.
    endings: LeaseEnds,
    /// Burn-ins that nodes need, as their last reports showed them.
    needs: BTreeMap<NodeId, BurnInNeeds>,
    /// Nodes that were heard again, until the log says so. Their burn-ins are then permitted at once:
    /// by the next look they may be silent again, and that time after time.
    returning: BTreeSet<NodeId>,
    /// How many GPUs of which nodes are bad, and have jobs that run on.
    spared: BTreeMap<NodeId, usize>,
    compared: watch::OutlierWatch,
    saves: CheckpointTimes,
    reclaimer: idle_grants::IdleGrants,
    gangs: failed_gangs::FailedGangs,
    /// Which change of terms is being waited out, and since when it is known here.
    old_terms: Option<(Revision, Instant)>,
    unheard: withdraw_loans::UnnamedLoans,
    deadlines: drain_deadlines::DrainDeadlines,
    /// Most bytes with which an answer tells what new leases or loans ask for.
    answer_room: usize,
}

/// The inputs of a plan. Held only to be compared.
#[derive(Debug, Clone)]
struct PlanInputs {
    at: Instant,
    /// A newcomer has to wait until those are gone that were not looked at.
    leaves_some: bool,
    site: Option<Arc<SiteSpec>>,
    queue: Index<QueueKey, Millis>,
    nodes: Table<NodeId, Node>,
    peers: Table<SiteId, Peer>,
    held: Table<BorrowedGrantKey, BorrowedGrant>,
    drawn: Index<DrawKey, GpuCount>,
    quotas: Table<AccountId, Quota>,
    used: Index<UseKey, GpuUse>,
    running: Index<Revision, u32>,
    reserved: Index<(NodeId, ReservationName), ()>,
}

impl PlanInputs {
    fn from(now: Instant, state: &State) -> Self {
        Self {
            at: now,
            leaves_some: false,
            site: state.site.clone(),
            queue: state.queue.clone(),
            nodes: state.nodes.clone(),
            peers: state.peers.clone(),
            held: state.held.clone(),
            drawn: state.drawn.clone(),
            quotas: state.quotas.clone(),
            used: state.used.clone(),
            running: state.running.clone(),
            reserved: state.reserved.clone(),
        }
    }

    /// True if another plan would say nothing else.
    fn holds(&self, now: Instant, state: &State) -> bool {
        now.since(self.at) < PLAN_AGAIN
            && self.site == state.site
            && (self.leaves_some || self.queue.is_same(&state.queue))
            && self.nodes.is_same(&state.nodes)
            && self.peers.is_same(&state.peers)
            && self.held.is_same(&state.held)
            && self.drawn.is_same(&state.drawn)
            && self.quotas.is_same(&state.quotas)
            && self.used.is_same(&state.used)
            && self.running.is_same(&state.running)
            && self.reserved.is_same(&state.reserved)
    }
}

/// A job that fits nowhere at present.
#[derive(Debug, Clone, Copy)]
struct UnplacedJob {
    job: JobId,
    /// How often it has waited in vain for a grant: each time another host is asked. None while it
    /// is better to wait at home.
    turn: Option<u64>,
}

/// A condition that an operator should be woken for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Alarm {
    /// Releases are held back: too few nodes are heard, so the silence may be this site's own.
    ReleasesHeld { heard: usize, nodes: usize },
    /// More GPUs turned bad than are taken out of service at once: jobs run on so many of them.
    GpusSpared { gpus: usize },
    /// More GPUs are behind others of their make, or differ from them, than are taken out of service:
    /// so many run on.
    GpusBehind { gpus: usize },
    /// So many GPUs give other digests than others of their make, and no clear majority says who is
    /// wrong: nothing follows.
    DigestsDiffer { gpus: usize },
}

impl Leader {
    /// Begins a reign. `reign` is larger than that of any earlier leader of this site, so that
    /// answers to an earlier leader's questions are not taken for this one's.
    #[must_use]
    pub fn new(now: Instant, reign: u64) -> Self {
        Self {
            since: now,
            next_question: HeartbeatSeq(reign.saturating_mul(1 << 32) + 1),
            nodes: BTreeMap::new(),
            peers: BTreeMap::new(),
            liveness: NodeLiveness::default(),
            pending_jobs: PendingJobs::default(),
            groups: JobGroups::default(),
            planned: None,
            looked_at: None,
            idle_since: BTreeMap::new(),
            waiting: Vec::new(),
            waits_anew: false,
            archivist: Archivist::default(),
            capacity: Capacity::default(),
            summary: Summary::default(),
            inventory: Inventory::default(),
            waits: WaitHistory::default(),
            at: Timestamp(0),
            backfill: Backfill::default(),
            preemption: PreemptionPlanner::default(),
            endings: LeaseEnds::default(),
            needs: BTreeMap::new(),
            returning: BTreeSet::new(),
            spared: BTreeMap::new(),
            compared: watch::OutlierWatch::default(),
            saves: CheckpointTimes::default(),
            reclaimer: idle_grants::IdleGrants::default(),
            gangs: failed_gangs::FailedGangs::default(),
            old_terms: None,
            unheard: withdraw_loans::UnnamedLoans::default(),
            deadlines: drain_deadlines::DrainDeadlines::default(),
            answer_room: orders::ANSWER_ROOM,
        }
    }

    /// With how many bytes an answer tells what new leases or loans ask for: for simulation.
    #[must_use]
    pub fn answering_in(mut self, bytes: usize) -> Self {
        self.answer_room = bytes;
        self
    }

    /// How long a job may be passed over before nodes are kept for it, whenever they may be free.
    #[must_use]
    pub fn patient(mut self, patience: Millis) -> Self {
        self.backfill.patience = patience;
        self
    }

    /// Lets ended jobs leave the state, except those that are to stay. Without it all stay: whoever
    /// applies commands must keep what leaves.
    #[must_use]
    pub fn archiving(mut self, retention: Retention) -> Self {
        self.keep_ended(retention);
        self
    }

    /// The same, from now on.
    pub fn keep_ended(&mut self, retention: Retention) {
        self.archivist.retention = Some(retention);
    }

    /// An agent asks: what must be agreed before it is answered.
    ///
    /// # Errors
    /// The node is not enrolled, or a later life of its agent is known.
    pub fn handle_node_report(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        report: &NodeReport,
    ) -> Result<Vec<Command>, Fault> {
        self.at = at;
        let Some(node) = state.nodes.get(&report.node) else {
            return Err(maintenance::unknown_node(state, &report.node));
        };
        if report.incarnation < node.incarnation || report.incarnation <= node.before {
            let message = alloc::format!("a later life of the agent of {} is known", report.node);
            let hint = "run one agent per node and directory; if it came back from a backup, start it again";
            return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
        }
        takeover::check(state, report, self.nodes.get(&report.node), (now, self.since))?;
        if let Err(why) = report.inventory.facts.check() {
            let message = alloc::format!("what {} says of itself is wrong: {why}", report.node);
            return Err(Fault::new(FaultCode::InvalidArgument, message));
        }
        let news = self.news_of_parts(now, state, report);
        let memory = self.nodes.entry(report.node.clone()).or_default();
        memory.enter(report)?;
        let is_late = memory.watch.is_late(report.question);
        let before = memory.watch.heard();
        memory.watch.hear(now, report.question, report.answered);
        let mut commands = Vec::new();
        // Before what it refused: those jobs must not be placed there again.
        let trouble = health::news_of_trouble(state, report, at).filter(|_| !is_late);
        commands.extend(trouble.map(Command::MarkNode));
        if !news.is_empty() {
            commands.push(Command::RecordParts(RecordParts {
                node: report.node.clone(),
                incarnation: report.incarnation,
                attempts: news,
                at,
            }));
        }
        if report.incarnation > node.incarnation {
            commands.push(Command::RegisterNode(RegisterNode {
                node: report.node.clone(),
                incarnation: report.incarnation,
                inventory: report.inventory.clone(),
                at,
            }));
        } else if let Some(suspicion) = node.suspicion.filter(|_| memory.watch.heard() > before) {
            let node = report.node.clone();
            self.returning.insert(node.clone());
            commands.push(Command::ClearNodeSuspicion(ClearNodeSuspicion { node, suspicion }));
        }
        if is_late {
            // A later report has told more than this one knows.
            return Ok(commands);
        }
        commands.extend(features::news(state, report).map(Command::RecordFeatures));
        commands.extend(health::news(state, report, at).map(Command::RecordHealth));
        commands.extend(maintenance::reboot_news(state, report, at));
        memory.abilities = Some(maintenance::AgentAbilities::of(report));
        memory.burn_ins = watch::burn_ins(report, &memory.burn_ins);
        self.compared.hear(now, report);
        self.saves.hear(state, report);
        memory.heeds_permits = report.heeds_permits;
        memory.heeds_limits = report.heeds_limits;
        memory.version.clone_from(&report.inventory.version);
        let proofs = report.health.iter();
        let proofs = proofs.filter_map(|it| Some((it.health.index, it.proof.clone()?)));
        memory.proofs = proofs.collect();
        match breaker::spared(node) {
            0 => self.spared.remove(&report.node),
            gpus => self.spared.insert(report.node.clone(), gpus),
        };
        let needs = burn_in_permits::needs(state, report);
        if needs.is_empty() {
            self.needs.remove(&report.node);
        } else {
            self.needs.insert(report.node.clone(), needs);
        }
        Ok(commands)
    }

    /// The answer to an agent's question, from a state read after it came.
    #[must_use]
    pub fn node_orders(
        &self,
        now: Instant,
        state: &State,
        report: &NodeReport,
    ) -> Option<NodeOrders> {
        let validity = |lease: &Lease| self.guest_validity(now, lease);
        let orders = orders::node_orders(state, report, validity, self.answer_room);
        let tell_earlier = self.compared.asks(&report.node);
        orders.map(|orders| NodeOrders { tell_earlier, ..orders })
    }

    /// How long a guest's attempt may go on: as long as this leader knows its loan to last. A
    /// leader that has not asked yet extends nothing.
    fn guest_validity(&self, now: Instant, lease: &Lease) -> LeaseValidity {
        let peer = self.peers.get(&lease.home);
        let known = peer.and_then(|peer| peer.confirmed.get(&(lease.job, lease.epoch)));
        match known {
            Some(known) => LeaseValidity {
                kind: ValidityKind::Until,
                remaining: known.term.minus(now.since(known.asked_at)),
            },
            None => LeaseValidity { kind: ValidityKind::AsBefore, remaining: Millis::ZERO },
        }
    }

    /// The commands that follow from the passing of time and from the state as it is.
    pub fn poll_commands(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
    ) -> (Vec<Command>, Vec<Alarm>) {
        self.at = at;
        let mut commands = Vec::new();
        let mut alarms = Vec::new();
        let looks = self.looked_at.is_none_or(|last| now.since(last) >= LOOK_EVERY);
        if looks {
            self.poll_nodes(now, at, state, &mut commands, &mut alarms);
            self.poll_peers(now, at, state, &mut commands);
            commands.extend(self.poll_terms(now, state));
            // The proposals begin further spans.
            self.looked_at = commands.is_empty().then_some(now);
        }
        if let Some(restored) = state.recovering {
            if now.since(self.since) >= restore::hold(state) {
                commands.push(Command::EndRecovery(EndRecovery { restored }));
            }
            return (commands, alarms);
        }
        self.poll_plan(now, at, state, &mut commands);
        if looks {
            self.poll_held(now, state, &mut commands);
            self.poll_behind(now, state, &mut commands, &mut alarms);
            commands.extend(reservation::over(state, at).map(Command::DeleteReservation));
            commands.extend(self.deadlines.over(at, state).into_iter().map(Command::EvictJobs));
            commands.extend(maintenance::advance_reboots(state, at));
        }
        if (self.have_returned(state) || looks) && !self.needs.is_empty() {
            commands.extend(
                burn_in_permits::plan(state, self.needs.iter()).map(Command::PermitBurnIns),
            );
        }
        // Ends carry the wall clock of who led then, which may be another. A job that ended before this
        // term is surely that old once the term is.
        let retention = self.archivist.retention;
        if retention.is_some_and(|it| now.since(self.since) >= it.age_min) {
            commands.extend(self.archivist.plan(at, state).map(Command::ArchiveJobs));
        }
        (commands, alarms)
    }

    /// A node has left the site.
    fn forget_node(&mut self, node: &NodeId) {
        self.nodes.remove(node);
        self.needs.remove(node);
        self.returning.remove(node);
        self.spared.remove(node);
        self.saves.forget(node);
        self.compared.forget(node);
    }

    /// True if nodes are back since the last time.
    fn have_returned(&mut self, state: &State) -> bool {
        let before = self.returning.len();
        let is_suspected =
            |id: &NodeId| state.nodes.get(id).is_some_and(|node| node.suspicion.is_some());
        self.returning.retain(is_suspected);
        self.returning.len() < before
    }

    fn poll_nodes(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        commands: &mut Vec<Command>,
        alarms: &mut Vec<Alarm>,
    ) {
        let terms = state.longest_terms();
        for node in self.liveness.follow(&state.nodes, self.since) {
            self.forget_node(&node);
        }
        let reign = self.since;
        let memory = &self.nodes;
        let until = now.0.checked_sub(terms.suspect_node_after.0).map(Instant);
        let silent = until.map_or_else(Vec::new, |until| {
            self.liveness.silent(until, |node| silent_since(memory, node, reign))
        });
        // A retired node's silence says nothing about the way to the others.
        let retired = silent.iter().filter(|id| remove_node::is_retired(state, id)).count();
        let nodes = self.liveness.nodes() - retired;
        let heard = nodes + retired - silent.len();
        for node in silent.iter().filter_map(|id| state.nodes.get(id)) {
            if node.suspicion.is_none() {
                commands.push(maintenance::suspect(state, node, at));
            }
        }
        let mut over = Vec::new();
        for (node, suspicion) in self.liveness.suspected() {
            let watch = &mut self.nodes.entry(node.clone()).or_default().watch;
            over.extend(reclaim::due(watch, (now, at), state, (node, suspicion)));
            let waited = watch.waited(now, suspicion, terms.release_node_after());
            if waited && burn_in_permits::has_permits(state, node) {
                let node = node.clone();
                commands.push(Command::EndPermits(EndPermits { node, suspicion }));
            }
        }
        if !self.spared.is_empty() {
            alarms.push(Alarm::GpusSpared { gpus: self.spared.values().sum() });
        }
        let share_counts = nodes >= HEARD_SHARE_FROM_NODES;
        let too_few = heard * 100 < nodes * usize::try_from(terms.heard_percent_min).unwrap_or(100);
        if share_counts && too_few && !over.is_empty() {
            alarms.push(Alarm::ReleasesHeld { heard, nodes });
            return;
        }
        commands.extend(over);
    }

    fn poll_peers(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        commands: &mut Vec<Command>,
    ) {
        let terms = state.longest_terms();
        for peer in state.peers.values() {
            let memory = self.peers.entry(peer.site.clone()).or_default();
            let silent = now.since(memory.watch.silent_since(self.since));
            let site = peer.site.clone();
            match peer.suspicion {
                None if silent >= terms.suspect_peer_after => {
                    commands.push(Command::SuspectPeer(SuspectPeer { peer: site }));
                }
                None => {}
                Some(suspicion) => {
                    // A short silence costs nobody an attempt.
                    if silent >= terms.suspect_peer_after.times(2) {
                        let unheard = self.unheard.withdrawn(state, peer, at);
                        commands.extend(unheard.map(Command::WithdrawLoans));
                    }
                    let waited = memory.watch.waited(now, suspicion, terms.release_peer_after());
                    let holds = state.loans_to(&peer.site).any(|(job, _)| {
                        job.spec().on_partition == specs::job::OnPartition::Restart
                    });
                    if waited && holds {
                        let release = ReclaimLoans { peer: site, suspicion, at };
                        commands.push(Command::ReclaimLoans(release));
                    }
                }
            }
        }
    }

    /// Makes a plan, if anything has changed that the last one was made from. The steps build on each other:
    ///
    /// 1. The indexes follow the state.
    /// 2. The queue is gone through once: each job gets a place here or at a peer, or waits.
    /// 3. Those that wait get room: GPUs come back from grants, jobs are preempted, GPUs are tested.
    /// 4. What no job here waits for is lent.
    /// 5. For the first that waits, nodes are kept. The next plan goes by that.
    fn poll_plan(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        commands: &mut Vec<Command>,
    ) {
        if self.planned.as_ref().is_some_and(|planned| planned.holds(now, state)) {
            return;
        }
        if !self.groups.follow(state) {
            return;
        }
        let inputs = PlanInputs::from(now, state);
        self.capacity.follow(state);
        self.endings.follow(state, at);
        self.preemption.review(at, state);
        let claims = self.preemption.claims();
        let barred = BarredNodes { jobs: &self.pending_jobs, claims };
        self.backfill.review((now, at), state, &barred);

        let order = self.order(now, at);
        let sites = unplaced_jobs::sites(&self.peers, now, at, state);
        let mut all = core::mem::take(&mut self.capacity);
        let mut capacity = all.plan_view(state);
        let queue = (&mut self.pending_jobs, &self.groups);
        let made = plan(state, &order, &mut capacity, queue, &sites);
        self.planned = Some(PlanInputs { leaves_some: made.leaves_some, ..inputs });
        self.learn_of(now, state, &made);

        let room = self.make_room(now, state, &order, &made);
        let Plan { base, assignments, waiting, .. } = made;
        self.unheard.draw(base, &assignments);
        if !assignments.is_empty() {
            commands.push(Command::CommitPlan(CommitPlan { base, assignments, at }));
        }
        commands.extend(room);
        let tests = self.wishes(at, state, &waiting, &mut capacity);
        commands.extend(tests.into_iter().map(Command::RequestBurnIns));

        self.poll_lend(now, state, &mut capacity, commands);
        drop(capacity);
        self.capacity = all;
        self.backfill.see(now, state, &self.capacity, waiting, &self.pending_jobs);
        self.backfill.leave(self.preemption.claims());
    }

    /// Remembers how long jobs waited, and why others still do.
    fn learn_of(&mut self, now: Instant, state: &State, made: &Plan) {
        self.pending_jobs.sweep(state);
        for (class, nodes, waited) in &made.waited {
            self.waits.record(class.clone(), *nodes, *waited);
        }
        self.note_waiting(now, state, &made.waiting, &made.leaving);
    }

    /// What is taken back from peers, and from jobs whose turn comes later, for those that wait.
    fn make_room(
        &mut self,
        now: Instant,
        state: &State,
        order: &FairShareInputs,
        made: &Plan,
    ) -> Vec<Command> {
        let seen = queue::preemption::PlanResult {
            waiting: &made.waiting,
            asking: &made.asking,
            assignments: &made.assignments,
            pending_jobs: &self.pending_jobs,
            kept: self.backfill.kept(),
            saves: &self.saves,
            since: self.since,
        };
        let stops = self.preemption.make(now, order.at, state, &seen);
        let reclaimed = self.reclaim_for_own(state, order, (&made.waiting, &made.assignments));
        reclaimed.into_iter().chain(stops.into_iter().map(Command::PreemptJobs)).collect()
    }

    /// Lends what no job of this site waits for.
    fn poll_lend(
        &mut self,
        now: Instant,
        state: &State,
        capacity: &mut PlanView<'_>,
        commands: &mut Vec<Command>,
    ) {
        let is_asked = self.peers.values().any(|memory| !memory.demand.is_empty());
        if !is_asked {
            return;
        }
        let wanted = self.wanted_here(state, capacity);
        if capacity.classes().all(|class| wanted.contains(class)) {
            return;
        }
        let mut unmet = Vec::new();
        for peer in state.peers.values().filter(|peer| peer.suspicion.is_none()) {
            let Some(memory) = self.peers.get(&peer.site) else { continue };
            if memory.demand.is_empty() {
                continue;
            }
            let covered = placement::lend::cover(
                state,
                &peer.site,
                &memory.demand,
                &wanted,
                (&mut *capacity, self.at),
            );
            commands.extend(covered.grant.map(Command::CreateGrant));
            if !covered.unmet.is_empty() {
                unmet.push((peer.site.clone(), covered.unmet));
            }
        }
        commands.extend(self.reclaim_for_homes(now, state, &unmet, &wanted));
    }

    /// The index of capacity, up to date with the state.
    pub(crate) fn capacity(&mut self, state: &State) -> &Capacity {
        self.capacity.follow(state);
        &self.capacity
    }

    /// Why the job would find no place here if its turn came first, if it would not.
    pub(crate) fn trial(
        &mut self,
        now: Instant,
        state: &State,
        job: &Job,
    ) -> Result<(), HomeBlocker> {
        self.capacity.follow(state);
        let order = self.order(now, self.at);
        trial(state, &order, &mut self.capacity, job)
    }

    /// The rule that keeps the job from the site's own nodes even if all were in use and empty. A node
    /// that has not told anything yet may be able to hold it.
    pub(crate) fn lack(&mut self, state: &State, spec: &JobSpec) -> Option<UnmetRule> {
        let stands_together = spec.needs.together.as_ref().is_some_and(|it| it.required);
        let is_plain = !stands_together && spec.needs.proof.is_none();
        if is_plain && self.capacity(state).could_hold(spec) {
            return None;
        }
        let awaits = |node: &Node| node.incarnation == Incarnation(0);
        if self.capacity.awaits_nodes() && state.nodes.values().any(awaits) {
            return None;
        }
        self.inventory.lack(state, spec)
    }

    /// Entries of this leader's indexes that do not follow from the state. Linear in the nodes and
    /// the leases: for tests and for simulation.
    pub fn check_capacity(&mut self, state: &State) -> Vec<Violation> {
        let reign = self.since;
        let memory = &self.nodes;
        let since = |node: &NodeId| silent_since(memory, node, reign);
        let found = [
            ("capacity follows from the state", self.capacity.violations(state)),
            ("what peers are told follows from the state", self.summary.violations(state)),
            ("who is watched follows", self.liveness.violations(&state.nodes, reign, since)),
            ("who may be stopped follows", self.preemption.violations(state)),
            ("jobs are grouped as they are queued", self.groups.violations(state)),
            ("what is compared follows from the results", self.check_compared()),
        ];
        let named = |(invariant, found): (&'static str, Vec<String>)| {
            found.into_iter().map(move |detail| Violation { invariant, detail })
        };
        found.into_iter().flat_map(named).collect()
    }

    /// The inputs of the queue's order.
    fn order(&self, now: Instant, at: Timestamp) -> FairShareInputs {
        let mut capacity: BTreeMap<GpuClass, u64> = self.capacity.totals().collect();
        for class in self.peers.values().flat_map(|memory| &memory.told.capacity) {
            *capacity.entry(class.class.clone()).or_default() += u64::from(class.total.0);
        }
        let kept = self.backfill.kept().cloned();
        let claims = self.preemption.claims().to_vec();
        let soon = self.endings.soon(at);
        FairShareInputs {
            now,
            at,
            reign: self.since,
            capacity,
            claims,
            kept,
            soon,
            looks: LOOKED_AT_MAX,
        }
    }

    pub(crate) fn backfill(&self) -> &Backfill {
        &self.backfill
    }

    /// For which job which nodes are kept, and when it is forecast to start.
    #[must_use]
    pub fn kept(&self) -> Option<(JobId, &[NodeId], Option<Timestamp>)> {
        self.backfill.kept().map(|kept| (kept.job, kept.nodes.as_slice(), kept.starts_at))
    }

    /// For which jobs room is being made on which nodes, those whose turn comes first before others.
    pub fn claims(&self) -> impl Iterator<Item = (JobId, &[NodeId])> {
        self.preemption.claims().iter().map(|claim| (claim.job, claim.nodes.as_slice()))
    }

    /// The site's own jobs come first: no class is lent on which one could run that waits, or for which
    /// room is kept or made.
    fn wanted_here(&self, state: &State, capacity: &Capacity) -> BTreeSet<GpuClass> {
        let mut wanted = BTreeSet::new();
        let mut asks: BTreeSet<&[u8]> = BTreeSet::new();
        let waiting = self.waiting.iter().filter_map(|it| self.pending_jobs.get(it.job));
        let mut specs: Vec<Arc<JobSpec>> =
            waiting.filter(|seen| asks.insert(&seen.ask)).map(|seen| seen.spec.clone()).collect();
        let kept = self.backfill.kept().map(|kept| kept.job);
        let ahead = kept.into_iter().chain(self.preemption.claims().iter().map(|claim| claim.job));
        let ahead = ahead.chain(self.reclaimer.awaiting());
        specs.extend(ahead.filter_map(|id| state.jobs.get(&id)).map(|job| job.spec()));
        for spec in specs.iter().filter(|spec| fits::may_be_here(state, spec)) {
            let others = capacity.classes().filter(|class| !wanted.contains(*class));
            let on: Vec<GpuClass> =
                others.filter(|class| capacity.could_hold_on(spec, class)).cloned().collect();
            wanted.extend(on);
        }
        wanted
    }

    /// Gives back what is held in vain, and takes back what was granted in vain.
    fn poll_held(&mut self, now: Instant, state: &State, commands: &mut Vec<Command>) {
        let terms = state.terms();
        let counts = |key| self.idle_since.contains_key(key);
        let idle: BTreeMap<BorrowedGrantKey, bool> = state
            .held
            .iter()
            .filter(|(key, held)| !held.returned && !state.is_drawn(key))
            .filter(|(key, held)| held.recalled || counts(key) || !self.awaits_proofs(key, held))
            .map(|(key, held)| (key.clone(), held.recalled))
            .collect();
        self.idle_since.retain(|key, _| idle.contains_key(key));
        for (key, recalled) in idle {
            let since = *self.idle_since.entry(key.clone()).or_insert(now);
            let is_due = recalled || now.since(since) >= terms.grant_idle;
            // Loans on other grants may use the CPU and memory that it carries.
            if is_due && !resources::is_drawn(state, &key) {
                let peer = key.host;
                let grant = key.grant;
                commands.push(Command::ReturnGrant(ReturnGrant { peer, grant }));
            }
        }
        for grant in state.grants.values() {
            let answered = self.peers.get(&grant.home).and_then(|memory| memory.answered_at);
            let silent = now.since(answered.unwrap_or(self.since));
            if silent >= terms.grant_term && !in_use(state, grant) {
                commands.push(Command::ExpireGrant(ExpireGrant { grant: grant.id }));
            }
        }
    }

    /// True if nothing is planned until more of the queue is taken in: the next look should be soon.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.groups.is_behind()
    }

    /// True if a job waits that did not when this was last asked: peers should be told to ask.
    pub fn waits_anew(&mut self) -> bool {
        core::mem::take(&mut self.waits_anew)
    }

    /// Since a node was last known to hear this leader; none if it never was.
    #[must_use]
    pub fn node_silence(&self, now: Instant, node: &NodeId) -> Option<Millis> {
        let heard = self.nodes.get(node).and_then(|memory| memory.watch.heard());
        heard.map(|heard| now.since(heard))
    }

    /// For how long a node has been silent: one that this leader never heard, since it leads.
    #[must_use]
    pub fn silent_for(&self, now: Instant, node: &NodeId) -> Millis {
        now.since(silent_since(&self.nodes, node, self.since))
    }

    /// The proof that a node's last report showed for a GPU.
    #[must_use]
    pub fn proof(&self, node: &NodeId, gpu: GpuIndex) -> Option<&SignedProof> {
        self.nodes.get(node).and_then(|memory| memory.proofs.get(&gpu))
    }

    /// The result of a GPU's last permitted burn-in, by its node's last report.
    #[must_use]
    pub fn last_burn_in(&self, node: &NodeId, gpu: GpuIndex) -> Option<&BurnInResult> {
        self.nodes.get(node).and_then(|memory| memory.burn_ins.get(&gpu))
    }

    /// Since a peer was last known to hear this leader; none if it never was.
    #[must_use]
    pub fn peer_silence(&self, now: Instant, peer: &SiteId) -> Option<Millis> {
        let heard = self.peers.get(peer).and_then(|memory| memory.watch.heard());
        heard.map(|heard| now.since(heard))
    }

    /// True if attempts on the node obey a time limit that is changed while they run. Nothing else
    /// is known of a silent node, and it hears of the limit later.
    pub(crate) fn heeds_limits(&self, node: &NodeId) -> bool {
        let heard = self.nodes.get(node).filter(|memory| memory.watch.heard().is_some());
        heard.is_none_or(|memory| memory.heeds_limits)
    }

    /// The same of guests of a peer.
    pub(crate) fn host_heeds_limits(&self, peer: &SiteId) -> bool {
        let heard = self.peers.get(peer).filter(|memory| memory.watch.heard().is_some());
        heard.is_none_or(|memory| memory.heeds_limits)
    }

    /// A peer's capacity, by its last report.
    #[must_use]
    pub fn peer_capacity(&self, peer: &SiteId) -> &[ClassCapacity] {
        self.peers.get(peer).map_or(&[], |memory| &memory.told.capacity)
    }
}

/// Since when the node is silent, as far as this reign knows.
fn silent_since(memory: &BTreeMap<NodeId, NodeMemory>, node: &NodeId, reign: Instant) -> Instant {
    memory.get(node).map_or(reign, |memory| memory.watch.silent_since(reign))
}

/// True if the job itself ended it, as far as all members of this site's group know causes.
fn is_own(state: &State, outcome: &Outcome) -> bool {
    outcome.ending == Ending::Exited
        || (state.version >= ClusterVersion::ENDINGS && outcome.is_own())
}

/// The part of the report that the log does not have yet.
fn news_of_parts(state: &State, report: &NodeReport, is_present: bool) -> Vec<AttemptReport> {
    let is_news = |it: &&AttemptReport| {
        if state.lapsed.get(&it.lease).is_some_and(|lease| may_tell(report, lease)) {
            return it.phase == AttemptPhase::Ended;
        }
        let lease = state.leases.get(&it.lease);
        let Some(part) = lease.and_then(|lease| lease.part(&report.node)) else { return false };
        let exited = it.outcome.as_ref().is_some_and(|it| is_own(state, it));
        let started = it.phase == AttemptPhase::Running && part.phase == AttemptPhase::Starting;
        let open = part.outcome.is_none()
            && (it.phase == AttemptPhase::Ended
                || (started && part.incarnation == report.incarnation));
        open || (part.is_lost() && exited)
    };
    let mut news: Vec<AttemptReport> = report.attempts.iter().filter(is_news).cloned().collect();
    let outcomes = news.iter_mut().filter_map(|it| it.outcome.as_mut());
    outcomes.for_each(|outcome| outcome.cut_to(state.version));
    // An attempt that the agent does not name it never had, or its end was taken in before.
    let named: BTreeSet<LeaseId> = report.attempts.iter().map(|it| it.lease).collect();
    let is_of_earlier = |lease: &&Lease| {
        lease.part(&report.node).is_some_and(|part| part.incarnation < report.incarnation)
    };
    let lapsed = state.lapsed_of(&report.node).filter(|lease| may_tell(report, lease));
    let lapsed = lapsed.filter(|lease| is_present || is_of_earlier(lease));
    news.extend(lapsed.filter(|lease| !named.contains(&lease.id)).map(|lease| AttemptReport {
        lease: lease.id,
        phase: AttemptPhase::Ended,
        outcome: Some(Outcome::of(Ending::Lost, "its node does not know it")),
        started_at: Timestamp(0),
        ended_at: Timestamp(0),
    }));
    news
}

/// True if the reporting life of the agent may know how its part of the lapsed lease ended.
fn may_tell(report: &NodeReport, lease: &Lease) -> bool {
    lease
        .part(&report.node)
        .is_some_and(|part| part.is_lost() && part.incarnation <= report.incarnation)
}
