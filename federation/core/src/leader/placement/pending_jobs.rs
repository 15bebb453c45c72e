//! The leader's cache of the waiting jobs that plans have visited: each job's request, and since
//! when it waits. With it, a plan decodes no spec twice and answers equal requests once.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::rules::host_network::NetworkUser;
use federation_state::state::charge::Charge;
use federation_state::state::index::QueueKey;
use federation_state::state::{Job, State};
use specs::codec::put_present;
use specs::id::{Epoch, GpuClass, JobId, NodeId};
use specs::job::JobSpec;
use specs::job::packed::PackedSpec;
use specs::job::script_resources::ScriptShape;
use specs::unit::{Instant, Millis, Timestamp};

use super::capacity::plan_view::AskKey;
use super::node_caches::KeyedInput;
use crate::leader::queue::fair_share::FairShareInputs;

/// The maximum number of job groups that a plan visits, and also of further jobs from groups that
/// did not fit. It bounds the cost of a plan, however long the queue is.
pub(crate) const LOOKED_AT_MAX: usize = 1_024;
const USUAL_ASK_BYTES: usize = 64;

/// A queued job with its cache entry: the input of the planner.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request<'a> {
    pub job: &'a Job,
    pub pending: &'a PendingJob,
}

/// The cache entry of a waiting job.
#[derive(Debug, Clone)]
pub(crate) struct PendingJob {
    /// The start of its wait, as far as this leader knows.
    pub since: Instant,
    /// Its submission, or else the election of this leader.
    submitted: Instant,
    pub submitted_at: Timestamp,
    pub spec: Arc<JobSpec>,
    packed: PackedSpec,
    /// The quota that it would use, without a class.
    pub charge: Charge,
    /// See [`ask_of`].
    pub ask: Arc<[u8]>,
    /// The nodes that the last plan excluded: the job names them, they have refused it, or they
    /// exceed its quota.
    pub excluded: Vec<NodeId>,
    /// The largest first. Empty in a dry run.
    pub large_inputs: Vec<KeyedInput>,
    pub available: AvailableSize,
    /// The number of the last plan that visited it.
    last_plan: u64,
}

/// The most nodes that an elastic job could have had, since it last could have had none.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AvailableSize {
    nodes: u32,
    since: Instant,
}

impl AvailableSize {
    /// Nodes become free, are granted and are proven one after the other. A size is used once no
    /// larger one has followed for this long.
    pub(crate) const SETTLES_AFTER: Millis = Millis(2_000);

    pub(crate) fn record(&mut self, nodes: u32, now: Instant) {
        if nodes == 0 || nodes > self.nodes {
            *self = Self { nodes, since: now };
        }
    }

    /// True if an earlier size was recorded, and this one has not settled.
    pub(crate) fn is_rising(self, nodes: u32, now: Instant) -> bool {
        self.since != Instant::default() && self.age(nodes, now) < Self::SETTLES_AFTER
    }

    /// The time since the size last rose, given that it is `nodes` now.
    pub(crate) fn age(mut self, nodes: u32, now: Instant) -> Millis {
        self.record(nodes, now);
        now.since(self.since)
    }
}

impl PendingJob {
    /// A job that was never placed has waited since its submission, whether a plan reached it or
    /// not. No wait counts from before this leader was elected.
    pub(crate) fn new(inputs: &FairShareInputs, job: &Job) -> Self {
        let spec = job.placement_spec();
        let since_submitted = inputs.at.0.saturating_sub(job.submitted_at.0);
        let submitted =
            Instant(inputs.now.0.saturating_sub(since_submitted)).max(inputs.reign).min(inputs.now);
        Self {
            since: if job.epoch == Epoch(0) { submitted } else { inputs.now },
            submitted,
            submitted_at: job.submitted_at,
            ask: ask_of(job, &spec).into(),
            charge: Charge::new(job, &spec, None),
            spec,
            packed: job.spec.clone(),
            excluded: Vec::new(),
            large_inputs: Vec::new(),
            available: AvailableSize::default(),
            last_plan: 0,
        }
    }

    fn with_inputs(state: &State, inputs: &FairShareInputs, job: &Job) -> Self {
        let mut pending = Self::new(inputs, job);
        if pending.spec.files.is_some() {
            pending.large_inputs = KeyedInput::all_of(state, job);
        }
        pending
    }

    /// The entry that the job would have with another shape.
    pub(crate) fn with_shape(&self, job: &Job, shape: ScriptShape) -> Self {
        self.with_spec(job, self.spec.with_shape(shape))
    }

    /// The entry that an elastic job would have at another size.
    pub(crate) fn with_nodes(&self, job: &Job, nodes: u32) -> Self {
        self.with_spec(job, self.spec.with_nodes(nodes))
    }

    fn with_spec(&self, job: &Job, spec: JobSpec) -> Self {
        let spec = Arc::new(spec);
        Self {
            ask: ask_of(job, &spec).into(),
            charge: Charge::new(job, &spec, None),
            spec,
            ..self.clone()
        }
    }

    /// The start of its age in the queue, which a failure does not reset.
    pub(crate) fn queued_since(&self, state: &State, job: JobId) -> Instant {
        if state.repairs.contains(&job) { self.submitted } else { self.since }
    }

    /// The key of the job's request while its quota excludes the classes in `closed`.
    pub(crate) fn key(&self, closed: Vec<GpuClass>) -> AskKey {
        AskKey { ask: self.ask.clone(), closed, network: NetworkUser::of(&self.spec) }
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct PendingJobs {
    /// Boxed, because an insertion moves the neighbouring entries.
    jobs: BTreeMap<JobId, Box<PendingJob>>,
    /// The number of the current plan.
    plan: u64,
    /// The key after which the next plan visits groups that the last plan did not reach.
    pub cursor: Option<QueueKey>,
}

specs::collections!(PendingJobs: jobs);

impl PendingJobs {
    /// Returns the job's up-to-date entry and marks it as visited by the current plan.
    pub(crate) fn visit(
        &mut self,
        state: &State,
        inputs: &FairShareInputs,
        job: &Job,
    ) -> &PendingJob {
        let pending = self
            .jobs
            .entry(job.id)
            .or_insert_with(|| PendingJob::with_inputs(state, inputs, job).into());
        // The job's limits may have changed, or an attempt since the last plan has fixed its shape.
        if !pending.packed.is_same(&job.spec)
            || (pending.spec.takes_all_gpus() && job.may_have_run())
        {
            **pending =
                PendingJob { since: pending.since, ..PendingJob::with_inputs(state, inputs, job) };
        }
        pending.last_plan = self.plan;
        pending
    }

    pub(crate) fn specs(&self) -> impl Iterator<Item = &JobSpec> {
        self.jobs.values().map(|pending| &*pending.spec)
    }

    /// After a plan, removes jobs that no longer wait. Waiting jobs that this plan did not reach
    /// stay cached, up to a limit.
    pub(crate) fn sweep(&mut self, state: &State) {
        let has_room = self.jobs.len() <= 2 * LOOKED_AT_MAX;
        self.jobs.retain(|id, pending| {
            pending.last_plan == self.plan
                || (has_room && state.jobs.get(id).is_some_and(Job::is_queued))
        });
        self.plan += 1;
    }

    pub(crate) fn get(&self, job: JobId) -> Option<&PendingJob> {
        self.jobs.get(&job).map(Box::as_ref)
    }

    /// These jobs with their entries.
    pub(crate) fn requests<'a>(&'a self, state: &'a State, ids: &[JobId]) -> Vec<Request<'a>> {
        ids.iter()
            .filter_map(|id| Some(Request { job: state.jobs.get(id)?, pending: self.get(*id)? }))
            .collect()
    }

    /// Records the nodes that a plan has excluded for a job, and the number that it has kept for it.
    pub(crate) fn record_wait(
        &mut self,
        job: JobId,
        excluded: Vec<NodeId>,
        available: u32,
        now: Instant,
    ) {
        if let Some(pending) = self.jobs.get_mut(&job) {
            pending.excluded = excluded;
            pending.available.record(available, now);
        }
    }

    pub(crate) fn excluded(&self, job: JobId) -> &[NodeId] {
        self.jobs.get(&job).map_or(&[], |pending| &pending.excluded)
    }
}

/// Adds the credentials to [`ask`], because they decide which peers may run the job.
fn ask_of(job: &Job, spec: &JobSpec) -> Vec<u8> {
    let mut bytes = ask(spec);
    let registry = spec.container.as_ref().and_then(|container| container.registry());
    if registry.is_some() || !spec.secrets.all.is_empty() {
        put_present(&registry.unwrap_or_default(), 8, &mut bytes);
        put_present(&job.account(), 420, &mut bytes);
        put_present(&spec.secrets, 421, &mut bytes);
    }
    bytes
}

/// Encodes the fields of a spec that decide where it fits.
pub(crate) fn ask(spec: &JobSpec) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(USUAL_ASK_BYTES);
    put_present(&spec.nodes, 1, &mut bytes);
    put_present(&spec.gpus_per_node, 2, &mut bytes);
    for class in &spec.gpu_classes {
        put_present(class, 3, &mut bytes);
    }
    put_present(&spec.placement, 4, &mut bytes);
    put_present(&spec.needs, 5, &mut bytes);
    for need in &spec.data {
        put_present(need, 6, &mut bytes);
    }
    for node in &spec.excluded_nodes {
        put_present(node, 2001, &mut bytes);
    }
    if spec.takes_all_gpus() {
        put_present(&true, 600, &mut bytes);
    }
    if let Some(sizes) = &spec.elastic {
        put_present(sizes, 1100, &mut bytes);
    }
    if spec.has_fixed_ports() {
        put_present(&true, 830, &mut bytes);
    }
    if spec.launch.has_host_network {
        put_present(&true, 410, &mut bytes);
    }
    // The grace period and `preemptible` decide which notices suit the job.
    if spec.is_preemptible() {
        put_present(&spec.grace, 9, &mut bytes);
    }
    if let Some(account) = &spec.account
        && spec.needs.gpu_milli > 0
    {
        put_present(account, 7, &mut bytes);
    }
    bytes
}
