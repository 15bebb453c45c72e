//! The runner: turns orders into actions, and fences attempts whose lease has expired.

use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use specs::gpu::{BurnInPermit, GpuReport, GpuState};
use specs::id::{
    Epoch, GpuIndex, HeartbeatSeq, Incarnation, JobId, LeaseId, NodeId, Revision, SiteId,
};
use specs::isolation::NodeIsolation;
use specs::job::JobFeature;
use specs::job::user_signal::SignalOrder;
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::{
    AttemptPhase, AttemptReport, Cause, Checkpoint, DesiredState, Ending, Inventory, Launch,
    LeaseOrder, LeaseValidity, NodeOrders, NodeReport, NodeTrouble, Outcome, ValidityKind,
};
use specs::wire::failure::AttemptActivity;
use specs::wire::image::{ContainerSupport, ImageOrder, ImageStatus};
use specs::wire::infiniband::PortStatus;
use specs::wire::node::NodeFinding;
use specs::wire::parts::PendingFiles;
use specs::wire::prefetch::CacheReport;

use crate::gpu_faults::GpuFaults;
use crate::health_check::HealthCheck;
use crate::infiniband;
use crate::reboot::Rebooter;
use crate::report_filter::ReportFilter;
use crate::usage_meter::{MeteredGpus, UsageMeter};

/// Most reports that are remembered while their answers are pending.
const ASKED_MAX: usize = 64;

/// Most leases that are remembered after their attempts were deleted.
const DELETED_MAX: usize = 256;

/// Attempts are warned in the last of this many equal parts of their lease.
const WARNING_PART: u64 = 10;
/// Answers that count down to one deadline differ by up to this much, because of their delays.
const DEADLINE_JITTER: Millis = Millis(10_000);

/// The shell's next action.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "the queue of actions is drained at once")]
pub enum Action {
    /// Start the attempt's processes, and kill them at the deadline unless it is extended. An
    /// attempt without a deadline may run for ever.
    Start { lease: LeaseId, known: KnownAttempt, launch: Launch, deadline: Option<Instant> },
    /// Move the deadline, possibly to an earlier time.
    Extend { lease: LeaseId, deadline: Option<Instant> },
    /// Signal the processes to end, and kill them after their job's grace period.
    Stop { lease: LeaseId },
    /// Set the attempt's time limit, which counts from its start. Zero means no limit.
    Limit { lease: LeaseId, time_limit: Millis },
    /// Send those of these signals that the attempt has not had. Each order repeats them.
    Signal { lease: LeaseId, signals: Vec<SignalOrder> },
    /// Use this image, and start the tasks if the order allows it.
    Image { lease: LeaseId, order: ImageOrder },
    /// Start the tasks, because all nodes have finished the setup step.
    StartTasks { lease: LeaseId },
    /// Kill the processes at once: the deadline has passed.
    Kill { lease: LeaseId },
    /// The site is done with the attempt. Its output may be deleted eventually.
    Forget { lease: LeaseId },
    /// Store [`Rebooter::attempt`] durably, then start the reboot command.
    Reboot,
}

/// The attempt that a lease is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownAttempt {
    pub home: SiteId,
    pub job: JobId,
    pub epoch: Epoch,
}

/// An attempt that an earlier process of the same incarnation started, and that still runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdoptedAttempt {
    pub lease: LeaseId,
    /// Whether it was signalled to end.
    pub is_stopping: bool,
    /// When it is killed unless the deadline is extended. None if never.
    pub deadline: Option<Instant>,
    /// See [`Runner::limit`].
    pub limit: Option<Instant>,
    /// See [`Runner::warn_at`].
    pub warning: Millis,
    /// Zero if its processes were still being started.
    pub started_at: Timestamp,
    pub time_limit: Millis,
}

/// The bound on an attempt's deadline. It counts from when a report was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Limit {
    /// Only the node's lease.
    NodeLease,
    /// The node's lease, and this time.
    At(Instant),
    /// No bound.
    Open,
}

impl Limit {
    /// The earlier of this and the end of the node's lease.
    fn within(self, covered_until: Instant) -> Option<Instant> {
        match self {
            Self::NodeLease => Some(covered_until),
            Self::At(limit) => Some(limit.min(covered_until)),
            Self::Open => None,
        }
    }
}

#[derive(Debug, Clone)]
struct Attempt {
    phase: AttemptPhase,
    limit: Limit,
    /// Until when the node's lease covers it.
    covered_until: Instant,
    /// How long before its deadline its processes are signalled to end.
    warning: Millis,
    outcome: Option<Outcome>,
    /// Its deadline has passed and its kill was ordered.
    fenced: bool,
    started_at: Timestamp,
    ended_at: Timestamp,
    /// According to the site's last orders.
    time_limit: Millis,
}

impl Attempt {
    fn deadline(&self) -> Option<Instant> {
        self.limit.within(self.covered_until)
    }

    /// Sets the warning to the last part of the term that the latest answer granted. That term
    /// counts, because after it was shortened, answers extend nothing until the old one has almost
    /// expired. Returns true if the warning has changed.
    fn warn_late(&mut self, asked_at: Instant, given: Option<Instant>) -> bool {
        let term = given.map_or(Millis::ZERO, |given| given.since(asked_at));
        let before = core::mem::replace(&mut self.warning, Millis(term.0 / WARNING_PART));
        self.warning != before
    }

    /// True if an answer only counts down to the known end of its loan, as during a cut. The rest of
    /// a term must not shorten the warning, or the attempt would have no time to save.
    fn is_countdown(&self, asked_at: Instant, given: Option<Instant>) -> bool {
        let (Limit::At(end), Some(given)) = (self.limit, given) else { return false };
        end.0.abs_diff(given.0) <= DEADLINE_JITTER.0
            && given.since(asked_at).0 / WARNING_PART < self.warning.0
    }

    fn has_ended(&self) -> bool {
        self.phase == AttemptPhase::Ended
    }

    fn end(&mut self, outcome: Outcome, at: Timestamp) {
        self.phase = AttemptPhase::Ended;
        self.outcome = Some(outcome);
        self.ended_at = at;
    }
}

/// A report that awaits its answer.
#[derive(Debug, Clone)]
struct PendingReport {
    at: Instant,
    /// The attempts that it listed as ended.
    ended: BTreeSet<LeaseId>,
    /// The attempts that answers to later reports have begun.
    begun_later: BTreeSet<LeaseId>,
}

/// The attempts and the reports of one incarnation.
#[derive(Debug, Clone)]
pub struct Runner {
    node: NodeId,
    incarnation: Incarnation,
    inventory: Inventory,
    process: u64,
    machine: u64,
    isolation: Option<NodeIsolation>,
    containers: Option<ContainerSupport>,
    findings: Vec<NodeFinding>,
    ports: Vec<PortStatus>,
    /// The shell passes it the ends of attempts, and runs its checks.
    pub health_check: HealthCheck,
    awaiting_output: Vec<SiteId>,
    pending_files: Vec<PendingFiles>,
    retains_files: bool,
    input_cache: Option<CacheReport>,
    /// The images of the attempts that the site has not allowed to start yet.
    images: BTreeMap<LeaseId, ImageStatus>,
    last_question: HeartbeatSeq,
    asked: BTreeMap<HeartbeatSeq, PendingReport>,
    answered: HeartbeatSeq,
    obeyed: Revision,
    former_obeyed: Revision,
    /// The leases of the last attempts that orders have deleted.
    deleted: VecDeque<LeaseId>,
    /// The same at the last rotation. A thief may have deleted attempts that the site still orders.
    deleted_before_rotation: VecDeque<LeaseId>,
    attempts: BTreeMap<LeaseId, Attempt>,
    health: Vec<GpuReport>,
    health_filter: ReportFilter,
    checkpoints: Vec<Checkpoint>,
    activity: Vec<AttemptActivity>,
    gpu_faults: GpuFaults,
    trouble: Option<NodeTrouble>,
    is_asked_for_proofs: bool,
    withheld: BTreeSet<GpuIndex>,
    released: BTreeSet<GpuIndex>,
    /// None if the site does not support permits.
    permits: Option<Vec<BurnInPermit>>,
    sends_history: bool,
    /// When the last applied orders expire.
    covered_until: Instant,
    rebooter: Rebooter,
    meter: UsageMeter,
    actions: VecDeque<Action>,
}

specs::collections!(Runner: attempts, images, pending_files, awaiting_output, meter, gpu_faults);

impl Runner {
    /// Starts a new incarnation. `ended` are the attempts of earlier ones: results that were never
    /// reported, and orphans that the shell has already killed.
    #[must_use]
    pub fn new(
        node: NodeId,
        incarnation: Incarnation,
        inventory: Inventory,
        ended: impl IntoIterator<Item = AttemptReport>,
    ) -> Self {
        let attempts = ended.into_iter().map(|report| {
            let attempt = Attempt {
                phase: AttemptPhase::Ended,
                limit: Limit::NodeLease,
                covered_until: Instant::ZERO,
                warning: Millis::ZERO,
                outcome: report.outcome,
                fenced: false,
                started_at: report.started_at,
                ended_at: report.ended_at,
                time_limit: Millis::ZERO,
            };
            (report.lease, attempt)
        });
        Self {
            node,
            incarnation,
            inventory,
            process: 0,
            machine: 0,
            isolation: None,
            containers: None,
            findings: Vec::new(),
            ports: Vec::new(),
            health_check: HealthCheck::default(),
            awaiting_output: Vec::new(),
            pending_files: Vec::new(),
            retains_files: false,
            input_cache: None,
            images: BTreeMap::new(),
            last_question: HeartbeatSeq(0),
            asked: BTreeMap::new(),
            answered: HeartbeatSeq(0),
            obeyed: Revision(0),
            former_obeyed: Revision(0),
            deleted: VecDeque::new(),
            deleted_before_rotation: VecDeque::new(),
            attempts: attempts.collect(),
            health: Vec::new(),
            health_filter: ReportFilter::default(),
            checkpoints: Vec::new(),
            activity: Vec::new(),
            gpu_faults: GpuFaults::default(),
            trouble: None,
            is_asked_for_proofs: false,
            withheld: BTreeSet::new(),
            released: BTreeSet::new(),
            permits: None,
            sends_history: false,
            covered_until: Instant::ZERO,
            rebooter: Rebooter::default(),
            meter: UsageMeter::default(),
            actions: VecDeque::new(),
        }
    }

    /// Continues an incarnation in a new process, with its running attempts. Questions are numbered
    /// from `asked`, which must exceed all earlier numbers.
    #[must_use]
    pub fn resumed(
        mut self,
        asked: HeartbeatSeq,
        adopted: impl IntoIterator<Item = AdoptedAttempt>,
    ) -> Self {
        self.last_question = asked;
        for it in adopted {
            let phase = match it.started_at {
                _ if it.is_stopping => AttemptPhase::Stopping,
                Timestamp(0) => AttemptPhase::Starting,
                Timestamp(_) => AttemptPhase::Running,
            };
            let limit = match (it.deadline, it.limit) {
                (None, _) => Limit::Open,
                (Some(_), None) => Limit::NodeLease,
                (Some(_), Some(limit)) => Limit::At(limit),
            };
            let attempt = Attempt {
                phase,
                limit,
                // If the limit came first, the lease that covers it is at least as long.
                covered_until: it.deadline.unwrap_or(Instant::ZERO),
                warning: it.warning,
                outcome: None,
                fenced: false,
                started_at: it.started_at,
                ended_at: Timestamp(0),
                time_limit: it.time_limit,
            };
            self.attempts.insert(it.lease, attempt);
        }
        self
    }

    /// The reboot state. By default the runner has no reboot command.
    pub fn rebooter(&mut self) -> &mut Rebooter {
        &mut self.rebooter
    }

    /// The usage in the reports. The shell passes it starts, ends and samples.
    pub fn meter(&mut self) -> &mut UsageMeter {
        &mut self.meter
    }

    /// The faults in the reports. The shell passes it starts, ends and the driver's events.
    pub fn gpu_faults(&mut self) -> &mut GpuFaults {
        &mut self.gpu_faults
    }

    /// True while reports omit a failure that the driver may still explain. The first report of an
    /// incarnation and the last one must wait for that.
    #[must_use]
    pub fn withholds_ends(&self) -> bool {
        self.gpu_faults.poll_timeout().is_some()
    }

    /// The attempts whose tasks have started and not ended, with their start times.
    pub fn started(&self) -> impl Iterator<Item = (LeaseId, Timestamp)> {
        let unended = self.attempts.iter().filter(|(_, it)| !it.has_ended());
        unended.map(|(lease, it)| (*lease, it.started_at)).filter(|(_, at)| *at > Timestamp::ZERO)
    }

    /// Keeps jobs away from a machine that is going down, also if its reboot was cancelled.
    fn reboot_trouble(&self) -> Option<NodeTrouble> {
        self.rebooter.is_rebooting().then(|| NodeTrouble {
            cause_number: Cause::Evicted.number(),
            why: "its reboot command was started".into(),
            restarts: false,
            leaves: false,
        })
    }

    /// The end of an attempt's own term, such as a loan's, which applies besides the node's lease.
    #[must_use]
    pub fn limit(&self, lease: LeaseId) -> Option<Instant> {
        match self.attempts.get(&lease)?.limit {
            Limit::At(limit) => Some(limit),
            Limit::NodeLease | Limit::Open => None,
        }
    }

    /// True if no attempt runs, and the site has acknowledged all ends.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.attempts.is_empty()
    }

    /// Attempts whose ends the site may not have yet.
    pub fn ended(&self) -> impl Iterator<Item = LeaseId> {
        self.attempts.iter().filter(|(_, it)| it.has_ended()).map(|(lease, _)| *lease)
    }

    /// When an attempt's processes are signalled to end unless its deadline is extended: in the
    /// last tenth of the lease.
    #[must_use]
    pub fn warn_at(&self, lease: LeaseId) -> Option<Instant> {
        let attempt = self.attempts.get(&lease)?;
        Some(Instant(attempt.deadline()?.0.saturating_sub(attempt.warning.0)))
    }

    /// Sets the health of the node's GPUs. Empty if it is not monitored.
    pub fn set_health(&mut self, health: Vec<GpuReport>) {
        self.health = health;
    }

    /// True if a change to this health can wait for the next periodic report.
    #[must_use]
    pub fn may_defer_health(&self, health: &[GpuReport]) -> bool {
        self.health_filter.may_defer(&self.health, health)
    }

    /// Sets the reason why no new attempt can start here, or clears it.
    pub fn set_trouble(&mut self, trouble: Option<NodeTrouble>) {
        self.trouble = trouble;
    }

    /// Sets the times of the last checkpoints. Those of ended attempts are dropped.
    pub fn set_checkpoints(&mut self, mut checkpoints: Vec<Checkpoint>) {
        checkpoints.retain(|it| self.attempts.get(&it.lease).is_some_and(|it| !it.has_ended()));
        self.checkpoints = checkpoints;
    }

    /// Sets when the attempts were last active. Ended attempts are dropped.
    pub fn set_activity(&mut self, mut activity: Vec<AttemptActivity>) {
        activity.retain(|it| self.attempts.get(&it.lease).is_some_and(|it| !it.has_ended()));
        self.activity = activity;
    }

    /// True if the site uses only GPUs with a proof, according to its last orders.
    #[must_use]
    pub fn is_asked_for_proofs(&self) -> bool {
        self.is_asked_for_proofs
    }

    /// The cordoned GPUs, according to the last orders.
    #[must_use]
    pub fn withheld(&self) -> &BTreeSet<GpuIndex> {
        &self.withheld
    }

    /// True if the last orders request the results of earlier burn-ins.
    #[must_use]
    pub fn sends_history(&self) -> bool {
        self.sends_history
    }

    /// The quarantined GPUs that an operator has released, according to the last orders.
    #[must_use]
    pub fn released(&self) -> &BTreeSet<GpuIndex> {
        &self.released
    }

    /// The burn-ins that the site permits. Like attempts, they expire with the orders. None if the
    /// site does not support permits.
    #[must_use]
    pub fn permits(&self, now: Instant) -> Option<&[BurnInPermit]> {
        let is_covered = now < self.covered_until;
        self.permits.as_deref().map(|permits| if is_covered { permits } else { &[] })
    }

    /// Why nothing may start on one of these GPUs.
    fn unsound(&self, gpus: &[GpuIndex]) -> Option<String> {
        let mut health = self.health.iter().map(|report| &report.health);
        let bad = health.find(|gpu| gpus.contains(&gpu.index) && is_barred(gpu.state))?;
        Some(alloc::format!("GPU {} is {}: {}", bad.index, bad.state, bad.why))
    }

    /// The next report, with the agent's whole state.
    pub fn ask(&mut self, now: Instant) -> NodeReport {
        self.last_question = HeartbeatSeq(self.last_question.0 + 1);
        let ended = self.ended().filter(|lease| !self.gpu_faults.withholds(*lease)).collect();
        self.asked.insert(
            self.last_question,
            PendingReport { at: now, ended, begun_later: BTreeSet::new() },
        );
        while self.asked.len() > ASKED_MAX {
            self.asked.pop_first();
        }
        NodeReport {
            node: self.node.clone(),
            incarnation: self.incarnation,
            question: self.last_question,
            obeyed: self.obeyed,
            former_obeyed: self.former_obeyed,
            answered: self.answered,
            inventory: self.inventory.clone(),
            attempts: self
                .attempts
                .iter()
                .map(|(lease, it)| report(*lease, it, &self.gpu_faults))
                .collect(),
            health: self.health.iter().map(|gpu| self.health_filter.apply(gpu)).collect(),
            supports_permits: true,
            checkpoints: self.checkpoints.clone(),
            trouble: self.trouble.clone().or_else(|| self.reboot_trouble()),
            supports_limits: true,
            supports_signals: true,
            process: self.process,
            machine: self.machine,
            features: self.features(),
            reboot: Some(self.rebooter.report()),
            follows_renames: true,
            isolation: self.isolation.clone(),
            containers: self.containers.clone(),
            findings: self.findings.clone(),
            cleared_through: self.cleared_through(),
            ports: self.ports.clone(),
            port_fault: infiniband::describe_fault(&self.ports),
            awaiting_output: self.awaiting_output.clone(),
            pending_files: self.pending_files.clone(),
            retains_files: self.retains_files,
            input_cache: self.input_cache.clone(),
            images: self.images.values().cloned().collect(),
            engine: None,
            has_left: false,
            is_delivery: false,
            network_check: None,
            readings: self.meter.readings(now),
            gpu_loads: self.meter.loads(now),
            gpu_faults: self.gpu_faults.reports(),
            activity: self.activity.clone(),
        }
    }

    /// An attempt that has begun here must not be held back on the other nodes of its gang.
    fn cleared_through(&self) -> Option<LeaseId> {
        Some(self.running().fold(self.health_check.cleared_through()?, Ord::max))
    }

    fn features(&self) -> Vec<String> {
        let supported = JobFeature::ALL.iter().filter(|feature| match &self.containers {
            Some(containers) => containers.allows(**feature),
            None => !matches!(
                feature,
                JobFeature::Image
                    | JobFeature::ImageGpus
                    | JobFeature::NamespaceObjects
                    | JobFeature::PassedFields
            ),
        });
        supported.map(|feature| feature.as_str().to_owned()).collect()
    }

    /// Sets the homes that have not received the output of an ended attempt yet.
    pub fn set_awaiting_output(&mut self, homes: Vec<SiteId>) {
        self.awaiting_output = homes;
    }

    /// Sets the attempts whose files the node has yet to send.
    pub fn set_pending_files(&mut self, pending: Vec<PendingFiles>) {
        self.pending_files = pending;
    }

    /// Sets whether the node has files that it may have to send again.
    pub fn set_retains_files(&mut self, retains_files: bool) {
        self.retains_files = retains_files;
    }

    /// Sets the large inputs that the node has. By default it has no cache.
    pub fn set_input_cache(&mut self, cache: Option<CacheReport>) {
        self.input_cache = cache;
    }

    /// Sets whether the node can run containers. By default it cannot.
    pub fn set_containers(&mut self, containers: ContainerSupport) {
        self.containers = Some(containers);
    }

    /// Sets the problems that the last check of the machine found.
    pub fn set_findings(&mut self, findings: Vec<NodeFinding>) {
        self.findings = findings;
    }

    /// Sets the state of the node's InfiniBand ports.
    pub fn set_ports(&mut self, ports: Vec<PortStatus>) {
        self.ports = ports;
    }

    /// Records how far an attempt is with its image.
    pub fn handle_image(&mut self, status: ImageStatus) {
        if self.attempts.contains_key(&status.lease) {
            self.images.insert(status.lease, status);
        }
    }

    /// Sets a number that is unique to this process, and one that identifies this boot of the
    /// machine.
    #[must_use]
    pub fn of_process(self, process: u64, machine: u64) -> Self {
        Self { process, machine, ..self }
    }

    /// Sets what the reports state about the isolation of jobs.
    #[must_use]
    pub fn with_isolation(self, isolation: NodeIsolation) -> Self {
        Self { isolation: Some(isolation), ..self }
    }

    pub fn set_isolation(&mut self, isolation: NodeIsolation) {
        self.isolation = Some(isolation);
    }

    /// False for orders that are foreign, outdated, or only an acknowledgement.
    #[must_use]
    pub fn would_obey(&self, orders: &NodeOrders) -> bool {
        orders.node == self.node
            && orders.incarnation == self.incarnation
            && self.asked.contains_key(&orders.question)
            && !orders.hold
            && orders.revision >= self.obeyed
    }

    /// The site has replaced its key. A thief of the old one may have given orders of any revision.
    pub fn handle_key_rotation(&mut self) {
        self.former_obeyed = self.former_obeyed.max(self.obeyed);
        self.obeyed = Revision(0);
        self.asked.clear();
        self.deleted_before_rotation.clone_from(&self.deleted);
    }

    /// Handles the answer to a report.
    pub fn handle_orders(&mut self, now: Instant, at: Timestamp, orders: NodeOrders) {
        if orders.node != self.node || orders.incarnation != self.incarnation {
            return;
        }
        if !self.asked.contains_key(&orders.question) {
            return;
        }
        self.answered = self.answered.max(orders.question);
        // The report stays pending: a duplicate of it may still receive a usable answer.
        if orders.hold || orders.revision < self.obeyed {
            return;
        }
        let Some(asked) = self.asked.remove(&orders.question) else { return };
        self.obeyed = orders.revision;
        self.former_obeyed = Revision(0);
        self.is_asked_for_proofs = orders.prove;
        self.health_filter.follow(&orders);
        self.withheld = orders.withheld.iter().copied().collect();
        self.released = orders.released.iter().copied().collect();
        let covered_until = asked.at.after(orders.lease_term);
        self.permits = orders.permits_only.then_some(orders.permits);
        self.sends_history = orders.send_history;
        self.covered_until = self.covered_until.max(covered_until);
        let mut named = BTreeSet::new();
        for order in orders.leases {
            named.insert(order.lease);
            self.health_check.handle_order(order.lease);
            if !self.attempts.contains_key(&order.lease) {
                for (_, earlier) in self.asked.range_mut(..orders.question) {
                    earlier.begun_later.insert(order.lease);
                }
            }
            self.obey(now, at, &asked, covered_until, order);
        }
        self.revoke_unnamed(&named, &asked);
        if let Some(order) = orders.reboot
            && self.running().next().is_none()
            && self.rebooter.handle_order(now, order)
        {
            self.actions.push_back(Action::Reboot);
        }
    }

    fn obey(
        &mut self,
        now: Instant,
        at: Timestamp,
        asked: &PendingReport,
        covered_until: Instant,
        order: LeaseOrder,
    ) {
        let lease = order.lease;
        let Some(attempt) = self.attempts.get_mut(&lease) else {
            self.begin(now, at, asked, covered_until, order);
            return;
        };
        if attempt.has_ended() {
            return;
        }
        let before = attempt.deadline();
        attempt.covered_until = attempt.covered_until.max(covered_until);
        let limit = limit_of(&order.validity, asked.at);
        let given = limit.unwrap_or(attempt.limit).within(covered_until);
        let is_countdown = given < Some(covered_until) && attempt.is_countdown(asked.at, given);
        if let Some(limit) = limit {
            attempt.limit = later(attempt.limit, limit);
        }
        let deadline = attempt.deadline();
        let gives_less = given < deadline;
        let is_moved = (deadline != before || gives_less) && !is_countdown;
        if (is_moved && attempt.warn_late(asked.at, given)) || deadline != before {
            self.actions.push_back(Action::Extend { lease, deadline });
        }
        if let Some(time_limit) = order.time_limit.filter(|limit| *limit != attempt.time_limit) {
            attempt.time_limit = time_limit;
            self.actions.push_back(Action::Limit { lease, time_limit });
        }
        if !order.signals.is_empty() {
            self.actions.push_back(Action::Signal { lease, signals: order.signals });
        }
        if order.is_set_up {
            self.actions.push_back(Action::StartTasks { lease });
        }
        if let Some(order) = order.image.filter(|_| self.images.contains_key(&lease)) {
            if order.may_start {
                self.images.remove(&lease);
            }
            self.actions.push_back(Action::Image { lease, order });
        }
        // The leader may have concluded from the outdated report that the attempt cannot start. The
        // next answer repeats any other stop.
        if order.want == DesiredState::Stop && !asked.begun_later.contains(&lease) {
            self.stop(lease);
        }
    }

    /// Handles the order for an attempt that is not known here.
    fn begin(
        &mut self,
        now: Instant,
        at: Timestamp,
        asked: &PendingReport,
        covered_until: Instant,
        order: LeaseOrder,
    ) {
        let mut attempt = Attempt {
            phase: AttemptPhase::Starting,
            limit: Limit::NodeLease,
            covered_until,
            warning: Millis::ZERO,
            outcome: None,
            fenced: false,
            started_at: Timestamp(0),
            ended_at: Timestamp(0),
            time_limit: order.launch.as_ref().map_or(Millis::ZERO, |it| it.spec.time_limit),
        };
        if order.want == DesiredState::Stop {
            // It is remembered as ended, so that delayed orders cannot start it.
            attempt.end(Outcome::of(Ending::Stopped, "stopped before it started"), at);
            self.attempts.insert(order.lease, attempt);
            return;
        }
        if self.deleted_before_rotation.contains(&order.lease) {
            let why = "its node has obeyed a controller with a replaced key";
            attempt.end(Outcome::of(Ending::Lost, why), at);
            self.attempts.insert(order.lease, attempt);
            return;
        }
        if self.health_check.is_failing() {
            let outcome = Outcome::of(Ending::Refused, "its node has failed a health check");
            attempt.end(outcome.by(Cause::Start), at);
            self.attempts.insert(order.lease, attempt);
            return;
        }
        // Later orders repeat the launch.
        if self.health_check.cleared_through().is_some_and(|last| last < order.lease) {
            return;
        }
        let Some(launch) = order.launch else { return };
        let Some(limit) = limit_of(&order.validity, asked.at) else { return };
        if let Some(why) = self.unsound(&launch.gpus) {
            attempt.end(Outcome::of(Ending::Refused, why), at);
            self.attempts.insert(order.lease, attempt);
            return;
        }
        if self.rebooter.is_rebooting() {
            attempt
                .end(Outcome::of(Ending::Refused, "its node was rebooting").by(Cause::Evicted), at);
            self.attempts.insert(order.lease, attempt);
            return;
        }
        attempt.limit = limit;
        let deadline = attempt.deadline();
        attempt.warn_late(asked.at, deadline);
        if deadline.is_some_and(|deadline| deadline <= now) {
            return;
        }
        self.attempts.insert(order.lease, attempt);
        let gpus = MeteredGpus { indexes: &launch.gpus, milli: launch.spec.needs.gpu_milli };
        self.meter.add(now, order.lease, gpus);
        let known = KnownAttempt { home: order.home, job: order.job, epoch: order.epoch };
        self.actions.push_back(Action::Start { lease: order.lease, known, launch, deadline });
    }

    /// Stops the attempts that the orders do not list, and forgets those that the report listed as
    /// ended.
    fn revoke_unnamed(&mut self, named: &BTreeSet<LeaseId>, asked: &PendingReport) {
        let unnamed: Vec<LeaseId> =
            self.attempts.keys().filter(|lease| !named.contains(lease)).copied().collect();
        for lease in unnamed {
            let ended = self.attempts.get(&lease).is_some_and(Attempt::has_ended);
            if !ended {
                self.stop(lease);
            } else if asked.ended.contains(&lease) {
                self.attempts.remove(&lease);
                self.images.remove(&lease);
                self.meter.remove(lease);
                self.deleted.push_front(lease);
                self.deleted.truncate(DELETED_MAX);
                self.actions.push_back(Action::Forget { lease });
            }
        }
    }

    fn stop(&mut self, lease: LeaseId) {
        let Some(attempt) = self.attempts.get_mut(&lease) else { return };
        if attempt.phase == AttemptPhase::Stopping || attempt.has_ended() {
            return;
        }
        attempt.phase = AttemptPhase::Stopping;
        self.actions.push_back(Action::Stop { lease });
    }

    /// Records that the attempt's processes have started.
    pub fn handle_started(&mut self, lease: LeaseId, at: Timestamp) {
        let Some(attempt) = self.attempts.get_mut(&lease) else { return };
        if attempt.phase == AttemptPhase::Starting {
            attempt.phase = AttemptPhase::Running;
        }
        attempt.started_at = at;
    }

    /// Records that all processes of the attempt have ended: by themselves, or after a stop or a
    /// kill.
    pub fn handle_ended(&mut self, lease: LeaseId, outcome: Outcome, at: Timestamp) {
        let Some(attempt) = self.attempts.get_mut(&lease) else { return };
        if attempt.has_ended() {
            return;
        }
        attempt.end(outcome, at);
    }

    /// Kills the attempts whose deadline has passed.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.gpu_faults.handle_timeout(now, |lease| self.attempts.contains_key(&lease));
        self.rebooter.handle_timeout(now);
        for (lease, attempt) in &mut self.attempts {
            let over = attempt.deadline().is_some_and(|deadline| deadline <= now);
            if over && !attempt.has_ended() && !attempt.fenced {
                attempt.phase = AttemptPhase::Stopping;
                attempt.fenced = true;
                self.actions.push_back(Action::Kill { lease: *lease });
            }
        }
    }

    /// When [`Runner::handle_timeout`] is next due.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let running = self.attempts.values().filter(|it| !it.has_ended() && !it.fenced);
        running.filter_map(Attempt::deadline).chain(self.gpu_faults.poll_timeout()).min()
    }

    /// The next action. Call this until it returns None.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Attempts that have not ended.
    pub fn running(&self) -> impl Iterator<Item = LeaseId> {
        self.attempts.iter().filter(|(_, it)| !it.has_ended()).map(|(lease, _)| *lease)
    }
}

/// True if nothing may start on a GPU in that state, whatever the orders.
fn is_barred(state: GpuState) -> bool {
    match state {
        GpuState::BurningIn | GpuState::Quarantined | GpuState::Resetting | GpuState::Rma => true,
        GpuState::Discovered | GpuState::Healthy | GpuState::Suspect => false,
    }
}

fn report(lease: LeaseId, attempt: &Attempt, faults: &GpuFaults) -> AttemptReport {
    if faults.withholds(lease) {
        return AttemptReport {
            lease,
            phase: AttemptPhase::Stopping,
            outcome: None,
            started_at: attempt.started_at,
            ended_at: Timestamp::ZERO,
        };
    }
    AttemptReport {
        lease,
        phase: attempt.phase,
        outcome: attempt.outcome.clone(),
        started_at: attempt.started_at,
        ended_at: attempt.ended_at,
    }
}

/// The limit that a validity sets, counted from when the report was sent. None if it sets none.
fn limit_of(validity: &LeaseValidity, asked_at: Instant) -> Option<Limit> {
    match validity.kind {
        ValidityKind::NodeLease => Some(Limit::NodeLease),
        ValidityKind::Until => Some(Limit::At(asked_at.after(validity.remaining))),
        ValidityKind::AsBefore => None,
        ValidityKind::Open => Some(Limit::Open),
    }
}

/// The later of two limits of one kind. Answers may arrive out of order.
fn later(old: Limit, new: Limit) -> Limit {
    match (old, new) {
        (Limit::At(old), Limit::At(new)) => Limit::At(old.max(new)),
        (_, new) => new,
    }
}
