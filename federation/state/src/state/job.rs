//! The record of a job at its home: its phase and its attempts.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::id::{AccountId, Epoch, GpuClass, JobId, LeaseId, NodeId, Revision, SiteId, UnixName};
use specs::job::JobSpec;
use specs::job::packed::PackedSpec;
use specs::job::user_signal::SignalOrder;
use specs::site::Notice;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::usage::Goodput;
#[cfg(doc)]
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, JobEndpoint, Outcome};
use specs::wire::client::{Gap, JobState};
use specs::wire::engine::DeferredAmounts;
use specs::wire::image::ResolvedImage;
use specs::wire::parts::StartFiles;
use specs::wire::peer::{GuestPhase, LoanSlot};

use super::charge;
use super::few::Few;
use super::index::{QueueEntry, QueueKey};
use super::lease::StopReason;
use super::retry::RetryState;
use super::yielding::{ServiceRecord, YieldReason};

/// Maximum number of attempts in a job's record; the oldest are dropped first.
pub const ATTEMPTS_MAX: usize = 16;
/// A job without a deadline should start within this time.
const START_WITHIN: Millis = Millis(86_400_000);

specs::message! {
    /// A job, at its home.
    pub struct Job {
        1 => id: JobId,
        2 => spec: PackedSpec,
        3 => array_index: u32,
        4 => submitter: String,
        5 => submitted_at: Timestamp,
        /// The revision of its admission: within a priority, earlier jobs are placed first.
        6 => order: Revision,
        7 => phase: JobPhase,
        /// The epoch of the last attempt; zero before the first. Invariant: only grows.
        8 => epoch: Epoch,
        /// The retries that it has used. A checkpoint lowers this to `own_failures`.
        9 => losses: u32,
        10 => cancel: bool,
        /// The late result of an earlier attempt. It becomes the job's result once the current
        /// attempt has ended.
        11 => kept: Option<Box<Outcome>>,
        12 => attempts: Vec<Attempt>,
        /// How often it was preempted. Absent below [`ClusterVersion::PREEMPTION`], like the next
        /// field.
        13 => preemptions: u32,
        14 => victims: Option<Box<PreemptedJobs>>,
        /// None if no attempt had to be retried, and below [`ClusterVersion::ENDINGS`].
        20 => tries: Option<Box<RetryState>>,
        /// Its time limit was changed after it was admitted. Never below
        /// [`ClusterVersion::ENDINGS`].
        21 => is_limit_changed: bool,
        /// None without `spec.resume`, before the first attempt, and below
        /// [`ClusterVersion::USERS`].
        80 => service: Option<Box<ServiceRecord>>,
        /// Its submitter's Unix name at the admission. The job may outlive that user.
        140 => unix_name: Option<Box<UnixName>>,
        /// How many of `losses` the job itself has caused. Zero below [`ClusterVersion::REPAIRS`].
        210 => own_failures: u32,
        /// None until a job that has run is placed again, and below [`ClusterVersion::REPAIRS`].
        220 => goodput: Option<Box<GoodputRecord>>,
        /// Only a batch script has it, and only from [`ClusterVersion::SLURM_COMMANDS`].
        700 => start_wait: Option<Box<StartWait>>,
        /// Only in the archive, and only from [`ClusterVersion::V35`].
        2000 => archived_gaps: Option<Box<ArchivedGaps>>,
        /// Its priority was changed after it was admitted. Never below [`ClusterVersion::V35`].
        2001 => is_priority_changed: bool,
        /// See [`Job::array_number`]. Zero for a batch script, whose spec has the number, and below
        /// [`ClusterVersion::V35`].
        2002 => first_number: u64,
    }

    /// The gaps that a job had when it was archived, other than those of its exports.
    pub struct ArchivedGaps {
        1 => all: Vec<Gap>,
    }

    /// What keeps a queued script out of the planner's queue. Invariant: one of the fields is set.
    #[derive(Default, Copy, PartialOrd, Ord)]
    pub struct StartWait {
        1 => is_held: bool,
        /// The earliest start, by the clock of leaders; zero for none.
        2 => until: Timestamp,
    }

    /// The goodput of a job's earlier attempts.
    #[derive(Default)]
    pub struct GoodputRecord {
        1 => sums: Goodput,
        /// The last attempt that is included.
        2 => epoch: Epoch,
        /// The end of the time that is included.
        3 => until: Timestamp,
    }

    /// A job that waits to be placed.
    pub struct Queued {}

    /// A job that runs here.
    pub struct Leased {
        1 => lease: LeaseId,
        /// The class of its GPUs, if it has any. Absent below [`ClusterVersion::QUEUEING`].
        2 => class: Option<GpuClass>,
        /// The GPUs of its exclusive nodes at the placement, if they exceed its request. Otherwise
        /// zero, as always below [`ClusterVersion::BILLING`].
        1500 => held_gpus: GpuCount,
    }

    /// A job that runs, or is about to run, at a peer.
    pub struct Loan {
        1 => peer: SiteId,
        2 => slots: Vec<LoanSlot>,
        3 => stop: Option<StopReason>,
        4 => phase: GuestPhase,
        /// As its host last reported it. Absent below [`ClusterVersion::FEATURES`].
        10 => endpoint: Option<JobEndpoint>,
        /// The shortest notice of its slots. Absent below [`ClusterVersion::RECALLS`].
        20 => notice: Option<Notice>,
        /// Present for a job with files.
        30 => files: Option<Box<StartFiles>>,
        /// The latest signal of each kind, the oldest first. Empty below
        /// [`ClusterVersion::SLURM_COMMANDS`].
        700 => signals: Vec<SignalOrder>,
    }

    /// A job in its final state.
    pub struct Ended {
        1 => state: JobState,
        2 => outcome: Outcome,
        3 => at: Timestamp,
    }

    /// An attempt of a job, as its home records it.
    pub struct Attempt {
        1 => epoch: Epoch,
        2 => host: SiteId,
        3 => nodes: Vec<NodeId>,
        4 => started_at: Timestamp,
        5 => ended_at: Timestamp,
        6 => outcome: Option<Outcome>,
        /// Zero for a loan.
        7 => lease: LeaseId,
        /// Absent below [`ClusterVersion::PREEMPTION`].
        8 => preempted: Option<Box<Preemption>>,
        /// Absent below [`ClusterVersion::USERS`].
        80 => yielded: Option<YieldReason>,
        /// Absent below [`ClusterVersion::IMAGES`].
        110 => image: Option<Box<ResolvedImage>>,
        /// Its host has recalled it, or its home has drained the peering. Never below
        /// [`ClusterVersion::RECALLS`].
        120 => is_recalled: bool,
        /// The job has files, and the path of its work folder is one that no other attempt has.
        /// Never below [`ClusterVersion::STORES`].
        130 => has_own_work_folder: bool,
        /// A user has restarted it, or it grows. Never below [`ClusterVersion::REPAIRS`].
        220 => is_restarted: bool,
        /// The job runs again, however this attempt ends. This field and the next are never set
        /// below [`ClusterVersion::SLURM_COMMANDS`].
        730 => is_requeued: bool,
        /// The job ends as cancelled, however this attempt ends.
        731 => has_cancelled_itself: bool,
        /// The number of nodes for which it was stopped in order to grow; otherwise zero, as always
        /// below [`ClusterVersion::ELASTIC`].
        1101 => grows_to: u32,
        /// A hard budget has stopped it. Never below [`ClusterVersion::BILLING`].
        1540 => is_over_budget: bool,
    }

    /// The record that an attempt was preempted.
    pub struct Preemption {
        1 => by: JobId,
        2 => at: Timestamp,
    }

    /// The victims of a job's preemptions.
    pub struct PreemptedJobs {
        /// The number of preemptions committed for the job. Invariant: only grows.
        1 => times: u32,
        /// The most recent victims.
        2 => jobs: Vec<JobId>,
    }

    /// The answer to a repeated request.
    pub struct RequestRecord {
        1 => jobs: Few<JobId>,
    }
}

specs::choice! {
    /// The phase of a job's lifecycle.
    pub enum JobPhase {
        1 => Queued(Queued),
        2 => Leased(Leased),
        3 => Loaned(Box<Loan>),
        4 => Ended(Box<Ended>),
    }
}

impl Attempt {
    /// True if it was stopped for another job or called back, which costs no retry.
    pub(crate) fn is_preempted(&self) -> bool {
        self.preempted.is_some() || self.yielded.is_some()
    }

    /// True if neither its exit code nor its time limit decides the job's end.
    pub(crate) fn is_result_ignored(&self) -> bool {
        self.is_requeued || self.has_cancelled_itself
    }

    /// True if a requeue has moved the job to the end of the queue. A trap that answers a
    /// preemption, a restart or a failure with a requeue does not.
    pub(crate) fn has_given_up_place(&self) -> bool {
        self.is_requeued
            && !self.is_restarted
            && !self.is_over_budget
            && !self.is_preempted()
            && self.outcome.as_ref().and_then(Outcome::cause) == Some(Cause::Restarted)
    }
}

impl Job {
    /// The number of nodes of an attempt. None if the attempt is not listed, or never had nodes.
    #[must_use]
    pub fn attempt_size(&self, epoch: Epoch) -> Option<u32> {
        u32::try_from(self.attempt(epoch)?.nodes.len()).ok().filter(|nodes| *nodes > 0)
    }

    /// A new job that waits for its first attempt.
    pub fn queued(
        id: JobId,
        spec: PackedSpec,
        submitter: &str,
        submitted_at: Timestamp,
        order: Revision,
    ) -> Self {
        Self {
            id,
            spec,
            array_index: 0,
            submitter: submitter.into(),
            submitted_at,
            order,
            phase: JobPhase::Queued(Queued {}),
            epoch: Epoch(0),
            losses: 0,
            own_failures: 0,
            cancel: false,
            kept: None,
            attempts: Vec::new(),
            preemptions: 0,
            victims: None,
            tries: None,
            is_limit_changed: false,
            is_priority_changed: false,
            first_number: 0,
            service: None,
            unix_name: None,
            goodput: None,
            start_wait: None,
            archived_gaps: None,
        }
    }

    /// The endpoint that the job serves.
    #[must_use]
    pub fn exposed(&self) -> Option<specs::job::expose::EndpointId> {
        self.spec.expose()?.endpoint(self.account(), &self.submitter)
    }

    pub fn queue_key(&self) -> QueueKey {
        QueueKey {
            rank: specs::job::PRIORITY_MAX.saturating_sub(self.spec.priority()),
            account: self.account(),
            should_start: self.should_start(),
            order: self.order,
            array_index: self.array_index,
            job: self.id,
        }
    }

    pub fn queue_entry(&self) -> QueueEntry {
        QueueEntry {
            time_limit: self.spec.time_limit(),
            nodes: self.spec.nodes(),
            gpus_per_node: self.spec.gpus_per_node(),
            epoch: self.epoch,
        }
    }

    /// The time by which it should start.
    fn should_start(&self) -> Timestamp {
        let queued_at = self.requeued_at().unwrap_or(self.submitted_at);
        let requeued = self.attempts.iter().rfind(|attempt| attempt.has_given_up_place());
        let queued_at = requeued.map_or(queued_at, |attempt| attempt.ended_at.max(queued_at));
        let default = queued_at.0.saturating_add(START_WITHIN.0);
        let latest = self.spec.latest_start(self.submitted_at);
        Timestamp(latest.map_or(default, |latest| latest.0.min(default)))
    }

    /// The job's spec without command, environment, working directory and dependencies: they are
    /// empty.
    #[must_use]
    pub fn spec(&self) -> Arc<JobSpec> {
        self.spec.outline()
    }

    /// Like [`Self::spec`]. It always names the account if that decides with whom the job may share
    /// a GPU or a network. A job with an image and a command has one empty word as its command.
    pub fn placement_spec(&self) -> Arc<JobSpec> {
        let mut spec = self.spec();
        // Another shape may make the job a gang.
        let may_use_network = spec.uses_host_network() || spec.has_variable_shape();
        if spec.needs.gpu_milli > 0 || may_use_network || spec.container.is_some() {
            Arc::make_mut(&mut spec).account = Some(self.account());
        }
        if spec.container.is_some() && self.spec.has_command() {
            Arc::make_mut(&mut spec).command.push(String::new());
        }
        // Its shape is final, and the nodes of that size may be gone.
        if spec.takes_all_gpus() && self.may_have_run() {
            Arc::make_mut(&mut spec).script.iter_mut().for_each(|script| script.resources = None);
        }
        spec
    }

    /// False if each of its attempts was refused before it started.
    pub fn may_have_run(&self) -> bool {
        self.goodput.is_some()
            || self.attempts.iter().any(|attempt| {
                attempt.started_at != Timestamp(0)
                    || attempt.outcome.as_ref().is_none_or(|it| it.ending != Ending::Refused)
            })
    }

    /// `spec` is that of [`Self::placement_spec`], which may lack the directives.
    pub fn deferred_amounts(&self, spec: &JobSpec) -> DeferredAmounts {
        spec.script.as_ref().map(|_| DeferredAmounts::of(&self.spec())).unwrap_or_default()
    }

    /// The complete spec; up to several megabytes.
    #[must_use]
    pub fn whole_spec(&self) -> Arc<JobSpec> {
        self.spec.whole()
    }

    /// The account that the job is charged to.
    #[must_use]
    pub fn account(&self) -> AccountId {
        self.spec.account().unwrap_or_else(|| charge::account_of(&self.submitter))
    }

    /// The Unix user of its submitter.
    pub fn unix_user(&self) -> &str {
        self.unix_name.as_deref().map_or(&self.submitter, UnixName::as_str)
    }

    #[must_use]
    pub fn is_queued(&self) -> bool {
        match self.phase {
            JobPhase::Queued(_) => true,
            JobPhase::Leased(_) | JobPhase::Loaned(_) | JobPhase::Ended(_) => false,
        }
    }

    #[must_use]
    pub fn has_ended(&self) -> bool {
        match self.phase {
            JobPhase::Ended(_) => true,
            JobPhase::Queued(_) | JobPhase::Leased(_) | JobPhase::Loaned(_) => false,
        }
    }

    /// When its home recorded its end.
    #[must_use]
    pub fn ended_at(&self) -> Option<Timestamp> {
        let JobPhase::Ended(ended) = &self.phase else { return None };
        Some(ended.at)
    }

    /// True if it has ended with exit code 0.
    #[must_use]
    pub fn has_succeeded(&self) -> bool {
        matches!(&self.phase, JobPhase::Ended(ended) if ended.outcome.is_success())
    }

    /// When it should have ended, if it has a deadline.
    #[must_use]
    pub fn due(&self) -> Option<Timestamp> {
        self.spec.due(self.submitted_at)
    }

    /// The number of preemptions committed for this job.
    pub fn room_made(&self) -> u32 {
        self.victims.as_ref().map_or(0, |victims| victims.times)
    }

    pub fn attempt(&self, epoch: Epoch) -> Option<&Attempt> {
        self.attempts.iter().rev().find(|attempt| attempt.epoch == epoch)
    }

    pub(crate) fn attempt_mut(&mut self, epoch: Epoch) -> Option<&mut Attempt> {
        self.attempts.iter_mut().rev().find(|attempt| attempt.epoch == epoch)
    }
}
