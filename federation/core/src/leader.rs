//! The leader: tracks nodes and peers, proposes commands, and answers reports. The shell commits
//! the commands and transports the messages.
//!
//! ```text
//!   NodeReport ─▶ handle_node_report ─▶ commands ─▶ (log) ─▶ node_orders ─▶ NodeOrders
//!   PeerReport ─▶ handle_peer_report ─▶ commands ─▶ (log) ─▶ peer_orders ─▶ PeerOrders      home
//!   ask_peer ─▶ PeerReport … PeerOrders ─▶ handle_peer_orders ─▶ commands ─▶ (log)          host
//!   poll_commands(now) ─▶ suspicions, reclaims, plans, grants
//! ```
//!
//! [`Leader`] consists of parts that own their state. This file decides which part acts, and in
//! which order; `queries` has the methods that inspect the parts.
//!
//! # Invariants
//! * Orders are computed from a state that was read after the report arrived, by a leader that
//!   confirmed its leadership in between. The shell ensures this.
//! * Durations are measured on this leader's clock alone. A new leader starts them at zero.

mod alarm;
pub(crate) mod archive;
pub(crate) mod class_capacity;
mod clock;
pub(crate) mod engines;
pub(crate) mod files;
mod heartbeat;
mod indexes;
mod metering;
mod network_access;
mod network_checks;
pub(crate) mod nodes;
mod old_terms;
pub(crate) mod orders;
mod outliers;
mod peers;
pub(crate) mod placement;
mod queries;
pub(crate) mod queue;
pub(crate) mod reservation;
mod rollback;
mod scheduler;
mod suspicions;
mod token_sweep;

use alloc::string::String;
use alloc::vec::Vec;

use federation_state::apply::{restore, start_wait};
use federation_state::command::{Command, EndRecovery};
use federation_state::rules::lend;
use federation_state::rules::metering::batches::outbox_for;
use federation_state::state::State;
use specs::fault::Fault;
use specs::id::{NodeId, SiteId};
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::{NodeOrders, NodeReport};
use specs::wire::peer::{PeerOrders, PeerReport, ProofKey, ShownProof};

use archive::{Archivist, Retention};
use clock::LeaderClock;
use engines::exits::Exits;
use indexes::Indexes;
use metering::allocations::AllocationTimers;
use metering::provisional::ProvisionalUsage;
use metering::review::UsageReview;
use network_access::NetworkIndex;
use network_checks::NetworkChecks;
use nodes::{Nodes, maintenance};
use old_terms::OldTermsTimer;
use peers::Peers;
use rollback::RollbackWatch;
use scheduler::Scheduler;
use suspicions::SuspicionTimes;
use token_sweep::TokenSweep;

pub use alarm::Alarm;
pub use files::transfers::StoreNews;
pub use indexes::Standby;
pub use outliers::watch::ComparedCounts;

/// Interval between two checks of nodes, peers and grants. Their timeouts are seconds long.
const CHECK_INTERVAL: Millis = Millis(200);
/// The same at a large site, where a check may visit thousands of silent nodes.
const LARGE_SITE_CHECK_INTERVAL: Millis = Millis(400);

/// The state of a leader that is not replicated. It lasts for one reign.
#[derive(Debug, Clone)]
pub struct Leader {
    /// When the reign began, or the recovery from a rollback.
    reign: Instant,
    /// The latest wall-clock time that the shell passed in.
    at: Timestamp,
    /// The time of the last periodic check. None if the next poll must repeat it.
    checked_at: Option<Instant>,
    /// The size limit for the specs of new leases or loans in one answer.
    answer_bytes_max: usize,
    nodes: Nodes,
    peers: Peers,
    suspicions: SuspicionTimes,
    indexes: Indexes,
    network: NetworkIndex,
    network_checks: NetworkChecks,
    files: files::Files,
    scheduler: Scheduler,
    archivist: Archivist,
    old_terms: OldTermsTimer,
    token_sweep: TokenSweep,
    rollback: RollbackWatch,
    usage: UsageReview,
    exits: Exits,
    allocations: AllocationTimers,
}

specs::collections! {
    Leader: nodes, peers, indexes, files, scheduler, rollback, usage, exits, allocations,
    network_checks, suspicions
}

impl Leader {
    /// Begins a reign. `reign` must be larger than that of any earlier leader of this site, so that
    /// answers to an earlier leader's questions are not mistaken for answers to this one's.
    #[must_use]
    pub fn new(now: Instant, reign: u64) -> Self {
        Self {
            reign: now,
            at: Timestamp(0),
            checked_at: None,
            answer_bytes_max: orders::ANSWER_BYTES_MAX,
            nodes: Nodes::default(),
            peers: Peers::new(reign),
            suspicions: SuspicionTimes::default(),
            indexes: Indexes::default(),
            network: NetworkIndex::default(),
            network_checks: NetworkChecks::new(reign),
            files: files::Files::default(),
            scheduler: Scheduler::default(),
            archivist: Archivist::default(),
            old_terms: OldTermsTimer::default(),
            token_sweep: TokenSweep::default(),
            rollback: RollbackWatch::default(),
            usage: UsageReview::default(),
            exits: Exits::default(),
            allocations: AllocationTimers::default(),
        }
    }

    /// Starts with the indexes that this controller maintained as a follower.
    #[must_use]
    pub fn prepared(mut self, mut standby: Standby) -> Self {
        self.suspicions = core::mem::take(&mut standby.suspicions);
        self.suspicions.resume(self.reign);
        self.indexes.adopt(standby);
        self
    }

    /// Ends the reign. Returns the indexes that this controller's next reign can reuse.
    #[must_use]
    pub fn into_standby(self) -> Standby {
        self.indexes.into_standby(self.suspicions)
    }

    /// Sets the size limit for the specs of new leases or loans in one answer. For simulation.
    #[must_use]
    pub fn answering_in(mut self, bytes: usize) -> Self {
        self.answer_bytes_max = bytes;
        self
    }

    /// Sets the long interval between reports, whatever the size of the site. For simulation.
    #[must_use]
    pub fn with_report_interval(mut self, interval: Millis) -> Self {
        self.nodes.fix_interval(interval);
        self
    }

    /// Sets how long a job may be passed over before nodes are held for it, however late they
    /// become free.
    #[must_use]
    pub fn patient(mut self, patience: Millis) -> Self {
        self.scheduler.set_patience(patience);
        self
    }

    /// Enables archiving: ended jobs beyond the retention are removed from the state, and the shell
    /// that applies the commands must store them. By default all jobs stay in the state.
    #[must_use]
    pub fn archiving(mut self, retention: Retention) -> Self {
        self.keep_ended(retention);
        self
    }

    /// Like [`Leader::archiving`], during a reign.
    pub fn keep_ended(&mut self, retention: Retention) {
        self.archivist.set_retention(retention);
    }

    /// Handles an agent's report. Returns the commands to commit before it is answered.
    ///
    /// # Errors
    /// The node is not enrolled, the report is invalid, or another agent runs under its name. Also
    /// between the detection of a rollback and the start of the recovery.
    pub fn handle_node_report(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        report: &NodeReport,
    ) -> Result<Vec<Command>, Fault> {
        self.at = at;
        self.follow_era(now, state);
        self.rollback.check_node_report(at, state, report)?;
        let mut commands = self.nodes.handle_report(self.clock(now), state, report)?;
        commands.extend(self.scheduler.engines.handle_report(now, state, report));
        self.network.handle_report(state, report);
        if !self.nodes.is_late(report) {
            self.files.in_transit.handle_node_report(now, state, report);
            self.network_checks.handle_report(now, state, report);
        }
        self.handle_cache_report(state, report);
        self.exits.handle_report(now, state, report, &mut commands);
        self.allocations.handle_report(now, state, report);
        Ok(commands)
    }

    /// The answer to an agent's report, from a state that was read after the report arrived.
    #[must_use]
    pub fn node_orders(
        &self,
        now: Instant,
        state: &State,
        report: &NodeReport,
    ) -> Option<NodeOrders> {
        let mut orders = orders::node_orders(state, report, self.answer_bytes_max, |lease| {
            self.peers.guest_validity(now, lease)
        })?;
        orders.spread = self.nodes.long_interval(state);
        if self.rollback.is_rolled_back(state) {
            return Some(NodeOrders { hold: true, leases: Vec::new(), ..orders });
        }
        if !orders.hold {
            engines::orders::complete(state, self.at, &mut orders);
            self.scheduler.engines.add_deliveries(&mut orders);
            orders.network = self.network.orders(state, &report.node);
            self.network_checks.complete_orders(state, &mut orders);
            self.nodes.release_gangs(state, report, &mut orders);
        }
        orders.send_history = self.nodes.outliers().requests_history(&report.node);
        orders.files = self.file_orders(state, report);
        orders.known_results = self.nodes.known_results(state, report);
        orders.defers_results = self.nodes.defers_results(state, report);
        orders.postpones_dials = orders.spread > Millis::ZERO && self.nodes.is_busy(now);
        Some(orders)
    }

    /// Lets a node of a large site report less often, if it has nothing in progress. Call it only
    /// for a report that came on the agent's own connection. The caller then passes the packets of
    /// that connection, and of no other, to [`Leader::handle_node_packet`]. Returns true if the
    /// interval is long.
    pub fn lengthen_report_interval(
        &mut self,
        now: Instant,
        report: &NodeReport,
        orders: &mut NodeOrders,
    ) -> bool {
        self.nodes.lengthen_interval(now, report, orders)
    }

    /// Records that the node's agent runs, although it has not reported.
    pub fn handle_node_packet(&mut self, now: Instant, node: &NodeId) {
        self.nodes.handle_packet(now, node);
    }

    /// Records that the node is told to fetch new orders. Its later packets do not count.
    pub fn handle_node_wakeup(&mut self, now: Instant, node: &NodeId) {
        self.nodes.handle_wakeup(now, node);
    }

    /// Records that this leader does not keep up with its agents, so that their silence may be its
    /// own fault. For the next suspicion timeout, only nodes that are silent for a lease are
    /// suspected.
    pub fn handle_overload(&mut self, now: Instant) {
        self.nodes.handle_overload(now);
    }

    /// Records that no majority follows this leader, so that it answers no report. That has the
    /// effect of an overload which lasts until the agents have tried again.
    pub fn handle_lost_majority(&mut self, now: Instant, state: &State) {
        self.nodes.handle_lost_majority(now, state);
    }

    /// As a home: handles a host's report. Returns the commands to commit before it is answered.
    ///
    /// # Errors
    /// The sender is not a peer, or a later report of it has been recorded. Also between the
    /// detection of a rollback and the start of the recovery.
    pub fn handle_peer_report(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        report: &PeerReport,
    ) -> Result<Vec<Command>, Fault> {
        self.at = at;
        self.follow_era(now, state);
        self.rollback.check_peer_report(at, state, report)?;
        let commands = self.peers.handle_report(self.clock(now), state, report)?;
        self.scheduler.prefetches.handle_peer_report(report);
        self.files.in_transit.handle_peer_report(now, state, report);
        Ok(commands)
    }

    /// As a home: handles the proofs of [`Leader::proofs_to_check`], each with the result of its
    /// signature check. Returns the command to commit after those of
    /// [`Leader::handle_peer_report`], and the proofs that were refused.
    pub fn handle_proofs(
        &mut self,
        now: Instant,
        at: Timestamp,
        report: &PeerReport,
        checked: Vec<(ShownProof, Result<(), String>)>,
    ) -> (Option<Command>, Vec<(ProofKey, String)>) {
        self.peers.handle_proofs(LeaderClock { now, at, reign: self.reign }, report, checked)
    }

    /// As a home: the answer to a host's report, from a state that was read after it arrived.
    #[must_use]
    pub fn peer_orders(&mut self, state: &State, report: &PeerReport) -> Option<PeerOrders> {
        // This is not earlier than the arrival of the report that is answered.
        let now = self.peers.host(&report.host).map_or(self.reign, |host| host.status().at);
        let demand = self.scheduler.demand_for(state, &self.sites(now, state), &report.host);
        let mut orders = self.peers.orders(now, state, report, demand, self.answer_bytes_max)?;
        orders.prefetch = self.prefetch_orders_for(&report.host);
        if self.rollback.is_rolled_back(state) {
            orders.hold = true;
            orders.loans.clear();
        }
        Some(orders)
    }

    /// As a host: the next report to a home.
    #[must_use]
    pub fn ask_peer(&mut self, now: Instant, state: &State, home: &SiteId) -> Option<PeerReport> {
        // Without reports, a home reclaims nothing before its loans have expired.
        if state.recovering.is_some() || self.rollback.is_rolled_back(state) {
            return None;
        }
        let capacity = self.indexes.class_capacity(state);
        let mut report = self.peers.begin_report(state, home, capacity, self.at)?;
        report.signals = self.own_signals(state);
        report.lending_pauses = lend::pauses(state, self.at);
        let own_capacity = self.indexes.current_capacity(state);
        report.offers = self.scheduler.offers(state, home, &report.capacity, own_capacity, self.at);
        report.files = self.peer_files(now, state, home);
        report.engine_capacity = engines::offers::capacity(state, home);
        let classes = report.capacity.iter().chain(&report.engine_capacity).map(|it| &it.class);
        report.unlent_classes =
            classes.filter(|it| !lend::lends_any(state, home, it)).cloned().collect();
        report.requests = self.engines().guest_requests(state, home);
        let demand = self.peers.demand_of(home);
        report.obstacles =
            self.scheduler.engines.guest_obstacles(state, home, demand, &mut self.indexes);
        let free = self.indexes.free_for_peers(state);
        report.outlook = self.scheduler.forecast(self.at, state, free);
        let mut report =
            self.peers.finish_report(self.clock(now), state, &self.nodes, home, report);
        self.rollback.prepare_report(state, home, &mut report);
        Some(report)
    }

    /// As a host: handles a home's answer. Returns the commands to commit.
    #[must_use]
    pub fn handle_peer_orders(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        orders: &PeerOrders,
    ) -> Vec<Command> {
        self.follow_era(now, state);
        if self.rollback.is_rolled_back(state) {
            return Vec::new();
        }
        self.rollback.record_answer_from(&orders.home);
        let Some(handled) = self.peers.handle_orders(now, at, state, orders) else {
            return Vec::new();
        };
        self.at = at;
        self.files.in_transit.handle_peer_orders(orders);
        self.files.prefetch_orders.handle_peer_orders(now, state, orders);
        if handled.demand_changed {
            self.scheduler.invalidate_plan();
        }
        handled.commands
    }

    /// The commands and alarms that follow from the state and from the passing of time.
    pub fn poll_commands(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
    ) -> (Vec<Command>, Vec<Alarm>) {
        self.at = at;
        self.follow_era(now, state);
        let clock = self.clock(now);
        let mut alarms = Vec::new();
        let mut commands = Vec::new();
        commands.extend(self.rollback.poll(state, &mut alarms));
        if self.rollback.is_rolled_back(state) {
            return (commands, alarms);
        }
        let is_check_due = self.is_check_due(now, state);
        if is_check_due {
            self.poll_ended_allocations(clock, state, &mut commands);
            self.suspicions.follow(now, state);
            self.nodes.poll_liveness(clock, state, &self.suspicions, &mut commands, &mut alarms);
            self.poll_peer_liveness(clock, state, &mut commands);
            commands.extend(self.old_terms.poll(now, state));
            if self.files.stores.poll_liveness(now, state) {
                self.scheduler.set_file_locations(self.files.locations());
            }
            // Once applied, these commands start further timers, which the next poll must see.
            self.checked_at =
                (self.nodes.is_large_site(state) || commands.is_empty()).then_some(now);
        }
        if let Some(restored) = state.recovering {
            if clock.reign_age() >= restore::hold(state) {
                commands.push(Command::EndRecovery(EndRecovery { restored }));
            }
            return (commands, alarms);
        }
        self.poll_network_checks(clock, state, is_check_due, &mut commands);
        let Self { nodes, peers, indexes, scheduler, files, .. } = self;
        self.usage.poll(&ProvisionalUsage { clock, state, nodes, peers }, &mut commands);
        scheduler.poll(clock, state, indexes, nodes, peers, &mut commands);
        self.allocations.poll(at, state, &mut commands);
        if is_check_due {
            peers.poll_grants(
                clock,
                state,
                scheduler.claims(),
                &scheduler.prefetches,
                &mut commands,
            );
            peers.poll_peerings(
                clock,
                state,
                |home| {
                    nodes.awaiting_output(state, home) > 0
                        || files.pending_for(state, home).next().is_some()
                        || outbox_for(state, home).next().is_some()
                        || state
                            .meters
                            .values()
                            .any(|it| it.held.is_some() && it.attempt.home == *home)
                },
                &mut commands,
            );
            poll_files(clock, state, files, scheduler, &mut commands);
            nodes.poll_outliers(clock, state, &mut commands, &mut alarms);
            commands.extend(reservation::over(state, at).map(Command::DeleteReservation));
            commands.extend(nodes.poll_evictions(at, state).into_iter().map(Command::EvictJobs));
            commands.extend(maintenance::advance_reboots(state, at));
            commands.extend(start_wait::poll(state, at));
        }
        if let Some(permits) = nodes.poll_burn_ins(now, state, is_check_due) {
            commands.push(Command::PermitBurnIns(permits));
        }
        let archive = self.archivist.poll(clock, state, &self.files.in_transit);
        commands.extend(archive.map(Command::ArchiveJobs));
        commands.extend(self.token_sweep.poll(clock, state));
        self.poll_prefetch_orders(now, state);
        (commands, alarms)
    }

    fn poll_peer_liveness(
        &mut self,
        clock: LeaderClock,
        state: &State,
        commands: &mut Vec<Command>,
    ) {
        self.peers.poll_liveness(
            clock,
            state,
            &self.suspicions,
            |peer| self.rollback.should_pin_revision(state, peer),
            commands,
        );
    }

    /// True if a job has begun to wait for a peer since the last call. The shell then wakes the
    /// peers, so that they report.
    pub fn take_new_demand(&mut self) -> bool {
        self.scheduler.take_new_demand()
    }

    /// A stalled gang is stopped after its check, so that its end can name the cause.
    fn poll_network_checks(
        &mut self,
        clock: LeaderClock,
        state: &State,
        is_check_due: bool,
        commands: &mut Vec<Command>,
    ) {
        if is_check_due {
            for stall in self.nodes.poll_stalls(clock.now, state) {
                commands.extend(self.network_checks.handle_stall(clock.now, state, stall));
            }
            self.network_checks.review(clock.now, state);
        }
        self.network_checks.poll(clock, state, commands);
    }

    fn is_check_due(&self, now: Instant, state: &State) -> bool {
        let Some(last) = self.checked_at else { return true };
        let elapsed = now.since(last);
        elapsed >= LARGE_SITE_CHECK_INTERVAL
            || (elapsed >= CHECK_INTERVAL && !self.nodes.is_large_site(state))
    }

    /// A delivery is ordered first, because it may find the true end of an attempt.
    fn poll_ended_allocations(
        &mut self,
        clock: LeaderClock,
        state: &State,
        commands: &mut Vec<Command>,
    ) {
        let Self { nodes, scheduler, files, exits, .. } = self;
        let engines = &mut scheduler.engines;
        if state.recovering.is_none() {
            commands.extend(engines.poll_closed(clock, state, nodes, &mut files.in_transit));
        }
        exits.poll(clock, state, nodes, |node| engines.exit_search(clock.now, node), commands);
    }

    fn clock(&self, now: Instant) -> LeaderClock {
        LeaderClock { now, at: self.at, reign: self.reign }
    }
}

fn poll_files(
    clock: LeaderClock,
    state: &State,
    files: &mut files::Files,
    scheduler: &mut Scheduler,
    commands: &mut Vec<Command>,
) {
    commands.extend(files.in_transit.poll(clock, state).map(Command::EndFileWaits));
    if files.in_transit.unstored != scheduler.file_locations().unstored {
        scheduler.set_file_locations(files.locations());
    }
    commands.extend(files::folder_sync::poll(state, clock.at));
    commands.extend(files.buckets.poll(clock, state, &files.stores));
}
