//! Queries that the views, the shell and the simulator send to the leader. None of them changes
//! what the leader proposes; those with `&mut self` only update indexes.

use alloc::vec::Vec;

use federation_state::apply::invariant::Violation;
use federation_state::apply::restore;
use federation_state::command::Assignment;
use federation_state::rules::metering::credits::recorded_budget;
use federation_state::state::{Job, JobPhase, State};
use specs::fault::Fault;
use specs::gpu::measure::{DigestMismatch, SlowMetric};
use specs::gpu::{BurnInResult, SignedProof};
use specs::id::{AccountId, GpuIndex, JobId, NodeId, SiteId};
use specs::job::JobSpec;
use specs::signals::{ClassForecast, SiteCosts};
use specs::unit::{Instant, Millis, Timestamp};
use specs::usage::{BilledAttempt, Budget, GpuLoad, TaggedRecord, UsageTags};
use specs::wire::agent::Checkpoint;
use specs::wire::failure::AttemptCondition;
use specs::wire::image::{ContainerSupport, PullProgress};
use specs::wire::infiniband::PortStatus;
use specs::wire::node::NodeFinding;
use specs::wire::peer::{ClassCapacity, PeerReport, ShownProof};

use super::metering::provisional::ProvisionalUsage;
use super::peers::hosts::TrackedHost;
use super::placement::capacity::Capacity;
use super::placement::capacity_index::Shortage;
use super::placement::dry_run::DryRun;
use super::placement::feasibility::UnmetRule;
use super::placement::shapes::ShapeOption;
use super::placement::sites::cost::aged;
use super::placement::sites::{PeerStatus, SiteCandidate, Sites};
use super::{ComparedCounts, Leader};
use crate::leader::queue::claims::{Claim, ClaimKind, Claims};

/// Nodes and their GPUs.
impl Leader {
    /// The time since the node last provably received an answer. None if it never did.
    #[must_use]
    pub fn node_silence(&self, now: Instant, node: &NodeId) -> Option<Millis> {
        Some(now.since(self.nodes.get(node)?.heartbeat.heard()?))
    }

    /// Like [`Leader::node_silence`], but counts from the start of the reign for a node that was
    /// never heard.
    #[must_use]
    pub fn silent_for(&self, now: Instant, node: &NodeId) -> Millis {
        now.since(self.nodes.silent_since(node, self.reign))
    }

    /// The release of the node's agent, according to its last report.
    #[must_use]
    pub fn node_version(&self, node: &NodeId) -> Option<&str> {
        Some(&self.nodes.get(node)?.version)
    }

    /// Whether the node can run containers, according to its last report.
    pub(crate) fn container_support(&self, node: &NodeId) -> Option<&ContainerSupport> {
        self.nodes.get(node)?.containers.as_ref()
    }

    /// The problems of the node's machine, according to its last report.
    pub(crate) fn node_findings(&self, node: &NodeId) -> &[NodeFinding] {
        self.nodes.get(node).map_or(&[], |node| &node.findings)
    }

    pub(crate) fn node_ports(&self, node: &NodeId) -> &[PortStatus] {
        self.nodes.get(node).map_or(&[], |node| &node.ports)
    }

    /// Why the node's agent cannot reboot it. None if it can, or has not reported to this leader.
    #[must_use]
    pub fn reboot_obstacle(&self, node: &NodeId) -> Option<&'static str> {
        self.nodes.get(node)?.abilities?.reboot_obstacle
    }

    /// False if the node's agent is known to be too old for a rename.
    #[must_use]
    pub fn may_follow_rename(&self, node: &NodeId) -> bool {
        let abilities = self.nodes.get(node).and_then(|node| node.abilities);
        abilities.is_none_or(|abilities| abilities.follows_renames)
    }

    /// True if attempts on the node obey a time limit that is changed while they run. Also true
    /// for a node that was never heard: it receives the limit later.
    pub(crate) fn supports_limits(&self, node: &NodeId) -> bool {
        let node = self.nodes.get(node);
        node.is_none_or(|node| node.heartbeat.heard().is_none() || node.supports_limits)
    }

    /// The GPU's proof, according to its node's last report.
    #[must_use]
    pub fn proof(&self, node: &NodeId, gpu: GpuIndex) -> Option<&SignedProof> {
        self.nodes.proof(node, gpu)
    }

    /// The result of the GPU's last permitted burn-in, as its node has reported it to this leader.
    /// It may lack its details.
    #[must_use]
    pub fn last_burn_in(&self, node: &NodeId, gpu: GpuIndex) -> Option<&BurnInResult> {
        self.nodes.get(node)?.burn_ins.get(&gpu).map(AsRef::as_ref)
    }

    /// The metrics in which the GPU is slower than its comparison group, the most severe first.
    #[must_use]
    pub fn behind(&self, node: &NodeId, gpu: GpuIndex) -> &[SlowMetric] {
        self.nodes.outliers().comparison().slow_metrics(node, gpu)
    }

    /// The digests in which the GPU differs from its comparison group, the most severe first.
    #[must_use]
    pub fn differs(&self, node: &NodeId, gpu: GpuIndex) -> &[DigestMismatch] {
        self.nodes.outliers().comparison().mismatches(node, gpu)
    }

    /// How many GPUs are compared with others, and how many of them are outliers.
    #[must_use]
    pub fn compared(&self) -> ComparedCounts {
        self.nodes.outliers().counts()
    }
}

/// This site and its peers.
impl Leader {
    /// The latest wall-clock time that the shell passed in.
    pub(crate) fn wall(&self) -> Timestamp {
        self.at
    }

    /// The remaining recovery time of a restored site. A new leader starts the count again.
    #[must_use]
    pub fn recovery_left(&self, now: Instant, state: &State) -> Option<Millis> {
        state.recovering?;
        Some(restore::hold(state).minus(now.since(self.reign)))
    }

    /// This site's cost figures, with their ages.
    #[must_use]
    pub fn own_signals(&self, state: &State) -> Option<SiteCosts> {
        state.signals.as_deref().map(|signals| aged(signals, self.at))
    }

    /// This site's forecast for each GPU class, as its own users see it.
    pub(crate) fn own_outlook(&self, state: &State) -> Vec<ClassForecast> {
        self.scheduler.forecast(self.at, state, self.indexes.capacity().free_by_class())
    }

    /// All sites, for scoring.
    pub(crate) fn sites<'a>(&'a self, now: Instant, state: &'a State) -> Sites<'a> {
        self.peers.sites(self.clock(now), state, self.scheduler.file_locations())
    }

    /// The time since the peer last provably received an answer. None if it never did.
    #[must_use]
    pub fn peer_silence(&self, now: Instant, peer: &SiteId) -> Option<Millis> {
        Some(now.since(self.peers.host(peer)?.heard()?))
    }

    /// The peer's capacity, costs, data sets and forecasts, according to its last report.
    pub(crate) fn host_status(&self, peer: &SiteId) -> Option<&PeerStatus> {
        self.peers.host(peer).map(TrackedHost::status)
    }

    /// The records that the usage journal lacks in that state, of the selected attempts.
    #[must_use]
    pub fn provisional_records(
        &self,
        now: Instant,
        state: &State,
        selects: impl Fn(&BilledAttempt, &UsageTags) -> bool,
    ) -> Vec<TaggedRecord> {
        let mut records = Vec::new();
        self.provisional_usage(now, state).visit(selects, |record| records.push(record));
        records
    }

    /// The recent loads of this site's jobs: one for each of their nodes here, and one for each loan.
    #[must_use]
    pub fn job_loads(&self, now: Instant, state: &State) -> Vec<(JobId, GpuLoad)> {
        let at = self.clock(now).at;
        let loans = state.unbilled.values().filter(|loan| loan.ended_at.is_none());
        let at_peers =
            loans.filter_map(|it| Some((it.attempt.job, self.peers.guest_load(at, &it.attempt)?)));
        self.nodes.readings().own_loads(now).chain(at_peers).collect()
    }

    /// For a restored peer: the attempts with it that lack their last signed record.
    #[must_use]
    pub fn unsettled_usage(&self, now: Instant, state: &State, peer: &SiteId) -> Vec<TaggedRecord> {
        self.provisional_usage(now, state).unsettled(peer)
    }

    /// The state with the readings that only this leader has.
    #[must_use]
    pub fn state_for_backup(&self, now: Instant, state: &State) -> State {
        self.provisional_usage(now, state).counted_state()
    }

    fn provisional_usage<'a>(&'a self, now: Instant, state: &'a State) -> ProvisionalUsage<'a> {
        ProvisionalUsage { clock: self.clock(now), state, nodes: &self.nodes, peers: &self.peers }
    }

    /// The account's own budget, with all that counts against it.
    #[must_use]
    pub fn budget(&self, state: &State, account: &AccountId) -> Option<Budget> {
        self.usage.budget(state, account).or_else(|| recorded_budget(state, account, self.at))
    }

    /// Why the peer that runs the job admits no sessions, according to its last report.
    #[must_use]
    pub fn session_obstacle(&self, job: &Job) -> Option<&Fault> {
        let JobPhase::Loaned(loan) = &job.phase else { return None };
        self.host_status(&loan.peer)?.session_obstacle.as_ref()
    }

    /// The peer's capacity, according to its last report.
    #[must_use]
    pub fn peer_capacity(&self, peer: &SiteId) -> &[ClassCapacity] {
        self.peers.host(peer).map_or(&[], |host| &host.status().capacity)
    }

    /// The peer's latest cost figures, with their current ages. None if it reports none.
    #[must_use]
    pub fn peer_signals(&self, now: Instant, peer: &SiteId) -> Option<SiteCosts> {
        self.peers.host(peer)?.costs(now)
    }

    /// True if an agent or the host of the job's attempt is known to ignore the signals of users.
    #[must_use]
    pub fn ignores_signals(&self, state: &State, job: &Job) -> bool {
        let Some(attempt) = job.attempts.last().filter(|it| it.outcome.is_none()) else {
            return false;
        };
        if !state.is_own(&attempt.host) {
            return self.peers.host(&attempt.host).is_some_and(|host| host.lacks_signals);
        }
        attempt.nodes.iter().any(|node| self.nodes.get(node).is_some_and(|node| node.lacks_signals))
    }

    /// Like [`Leader::supports_limits`], for this site's jobs at a peer.
    pub(crate) fn host_supports_limits(&self, peer: &SiteId) -> bool {
        self.peers.host(peer).is_none_or(TrackedHost::may_heed_limits)
    }

    /// As a host: true if the home waits for proofs that it requested.
    #[must_use]
    pub fn is_to_show(&self, home: &SiteId) -> bool {
        self.peers.owes_proofs(home)
    }

    /// As a home: the proofs in a report that this leader requested and still lacks. The shell
    /// checks the signatures of these only.
    #[must_use]
    pub fn proofs_to_check(&self, state: &State, report: &PeerReport) -> Vec<ShownProof> {
        let host = self.peers.host(&report.host);
        host.map_or_else(Vec::new, |host| host.proof_requests().answered_by(state, report))
    }
}

/// Jobs and the queue.
impl Leader {
    /// True if nothing is planned until more of the queue is indexed. The shell should poll again
    /// soon.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.indexes.is_behind()
    }

    /// The first backfill claim of a job with GPUs: the job, the nodes, and the forecast start.
    #[must_use]
    pub fn kept(&self) -> Option<(JobId, &[NodeId], Option<Timestamp>)> {
        let claim = self.claim_list().on_whole_nodes().find(|claim| claim.is_backfill())?;
        Some((claim.job, claim.nodes.as_slice(), claim.ends_at))
    }

    /// True if the last plan has found GPUs for the job, but their nodes still fetch its inputs.
    #[must_use]
    pub fn waits_for_inputs(&self, job: JobId) -> bool {
        self.prefetches().is_waiting(job)
    }

    /// All claims in their order, as of the last round.
    pub fn all_claims(&self) -> impl Iterator<Item = &Claim> {
        self.claim_list().iter()
    }

    /// The jobs for which guests are being recalled.
    #[must_use]
    pub fn recalling(&self) -> Vec<JobId> {
        self.claim_list().of_kind(ClaimKind::Recall).map(|claim| claim.job).collect()
    }

    /// The jobs for which others are being preempted, with their nodes, in queue order.
    pub fn claims(&self) -> impl Iterator<Item = (JobId, &[NodeId])> {
        self.claim_list().of_kind(ClaimKind::Preemption).map(|it| (it.job, it.nodes.as_slice()))
    }

    /// The jobs that keep their nodes after a failure.
    pub fn repairing(&self) -> impl Iterator<Item = JobId> {
        self.claim_list().repairs().map(|claim| claim.job)
    }

    pub(crate) fn claim_list(&self) -> &Claims {
        self.scheduler.claims()
    }

    pub(crate) fn engines(&self) -> &super::engines::Engines {
        &self.scheduler.engines
    }

    /// Since when the job has been waiting, as far as this leader knows.
    pub(crate) fn seen_since(&self, job: JobId) -> Option<Instant> {
        self.scheduler.waiting_since(job)
    }

    /// True while the job ignores the host's offers, because the host has not kept one.
    pub(crate) fn distrusts(&self, job: JobId, host: &SiteCandidate, now: Instant) -> bool {
        self.scheduler.distrusts(job, host, now)
    }

    /// The time of the last checkpoint of a job that runs at this site.
    pub(crate) fn saved_at(&self, state: &State, job: &Job) -> Option<Timestamp> {
        let JobPhase::Leased(leased) = &job.phase else { return None };
        self.nodes.checkpoints().of(state.leases.get(&leased.lease)?)
    }

    /// The progress of a job that pulls its image, here or at a peer.
    pub(crate) fn pull_progress(&self, state: &State, job: &Job) -> Option<PullProgress> {
        match &job.phase {
            JobPhase::Leased(leased) => self.nodes.pull_progress(state.leases.get(&leased.lease)?),
            JobPhase::Loaned(loan) => self.host_status(&loan.peer)?.pulls.get(&job.id).copied(),
            JobPhase::Queued(_) | JobPhase::Ended(_) => None,
        }
    }

    /// The problems of a placed job, here or at a peer.
    pub(crate) fn condition(
        &self,
        now: Instant,
        state: &State,
        job: &Job,
    ) -> Option<AttemptCondition> {
        match &job.phase {
            JobPhase::Leased(leased) => {
                Some(self.nodes.condition(now, state, state.leases.get(&leased.lease)?))
            }
            JobPhase::Loaned(loan) => {
                self.host_status(&loan.peer)?.conditions.get(&(job.id, job.epoch)).cloned()
            }
            JobPhase::Queued(_) | JobPhase::Ended(_) => None,
        }
    }

    /// How long the job's tasks have made no progress, here or at a peer.
    pub(crate) fn task_silence(&self, now: Instant, state: &State, job: &Job) -> Option<Millis> {
        if let JobPhase::Leased(leased) = &job.phase {
            return self.nodes.task_silence(now, state.leases.get(&leased.lease)?);
        }
        Some(self.condition(now, state, job)?.silence).filter(|span| *span > Millis::ZERO)
    }

    /// The capacity index, updated to the state.
    pub(crate) fn capacity(&mut self, state: &State) -> &Capacity {
        self.indexes.current_capacity(state)
    }

    /// True if a job without GPUs fits this site only while GPUs are in use.
    pub(crate) fn needs_busy_gpus(&mut self, state: &State, spec: &JobSpec) -> bool {
        let capacity = self.indexes.capacity_for(state, spec);
        capacity.could_hold(spec) && !capacity.could_hold_beside_idle_gpus(spec)
    }

    /// What the job lacks on this site's nodes, in the shape that comes closest.
    pub(crate) fn shortage(&mut self, state: &State, spec: &JobSpec) -> Option<Shortage> {
        let capacity = self.indexes.capacity_for(state, spec);
        let mut nearest = capacity.shortage(spec)?;
        let sizes = if spec.has_variable_shape() { capacity.node_sizes() } else { Vec::new() };
        for shape in federation_state::rules::shapes::on_sizes(spec, &sizes) {
            nearest = nearest.max(capacity.shortage(&spec.with_shape(shape))?);
        }
        Some(nearest)
    }

    /// The rule that excludes the job from this site's nodes even if all were usable and empty.
    pub(crate) fn lack(&mut self, state: &State, spec: &JobSpec) -> Option<UnmetRule> {
        self.indexes.unmet_rule(state, spec)
    }

    /// The shapes that a batch script could have, the preferred one first.
    pub(crate) fn shape_options(
        &mut self,
        now: Instant,
        state: &State,
        spec: &JobSpec,
    ) -> Vec<ShapeOption> {
        let sites = self.peers.sites(self.clock(now), state, self.scheduler.file_locations());
        self.indexes.shape_search(state, &sites).options(spec)
    }

    /// Prepares a run of the planner for this job alone.
    pub(crate) fn dry_run<'a>(
        &'a mut self,
        now: Instant,
        state: &'a State,
        job: &'a Job,
    ) -> DryRun<'a> {
        self.scheduler.dry_run(self.clock(now), state, &mut self.indexes, &self.peers, job)
    }

    /// Returns the assignments that the next plan would make in a hypothetical state, so that
    /// `job why` can test a hint. Call [`Leader::settle`] afterwards.
    pub(crate) fn rehearse(&mut self, now: Instant, view: &State) -> Vec<Assignment> {
        self.scheduler.rehearse(self.clock(now), view, &mut self.indexes, &self.peers)
    }

    /// Returns the indexes to the real state after [`Leader::rehearse`].
    pub(crate) fn settle(&mut self, state: &State) {
        self.indexes.switch_to(state);
    }

    /// The entries of this leader's indexes that do not follow from the state. Linear in the nodes
    /// and the leases: for tests and simulation.
    pub fn check_capacity(&mut self, state: &State) -> Vec<Violation> {
        let checks = [
            ("capacity follows from the state", self.indexes.capacity_violations(state)),
            ("what peers are told follows from the state", self.indexes.summary_violations(state)),
            ("who is watched follows", self.nodes.violations(state, self.reign)),
            ("who may be stopped follows", self.scheduler.violations(state)),
            ("jobs are grouped as they are queued", self.indexes.group_violations(state)),
            (
                "what is compared follows from the results",
                self.nodes.outliers().comparison().violations(),
            ),
        ];
        let mut violations = Vec::new();
        for (invariant, details) in checks {
            violations.extend(details.into_iter().map(|detail| Violation { invariant, detail }));
        }
        violations
    }
}

/// Guests.
impl Leader {
    /// The last checkpoints of the guests that have reported one.
    pub(crate) fn guest_checkpoints(&self, state: &State) -> Vec<Checkpoint> {
        let times = self.nodes.checkpoints();
        let guests = state.guest_leases();
        guests.filter_map(|it| Some(Checkpoint { lease: it.id, at: times.of(it)? })).collect()
    }

    /// True if the node has just reported output of ended attempts that is not at its home yet.
    #[must_use]
    pub fn is_sending_output(&self, now: Instant, node: &NodeId) -> bool {
        const REPORT_AGE_MAX: Millis = Millis(5_000);
        self.nodes.get(node).is_some_and(|it| {
            !it.awaiting_output.is_empty() && now.since(it.activity_at) < REPORT_AGE_MAX
        })
    }

    /// The number of nodes that have output for the home.
    pub(crate) fn awaiting_output(&self, state: &State, home: &SiteId) -> usize {
        self.nodes.awaiting_output(state, home)
    }
}

/// Files.
impl Leader {
    pub(crate) fn files(&self) -> &super::files::Files {
        &self.files
    }

    pub(crate) fn file_locations(&self) -> &super::placement::file_locations::FileLocations {
        self.scheduler.file_locations()
    }
}
