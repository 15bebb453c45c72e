//! The leader's view of the site's nodes: handles their reports, detects silent nodes, and decides
//! on burn-ins, outliers and evictions.

pub(crate) mod attempt_updates;
pub(crate) mod burn_in_permits;
pub(crate) mod checkpoints;
mod condition;
mod drain_deadlines;
mod enrolment_wave;
mod failed_gangs;
pub(crate) mod features;
mod health;
mod health_barrier;
mod images;
pub(crate) mod isolation;
pub(crate) mod maintenance;
pub(crate) mod reclaim;
pub(crate) mod report_interval;
mod setup_barrier;
mod stalls;
mod takeover;
pub(crate) mod tracked_node;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::apply::{breaker, node_failures, remove_node};
use federation_state::command::{
    ClearNodeSuspicion, Command, EndPermits, EvictJobs, PermitBurnIns, RecordParts, RegisterNode,
    StopStalledLease,
};
use federation_state::rules::site_size::{idle_report_interval, long_report_interval};
use federation_state::state::{Lease, Node, State};
use specs::fault::{Fault, FaultCode};
use specs::gpu::SignedProof;
use specs::id::{GpuIndex, NodeId, Revision, SiteId};
use specs::site::Terms;
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::{AttemptReport, NodeOrders, NodeReport};
use specs::wire::image::PullProgress;

use super::alarm::Alarm;
use super::clock::LeaderClock;
use super::heartbeat::NodeLiveness;
use super::metering::readings::LatestReadings;
use super::outliers::watch::OutlierWatch;
use super::suspicions::SuspicionTimes;
use burn_in_permits::PendingBurnIns;
use checkpoints::CheckpointTimes;
use drain_deadlines::DrainDeadlines;
use enrolment_wave::EnrolmentWave;
use failed_gangs::FailedGangs;
use report_interval::{is_settled, packet_span};
use stalls::Stalls;
use tracked_node::{TrackedNode, TrackedNodes};

/// A site with fewer nodes reclaims a node however few of the others are heard.
const HEARD_SHARE_FROM_NODES: usize = 4;
/// Nodes count as arriving for this long after the last first report.
const ARRIVAL_SPAN: Millis = Millis(2_000);
/// Most suspicions of one check. Thousands in one entry would stall every controller.
const SUSPICIONS_MAX: usize = 512;
/// No GPU is cordoned earlier in a reign, because many of the first GPUs to report may have the
/// same defect. After this long all running agents have reported.
const CORDON_DELAY: Millis = Millis(30_000);
/// Missing histories at a large site delay cordons for at most this long.
const CORDON_DELAY_MAX: Millis = Millis(300_000);

/// All that the leader knows of nodes besides the replicated state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Nodes {
    tracked: TrackedNodes,
    liveness: NodeLiveness,
    burn_ins: PendingBurnIns,
    /// For each node that has any, the number of bad GPUs on which jobs keep running.
    spared_gpus: BTreeMap<NodeId, usize>,
    outliers: OutlierWatch,
    checkpoints: CheckpointTimes,
    readings: LatestReadings,
    failed_gangs: FailedGangs,
    stalls: Stalls,
    drain_deadlines: DrainDeadlines,
    /// Replaces the long report interval that follows from the site's size.
    fixed_interval: Option<Millis>,
    /// When a node last sent its first report to this leader.
    arrival_at: Option<Instant>,
    /// Until then, the silence of nodes may be this leader's own fault.
    impaired_until: Option<Instant>,
    wave: EnrolmentWave,
}

specs::collections! {
    Nodes: tracked, liveness, burn_ins, spared_gpus, outliers, checkpoints, readings, failed_gangs,
    drain_deadlines, stalls
}

impl Nodes {
    /// Forgets all nodes.
    pub(crate) fn restarted(&self) -> Self {
        Self { fixed_interval: self.fixed_interval, ..Self::default() }
    }

    pub(crate) fn fix_interval(&mut self, interval: Millis) {
        self.fixed_interval = Some(interval);
    }

    /// Zero at a small site.
    pub(crate) fn long_interval(&self, state: &State) -> Millis {
        let nodes = state.nodes.len();
        self.fixed_interval.unwrap_or_else(|| long_report_interval(&state.terms(), nodes))
    }

    pub(crate) fn is_large_site(&self, state: &State) -> bool {
        self.long_interval(state) > Millis::ZERO
    }

    /// The longest interval that this leader or an earlier one may have ordered.
    fn longest_interval(&self, state: &State) -> Millis {
        let terms = state.longest_terms();
        let nodes = state.nodes.len();
        let interval = long_report_interval(&terms, nodes).max(self.long_interval(state));
        idle_report_interval(interval, terms.node_lease, nodes)
    }

    /// Until then a node may be following the long interval of an earlier leader.
    fn first_report_due(&self, clock: LeaderClock, state: &State) -> Instant {
        clock.reign.after(self.longest_interval(state))
    }

    fn has_arrivals(&self, now: Instant) -> bool {
        self.arrival_at.is_some_and(|at| now.since(at) < ARRIVAL_SPAN)
    }

    /// True while nodes arrive, or many burn-ins begin.
    pub(crate) fn is_busy(&self, now: Instant) -> bool {
        self.has_arrivals(now) || self.burn_ins.is_busy()
    }

    /// True while a new leader of a large site still works through the first reports. Suspecting the
    /// nodes that wait would double that work. One whose report has failed waits for up to an interval.
    fn is_catching_up(&self, clock: LeaderClock, state: &State) -> bool {
        self.arrival_at.is_some_and(|at| clock.now.since(at) < self.long_interval(state))
            && clock.reign_age() < state.terms().node_lease
    }

    pub(crate) fn handle_overload(&mut self, now: Instant) {
        self.impaired_until = self.impaired_until.max(Some(now));
    }

    /// Agents whose reports have failed wait for up to an interval before the next one.
    pub(crate) fn handle_lost_majority(&mut self, now: Instant, state: &State) {
        self.handle_overload(now.after(self.long_interval(state)));
    }

    /// How long a node must have been silent to be suspected now.
    fn suspicion_timeout(&self, now: Instant, terms: &Terms, has_jobs: bool) -> Millis {
        let usual = terms.suspect_node_after;
        let is_impaired = self.impaired_until.is_some_and(|at| now.since(at) < usual);
        let may_be_queuing = self.wave.is_active(now) && !has_jobs;
        if is_impaired || may_be_queuing { terms.node_lease.max(usual) } else { usual }
    }

    /// Suspects those of the silent nodes that have had their time to report.
    fn suspicions(&self, clock: LeaderClock, state: &State, silent: &[NodeId]) -> Vec<Command> {
        let terms = state.longest_terms();
        if clock.now < self.first_report_due(clock, state).after(terms.suspect_node_after) {
            return Vec::new();
        }
        let is_catching_up = self.is_catching_up(clock, state);
        silent
            .iter()
            .filter(|id| !is_catching_up || self.get(id).is_some())
            .filter(|id| {
                let has_jobs = state.leases_of(id).next().is_some();
                let timeout = self.suspicion_timeout(clock.now, &terms, has_jobs);
                clock.now.since(self.silent_since(id, clock.reign)) >= timeout
            })
            .filter_map(|id| state.nodes.get(id))
            .filter(|node| node.suspicion.is_none())
            .take(SUSPICIONS_MAX)
            .map(|node| maintenance::suspect(state, node, clock.at))
            .collect()
    }

    /// Gives the orders the long interval if the node may be quiet. Returns true if it has.
    pub(crate) fn lengthen_interval(
        &mut self,
        now: Instant,
        report: &NodeReport,
        orders: &mut NodeOrders,
    ) -> bool {
        let mut interval = orders.spread;
        if interval == Millis::ZERO || !is_settled(report, orders, interval) {
            return false;
        }
        if orders.leases.is_empty() && orders.permits.is_empty() {
            interval = idle_report_interval(interval, orders.lease_term, self.liveness.nodes());
        }
        let Some(tracked) = self.tracked.get_mut(&report.node) else { return false };
        let has_begun = tracked.incarnation == report.incarnation
            && tracked.quiet.begin(now, report.question, interval);
        if has_begun {
            orders.report_after = interval;
        }
        has_begun
    }

    /// Tells the node which of its gangs have finished their setup step, and holds back launches.
    pub(crate) fn release_gangs(
        &self,
        state: &State,
        report: &NodeReport,
        orders: &mut NodeOrders,
    ) {
        health_barrier::hold(state, &self.tracked, orders);
        setup_barrier::release(state, &self.tracked, report, orders);
    }

    pub(crate) fn handle_packet(&mut self, now: Instant, node: &NodeId) {
        if let Some(tracked) = self.tracked.get_mut(node) {
            tracked.quiet.handle_packet(now);
        }
    }

    pub(crate) fn handle_wakeup(&mut self, now: Instant, node: &NodeId) {
        if let Some(tracked) = self.tracked.get_mut(node) {
            tracked.quiet.handle_wakeup(now);
        }
    }

    /// Records an agent's report. Returns the commands to commit before it is answered.
    pub(crate) fn handle_report(
        &mut self,
        clock: LeaderClock,
        state: &State,
        report: &NodeReport,
    ) -> Result<Vec<Command>, Fault> {
        let LeaderClock { now, at, .. } = clock;
        let node = self.validate(clock, state, report)?;
        let attempts = self.attempt_updates(clock, state, node, report);
        let is_large_site = self.first_report_due(clock, state) > clock.reign;
        let span = packet_span(&state.terms(), self.long_interval(state));
        let tracked = self.tracked.entry(&report.node);
        tracked.identify(report)?;
        let is_late = tracked.heartbeat.is_late(report.question);
        let is_first = tracked.heartbeat.last_question_at().is_none();
        let is_heard = tracked.heartbeat.record(now, report.question, report.answered);
        if is_first {
            self.arrival_at = Some(now);
        }
        // The silence of a new node counts from its first report, not from the election.
        if node.source.is_none() {
            tracked.heartbeat.expect_from(now);
        }
        if is_large_site && !is_late {
            tracked.quiet.handle_report(now, report.question, is_heard || is_first, span);
        }

        let mut commands = before_attempts(state, report, at, is_late);
        if report.incarnation > node.incarnation {
            self.wave.handle_start(now, &report.node);
            commands.extend(self.checkpoints.record_last(state, &report.node));
        }
        let readings = self.readings.handle_report(clock, state, report, &attempts);
        if !attempts.is_empty() || !readings.is_empty() {
            commands.push(Command::RecordParts(RecordParts {
                node: report.node.clone(),
                incarnation: report.incarnation,
                attempts,
                at,
                readings,
            }));
        }
        if report.incarnation > node.incarnation {
            commands.push(Command::RegisterNode(RegisterNode {
                node: report.node.clone(),
                incarnation: report.incarnation,
                inventory: report.inventory.clone(),
                at,
            }));
        } else if let Some(suspicion) = node.suspicion.filter(|_| is_heard) {
            let node = report.node.clone();
            self.burn_ins.mark_returning(node.clone());
            commands.push(Command::ClearNodeSuspicion(ClearNodeSuspicion { node, suspicion }));
        }
        if is_late {
            // A later report has superseded the rest of this one.
            return Ok(commands);
        }
        commands.extend(features::update(state, report).map(Command::RecordFeatures));
        commands.extend(isolation::update(state, report).map(Command::RecordIsolation));
        commands.extend(health::gpu_update(state, report, at).map(Command::RecordHealth));
        commands.extend(maintenance::reboot_step(state, report, at));

        // A tenant controls the agent of a temporary node, and must not influence the comparison.
        if node.is_permanent() {
            self.outliers.handle_report(now, report);
        }
        tracked.update(now, report, self.outliers.is_pending(&report.node));
        self.checkpoints.handle_report(state, report);
        commands.extend(self.checkpoints.record_first(state, &report.node));
        self.stalls.handle_report(state, report);
        commands.extend(self.next_burn_in(now, state, report).map(Command::PermitBurnIns));
        match breaker::spared(node) {
            0 => self.spared_gpus.remove(&report.node),
            gpus => self.spared_gpus.insert(report.node.clone(), gpus),
        };
        Ok(commands)
    }

    /// Records the burn-ins that the node needs. At a large site, the answer may permit the next one.
    fn next_burn_in(
        &mut self,
        now: Instant,
        state: &State,
        report: &NodeReport,
    ) -> Option<PermitBurnIns> {
        self.burn_ins.handle_report(state, report);
        if !self.is_large_site(state) || self.has_arrivals(now) {
            return None;
        }
        self.burn_ins.permit_next(now, state, report)
    }

    /// Returns the reporting node, or the reason to refuse its report.
    fn validate<'a>(
        &self,
        clock: LeaderClock,
        state: &'a State,
        report: &NodeReport,
    ) -> Result<&'a Node, Fault> {
        let Some(node) = state.nodes.get(&report.node) else {
            return Err(maintenance::unknown_node(state, &report.node));
        };
        if report.incarnation < node.incarnation || report.incarnation <= node.before {
            let message =
                format!("a newer instance of the agent of {} has registered", report.node);
            let hint = "run one agent per node and directory; if it came back from a backup, start it again";
            return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
        }
        super::engines::check_report(state, node, report)?;
        takeover::check(
            clock.now,
            self.first_report_due(clock, state),
            state,
            node,
            report,
            &self.tracked,
        )?;
        if let Err(why) = report.inventory.facts.check() {
            let message = format!("the report of {} is invalid: {why}", report.node);
            return Err(Fault::new(FaultCode::InvalidArgument, message));
        }
        Ok(node)
    }

    /// The attempts of a report to record now. Errors of gangs whose cause is not known yet are
    /// left out.
    fn attempt_updates(
        &mut self,
        clock: LeaderClock,
        state: &State,
        node: &Node,
        report: &NodeReport,
    ) -> Vec<AttemptReport> {
        // A report that was in flight while the node was cut off omits the attempts that began
        // later.
        let is_current = !self.is_late(report) && node.suspicion.is_none();
        let mut updates = attempt_updates::of(state, report, is_current);
        for attempt in &mut updates {
            isolation::name_refusal(state, report, attempt);
        }
        // Nothing is deferred for a new incarnation: its registration discards unrecorded attempts.
        if node.incarnation >= report.incarnation {
            let due = self.first_report_due(clock, state);
            self.failed_gangs.attribute(clock, due, state, &self.tracked, &node.id, &mut updates);
        }
        updates
    }

    /// Suspects silent nodes, and reclaims the leases and permits of suspected ones once they have
    /// expired.
    pub(crate) fn poll_liveness(
        &mut self,
        clock: LeaderClock,
        state: &State,
        suspicions: &SuspicionTimes,
        commands: &mut Vec<Command>,
        alarms: &mut Vec<Alarm>,
    ) {
        let LeaderClock { now, at, reign } = clock;
        let terms = state.longest_terms();
        for node in self.liveness.follow(&state.nodes, reign) {
            self.forget(&node);
        }
        if self.burn_ins.is_busy() {
            self.wave.handle_many_burn_ins(now);
        }
        let silent = match now.0.checked_sub(terms.suspect_node_after.0).map(Instant) {
            Some(until) => self.liveness.silent(until, |id| self.tracked.silent_since(id, reign)),
            None => Vec::new(),
        };
        commands.extend(silent.iter().flat_map(|node| self.checkpoints.record_last(state, node)));
        commands.extend(self.suspicions(clock, state, &silent));
        commands.extend(node_failures::review::due(state, at));
        let mut reclaims = Vec::new();
        for (node, known) in suspicions.nodes() {
            commands.extend(self.readings.flush(state, node, at));
            let suspicion = known.revision;
            let suspected_for = known.age(clock, state);
            reclaims.extend(reclaim::due(state, node, suspicion, suspected_for, at));
            let is_expired = suspected_for >= terms.release_node_after();
            if is_expired && burn_in_permits::has_permits(state, node) {
                commands.push(Command::EndPermits(EndPermits { node: node.clone(), suspicion }));
            }
        }
        if !self.spared_gpus.is_empty() {
            alarms.push(Alarm::GpusSpared { gpus: self.spared_gpus.values().sum() });
        }

        if reclaims.is_empty() {
            return;
        }
        // A new leader has yet to measure the silence of the nodes that others have suspected.
        let suspected = suspicions.nodes().map(|(node, _)| node);
        let silent: BTreeSet<&NodeId> = silent.iter().chain(suspected).collect();
        // The silence of a retired node is no evidence of a network fault.
        let retired = silent.iter().filter(|id| remove_node::is_retired(state, id)).count();
        let nodes = self.liveness.nodes().saturating_sub(retired);
        let heard = self.liveness.nodes().saturating_sub(silent.len());
        let too_few = heard * 100 < nodes * usize::try_from(terms.heard_percent_min).unwrap_or(100);
        if nodes >= HEARD_SHARE_FROM_NODES && too_few {
            alarms.push(Alarm::ReclaimsHeld { heard, nodes });
            return;
        }
        commands.extend(reclaims);
    }

    /// Commits the last checkpoint times and readings of a node whose attempts are given up.
    pub(crate) fn flush(&mut self, state: &State, node: &NodeId, at: Timestamp) -> Vec<Command> {
        let mut commands = Vec::from_iter(self.checkpoints.record_last(state, node));
        commands.extend(self.readings.flush(state, node, at));
        commands
    }

    /// Drops all records of a node that has left the site.
    fn forget(&mut self, node: &NodeId) {
        self.tracked.remove(node);
        self.burn_ins.forget(node);
        self.spared_gpus.remove(node);
        self.checkpoints.forget(node);
        self.readings.forget(node);
        self.outliers.forget(node);
    }

    /// Continues the comparison of GPUs, and cordons the faulty ones.
    pub(crate) fn poll_outliers(
        &mut self,
        clock: LeaderClock,
        state: &State,
        commands: &mut Vec<Command>,
        alarms: &mut Vec<Alarm>,
    ) {
        self.outliers.compare(state, &mut self.tracked);
        if self.has_all_results(clock, state) {
            self.outliers.poll_cordons(clock.now, state, commands, alarms);
        }
    }

    /// True once the running agents have had the time to report their burn-ins. At a large site, a
    /// node may omit them until this leader requests its history.
    fn has_all_results(&self, clock: LeaderClock, state: &State) -> bool {
        let interval = self.longest_interval(state);
        let awaits_history =
            self.outliers.lacked_history_at().is_some_and(|at| clock.now.since(at) < interval)
                && clock.reign_age() < CORDON_DELAY_MAX;
        clock.reign_age() >= CORDON_DELAY.plus(interval) && !awaits_history
    }

    /// Stops the attempts that have made no progress for as long as their jobs allow.
    pub(crate) fn poll_stalls(&mut self, now: Instant, state: &State) -> Vec<StopStalledLease> {
        self.stalls.poll(now, state, &self.tracked)
    }

    /// The nodes from which jobs must be evicted now.
    pub(crate) fn poll_evictions(&mut self, at: Timestamp, state: &State) -> Vec<EvictJobs> {
        self.drain_deadlines.poll(at, state)
    }

    /// The burn-ins to permit: at a periodic check, or when a node has returned.
    pub(crate) fn poll_burn_ins(
        &mut self,
        now: Instant,
        state: &State,
        is_check_due: bool,
    ) -> Option<PermitBurnIns> {
        if self.burn_ins.is_empty() {
            return None;
        }
        let is_large_site = self.is_large_site(state);
        self.burn_ins.poll(now, state, is_check_due, is_large_site, self.has_arrivals(now))
    }

    /// True if a later report of the node has arrived.
    pub(crate) fn is_late(&self, report: &NodeReport) -> bool {
        self.get(&report.node).is_some_and(|it| it.heartbeat.is_late(report.question))
    }

    pub(crate) fn get(&self, node: &NodeId) -> Option<&TrackedNode> {
        self.tracked.get(node)
    }

    /// The burn-in results that the node's reports may omit.
    pub(crate) fn known_results(&self, state: &State, report: &NodeReport) -> Vec<Revision> {
        let Some(node) = self.get(&report.node) else { return Vec::new() };
        if !self.is_large_site(state) || node.incarnation != report.incarnation {
            return Vec::new();
        }
        node.burn_ins.values().map(|result| result.number).collect()
    }

    /// True while the node's results may stay on the node. All nodes of a large site would otherwise
    /// send them to a new leader at once, minutes before the comparison can import them.
    pub(crate) fn defers_results(&self, state: &State, report: &NodeReport) -> bool {
        self.is_large_site(state)
            && self.outliers.lacks_history(report)
            && state.nodes.get(&report.node).is_some_and(Node::is_permanent)
    }

    /// The GPU's proof, according to its node's last report.
    pub(crate) fn proof(&self, node: &NodeId, gpu: GpuIndex) -> Option<&SignedProof> {
        self.get(node)?.proofs.get(&gpu)
    }

    pub(crate) fn silent_since(&self, node: &NodeId, reign: Instant) -> Instant {
        self.tracked.silent_since(node, reign)
    }

    /// None unless a node of the lease lacks its image.
    pub(crate) fn pull_progress(&self, lease: &Lease) -> Option<PullProgress> {
        images::progress(&self.tracked, lease)
    }

    /// The number of reachable nodes that have output for the home.
    pub(crate) fn awaiting_output(&self, state: &State, home: &SiteId) -> usize {
        let reachable = state.nodes.values().filter(|node| node.suspicion.is_none());
        let tracked = reachable.filter_map(|node| self.get(&node.id));
        tracked.filter(|node| node.awaiting_output.contains(home)).count()
    }

    pub(crate) fn outliers(&self) -> &OutlierWatch {
        &self.outliers
    }

    pub(crate) fn readings(&self) -> &LatestReadings {
        &self.readings
    }

    pub(crate) fn checkpoints(&self) -> &CheckpointTimes {
        &self.checkpoints
    }

    /// The entries of the liveness index that do not follow from the state.
    pub(crate) fn violations(&mut self, state: &State, reign: Instant) -> Vec<String> {
        self.liveness.violations(&state.nodes, reign, |id| self.tracked.silent_since(id, reign))
    }
}

/// The commands that must precede the starts and ends in a report.
fn before_attempts(
    state: &State,
    report: &NodeReport,
    at: Timestamp,
    is_late: bool,
) -> Vec<Command> {
    let mut commands = Vec::new();
    // The jobs that the node has refused must not be placed there again.
    let trouble = health::trouble_update(state, report, at).filter(|_| !is_late);
    commands.extend(trouble.map(Command::MarkNode));
    let port_fault = health::port_update(state, report, at).filter(|_| !is_late);
    commands.extend(port_fault.map(Command::RecordPortFault));
    // One report may have the image, a GPU's fault and the end of a short job.
    commands.extend(images::updates(state, report).into_iter().map(Command::RecordImage));
    commands.extend(health::gpu_faults(state, report, at).into_iter().map(Command::RecordGpuFault));
    commands
}
