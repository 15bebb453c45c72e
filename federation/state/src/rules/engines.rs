//! Which jobs an engine can serve, and which attempt may use a temporary node.

use alloc::boxed::Box;
use alloc::vec::Vec;

use specs::gpu::BurnInTier;
use specs::id::{Epoch, GpuClass, JobId, NodeId, SiteId};
use specs::job::JobSpec;
use specs::site::Trust;
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::NodeFacts;
use specs::wire::engine::{
    ATTEMPT_ATTRIBUTE, EngineDescription, ExcludedMachine, RequestOwner, attempt_attribute,
};

use super::{fits, health, pod_fields};
use crate::state::{Engine, Job, Node, NodeRequest, RequestedAttempt, State};

/// How long a job waits for an engine before it may spill.
pub const SPILL_AFTER: Millis = Millis(30_000);
/// How long allocations avoid a machine with a faulty GPU. Each allocation is tested, so a machine
/// that is still faulty is excluded again.
const EXCLUSION_SPAN: Millis = Millis(24 * 3_600_000);

/// An engine that has reported.
#[derive(Debug, Clone, Copy)]
pub struct KnownEngine<'a> {
    pub node: &'a Node,
    pub description: &'a EngineDescription,
}

/// Why an engine can never serve a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mismatch {
    Partition,
    Class,
    Gpus,
    Nodes,
    Fraction,
    Topology,
    Proof,
    Attributes,
    /// The job has no image, and the engine has none for it.
    NoImage,
    /// The job has no command, and the engine or the site version is too old for that.
    EntryPoint,
    Pod(PodObstacle),
    PodFields,
}

/// Why a job cannot run in a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodObstacle {
    FilesInImage,
    Mounts,
    LocalImage,
    Exclusive,
}

impl PodObstacle {
    /// `spec` is a whole spec, or that of [`Job::placement_spec`].
    pub fn of(spec: &JobSpec) -> Option<Self> {
        if spec.needs.exclusive && !spec.is_exclusive_for_memory() {
            return Some(Self::Exclusive);
        }
        let container = spec.container.as_ref()?;
        if spec.sends_files_from_image() {
            return Some(Self::FilesInImage);
        }
        if !container.mounts.is_empty() {
            return Some(Self::Mounts);
        }
        container.registry().is_none().then_some(Self::LocalImage)
    }
}

impl KnownEngine<'_> {
    /// The class of the job's GPUs on this engine; none for a job without GPUs.
    pub fn class_for(self, spec: &JobSpec) -> Option<GpuClass> {
        self.description.class.clone().filter(|_| !spec.is_cpu_only())
    }

    /// True if the engine could serve this job of a peer.
    pub fn suits_guest(self, state: &State, spec: &JobSpec, fits_pod: bool) -> bool {
        let has_pod = self
            .description
            .pods
            .is_none_or(|pods| fits_pod && (spec.container.is_some() || pods.has_guest_image));
        has_pod && matches!(self.mismatch(state, spec), None | Some(Mismatch::NoImage))
    }

    /// CPU, memory and time are not compared: only the cluster knows its limits.
    pub fn mismatch(self, state: &State, spec: &JobSpec) -> Option<Mismatch> {
        let engine = self.description;
        let needs = &spec.needs;
        let options = spec.cluster.as_deref().filter(|_| !engine.partition.is_empty());
        if options.is_some_and(|options| !options.allows_partition(&engine.partition)) {
            return Some(Mismatch::Partition);
        }
        let has_class = engine.class.as_ref().is_some_and(|it| fits::may_take(state, spec, it));
        if !spec.is_cpu_only() && !has_class {
            return Some(Mismatch::Class);
        }
        let leaves_gpus = spec.takes_all_gpus() && spec.gpus_per_node < engine.gpus_per_node;
        if spec.gpus_per_node > engine.gpus_per_node || leaves_gpus {
            return Some(Mismatch::Gpus);
        }
        if spec.max_nodes() > engine.nodes_max {
            return Some(Mismatch::Nodes);
        }
        if needs.gpu_milli > 0 {
            return Some(Mismatch::Fraction);
        }
        if spec.max_nodes() > 1 && needs.together.as_ref().is_some_and(|it| it.required) {
            return Some(Mismatch::Topology);
        }
        if needs.proof.is_some_and(|need| need.tier != BurnInTier::T2 || !tests_gpus(state)) {
            return Some(Mismatch::Proof);
        }
        if !fits::has_attributes(needs, &self.node.facts) {
            return Some(Mismatch::Attributes);
        }
        let pods = engine.pods?;
        if spec.runs_entry_point() && !pods.reads_entry_points {
            return Some(Mismatch::EntryPoint);
        }
        if !pod_fields::obstacles(engine, spec).is_empty() {
            return Some(Mismatch::PodFields);
        }
        let lacks_image = spec.container.is_none() && !pods.has_image;
        PodObstacle::of(spec).map(Mismatch::Pod).or(lacks_image.then_some(Mismatch::NoImage))
    }
}

/// The engines that have reported, by name.
pub fn known(state: &State) -> impl Iterator<Item = KnownEngine<'_>> {
    state.engines.keys().filter_map(|id| find(state, id))
}

pub fn find<'a>(state: &'a State, id: &NodeId) -> Option<KnownEngine<'a>> {
    let description = state.engines.get(id)?.description.as_ref()?;
    Some(KnownEngine { node: state.nodes.get(id)?, description })
}

/// The engines that could serve the job, whether they are in service or not.
pub fn suitable<'a>(state: &'a State, spec: &JobSpec) -> Vec<KnownEngine<'a>> {
    if state.engines.is_empty() || spec.reservation.is_some() || !fits::may_be_here(state, spec) {
        return Vec::new();
    }
    let allowed = known(state).filter(|engine| !spec.excludes(&engine.node.id));
    allowed.filter(|engine| engine.mismatch(state, spec).is_none()).collect()
}

/// True if an engine in service could serve the job.
pub fn is_any_ready(state: &State, spec: &JobSpec) -> bool {
    suitable(state, spec).iter().any(|engine| engine.node.is_ready())
}

/// True if the GPUs of temporary nodes are burnt in.
pub fn tests_gpus(state: &State) -> bool {
    health::trust(state) == Some(Trust::Proven)
}

/// The burn-in that the GPUs of a request must pass.
pub fn burn_in(state: &State, request: &NodeRequest) -> Option<BurnInTier> {
    let tier = if request.spec.needs_proof { BurnInTier::T2 } else { BurnInTier::T1 };
    (tests_gpus(state) && request.spec.class.is_some()).then_some(tier)
}

/// The next attempt of a job of this site.
pub fn next_attempt(state: &State, job: &Job) -> Option<RequestedAttempt> {
    Some(RequestedAttempt { home: state.own()?.clone(), job: job.id, epoch: next_epoch(job) })
}

/// Names the next attempt of a job of this site, and its owner.
pub fn owner(state: &State, job: &Job, spec: &JobSpec) -> Option<Box<RequestOwner>> {
    Some(Box::new(RequestOwner {
        home: state.own()?.clone(),
        job: job.id,
        epoch: next_epoch(job),
        job_name: spec.name().into(),
        user: job.submitter.clone(),
        account: job.account().as_str().into(),
    }))
}

/// The disk limit of a job's pod. The kubelet counts its copies of data sets, which the job's own
/// limit does not include.
pub fn pod_disk_mib(spec: &JobSpec) -> u32 {
    const BLOCK_BYTES: u64 = 4_096;
    if spec.disk_mib == 0 {
        return 0;
    }
    let versions = spec.files.iter().flat_map(|files| &files.data).flat_map(|it| &it.version);
    let sizes =
        versions.map(|it| it.files().saturating_mul(BLOCK_BYTES).saturating_add(it.bytes()));
    let mib = sizes.fold(0, u64::saturating_add).div_ceil(1 << 20) + u64::from(spec.disk_mib);
    u32::try_from(mib).unwrap_or(u32::MAX).min(specs::job::DISK_MIB_MAX)
}

pub fn next_epoch(job: &Job) -> Epoch {
    Epoch(job.epoch.0.saturating_add(1))
}

/// The queued job of this site whose next attempt this is.
pub fn waiting_job<'a>(state: &'a State, attempt: &RequestedAttempt) -> Option<&'a Job> {
    let job = state.jobs.get(&attempt.job).filter(|_| state.is_own(&attempt.home))?;
    (job.is_queued() && next_epoch(job) == attempt.epoch).then_some(job)
}

/// False for a temporary node that exists for another attempt, or whose request is closed.
pub(crate) fn admits(state: &State, node: &NodeId, attempt: &RequestedAttempt) -> bool {
    let Some(node) = state.nodes.get(node).filter(|node| node.is_temporary()) else { return true };
    state.request_of(node).is_some_and(|it| !it.is_closed && it.spec.attempt == *attempt)
}

/// False for a temporary node that may not be granted to the home.
pub fn is_open_to(state: &State, node: &Node, home: &SiteId) -> bool {
    let request = state.request_of(node);
    !node.is_temporary() || request.is_some_and(|it| !it.is_closed && it.spec.attempt.home == *home)
}

/// At a home: the attempt for which a host's node exists, in the form of its attribute.
pub fn bound_attempt(facts: Option<&NodeFacts>) -> Option<&str> {
    facts?.attributes.get(ATTEMPT_ATTRIBUTE).map(AsRef::as_ref)
}

/// At a home: false if a host's node exists for another attempt.
pub(crate) fn is_for(facts: Option<&NodeFacts>, job: JobId, epoch: Epoch) -> bool {
    bound_attempt(facts).is_none_or(|bound| bound == attempt_attribute(job, epoch))
}

impl Engine {
    /// The machines that allocations avoid at that time.
    pub fn excluded_at(&self, at: Timestamp) -> impl Iterator<Item = &ExcludedMachine> {
        self.excluded.iter().filter(move |machine| at.since(machine.at) < EXCLUSION_SPAN)
    }
}
