//! Messages between an engine and the leader of its site. An engine stands for a cluster that
//! provides temporary nodes. It reports and receives orders as an agent does.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::OrDefault;
use crate::gpu::BurnInTier;
use crate::id::{Epoch, GpuClass, JobId, NodeId, NodeRequestId, SiteId};
use crate::job::cluster_options::ClusterOptions;
use crate::job::pod::PodOptions;
use crate::job::{GPUS_PER_NODE_MAX, JobSpec, NODES_MAX, check_attribute};
use crate::unit::{GpuCount, Millis, Timestamp};
use crate::wire::agent::Outcome;

/// Longest name of an engine. The names of its nodes add two numbers.
pub const ENGINE_NAME_LEN_MAX: usize = 36;
/// Longest text that the leader stores for an allocation.
pub const DETAIL_BYTES_MAX: usize = 512;
/// The attribute of a temporary node that names its attempt.
pub const ATTEMPT_ATTRIBUTE: &str = "spillway/attempt";
/// The attribute of a temporary node that has the cluster's name of its machine.
pub const MACHINE_ATTRIBUTE: &str = "spillway/machine";
/// The attribute of a temporary node that has the id of its Slurm job, or the name of its pod.
pub const ALLOCATION_ATTRIBUTE: &str = "spillway/allocation";
/// The attribute of an engine and its nodes that has the kind of its cluster.
pub const ENGINE_ATTRIBUTE: &str = "spillway/engine";
/// The [`EngineDescription::kind`] of a Slurm engine.
pub const SLURM_KIND: &str = "slurm";

crate::enumeration! {
    /// The state of a request in the cluster.
    pub enum AllocationPhase {
        1 => Pending = "pending",
        2 => Running = "running",
        /// The cluster has refused, ended or forgotten it.
        3 => Ended = "ended",
    }
}

crate::enumeration! {
    /// Why a request does not start. A request that waits for free machines has no obstacle.
    pub enum Obstacle {
        /// The cluster will not run it unless somebody changes the job or the cluster's settings.
        1 => Permanent = "permanent",
        /// It waits for a limit or quota of its user or account, or for a hold.
        2 => Limit = "limit",
        /// It makes no progress for a cause that may pass, such as an unreachable registry.
        3 => Stalled = "stalled",
        /// It holds some of its machines, and the cluster has no room for the others.
        4 => Partial = "partial",
    }
}

crate::message! {
    /// What an engine can provide.
    pub struct EngineDescription {
        /// The kind of cluster, such as `slurm`.
        1 => kind: String,
        /// The part of the cluster that jobs can select; empty if the cluster has no such parts.
        2 => partition: String,
        /// None if the cluster's nodes have no GPUs.
        3 => class: Option<GpuClass>,
        4 => gpus_per_node: GpuCount,
        /// Its limit: the GPUs of this many nodes, and as many nodes for jobs without GPUs.
        5 => nodes_max: u32,
        /// It has an identity in the cluster for the jobs of peers.
        6 => takes_guests: bool,
        /// Present if its nodes are pods, which have the image of their job.
        7 => pods: Option<PodSupport>,
        /// It has a Unix user for each account of its guests. The log has it from site version 27.
        500 => separates_guests: bool,
        /// The size of its usual machine; zero if unknown. The log has both from site version 28.
        600 => node_cpus: u32,
        601 => node_memory_mib: u32,
        /// The permissions for passed pod fields. The log has them from site version 29.
        810 => allowed_pod_fields: Vec<String>,
    }

    /// What an engine supplies for jobs that name no image or no command.
    #[derive(Copy)]
    pub struct PodSupport {
        1 => has_image: bool,
        2 => has_guest_image: bool,
        /// The log has it from site version 29.
        880 => reads_entry_points: bool,
    }

    /// What a pod needs to know of its job.
    pub struct PodRequest {
        /// Empty for the engine's image.
        1 => image: String,
        2 => grace: Millis,
        /// Its volumes, and the variables that come from objects.
        3 => options: PodOptions,
        /// The job's ConfigMaps, if passed containers use one. Only orders have them.
        860 => config_maps: Vec<crate::job::pod::objects::ConfigMap>,
        /// The engine must tell the pod's agent the entry point of the image.
        880 => runs_entry_point: bool,
    }

    /// The resources that a request asks for.
    #[derive(Copy)]
    pub struct AllocationShape {
        1 => nodes: u32,
        2 => gpus_per_node: GpuCount,
        /// For each node. Zero means the cluster's default, here and in the next two fields.
        3 => cpu_milli: u32,
        4 => memory_mib: u32,
        5 => time_limit: Millis,
        6 => is_exclusive: bool,
        /// For each node; zero if the job names no disk space.
        7 => disk_mib: u32,
        600 => deferred: OrDefault<DeferredAmounts>,
    }

    /// The amounts that a batch script leaves to the cluster.
    #[derive(Copy, Default)]
    pub struct DeferredAmounts {
        1 => takes_all_memory: bool,
        2 => has_default_memory: bool,
        /// The requested CPUs are only a minimum.
        3 => has_default_cpus: bool,
    }

    /// The attempt that a request is for, and whose it is.
    pub struct RequestOwner {
        1 => home: SiteId,
        2 => job: JobId,
        3 => epoch: Epoch,
        /// Names at the home. They are empty if the home is too old to send them.
        4 => job_name: String,
        5 => user: String,
        6 => account: String,
    }

    /// A request that the engine is to have in the cluster.
    pub struct RequestOrder {
        1 => request: NodeRequestId,
        2 => shape: AllocationShape,
        /// The submitter's Unix user; none for the job of a peer.
        3 => user: Option<String>,
        4 => options: Option<Box<ClusterOptions>>,
        /// The burn-in that the GPUs must pass. None if the site trusts the declaration.
        5 => burn_in: Option<BurnInTier>,
        /// The token with which its nodes enrol; a secret. None once a node has enrolled: the
        /// request must not be submitted again.
        6 => token: Option<String>,
        /// Present for an engine of pods.
        7 => pod: Option<Box<PodRequest>>,
        /// None for a request that was created below site version 27.
        8 => owner: Option<Box<RequestOwner>>,
        /// The machines on which earlier requests for its attempt have failed.
        9 => avoided: Vec<String>,
        /// Present once its nodes are gone, and may have left files.
        550 => delivery: Option<DeliveryOrder>,
    }

    /// The order to deliver what the nodes of a request have left on shared storage.
    #[derive(Copy)]
    pub struct DeliveryOrder {
        /// A machine may have failed before its writes reached the storage.
        1 => may_have_crashed: bool,
        /// Tasks may still be running. Only directories that record their end are delivered.
        2 => needs_exit: bool,
    }

    /// All requests of an engine. The engine cancels every other allocation that has its name.
    #[derive(Default)]
    pub struct EngineOrders {
        1 => requests: Vec<RequestOrder>,
        /// The machines that new allocations must avoid.
        2 => excluded: Vec<String>,
        3 => node_lease: Millis,
        /// A restore may have lost the requests with lower ids.
        4 => first_after_restore: NodeRequestId,
    }

    /// A request as the cluster has it.
    pub struct AllocationReport {
        1 => request: NodeRequestId,
        2 => phase: AllocationPhase,
        /// The cluster's id and its reason, for people.
        3 => detail: String,
        4 => obstacle: Option<Obstacle>,
        /// The machines to avoid if it fails: those that are known to be at fault, or else all.
        5 => machines: Vec<String>,
        /// The files of its nodes are on shared storage, and no delivery has finished.
        550 => keeps_files: bool,
        570 => ends: Vec<AllocationEnd>,
        810 => startup: Option<Box<StartupReport>>,
    }

    /// The containers that a job has passed to its pods. They run before its agents have enrolled.
    pub struct StartupReport {
        /// The time since the first one started.
        1 => held: Millis,
        /// An agent waits for one of them.
        2 => is_running: bool,
        /// The detail of the allocation describes it.
        3 => failure: Option<Outcome>,
    }

    /// Why the cluster ends, or has ended, a Slurm job or a pod.
    pub struct AllocationEnd {
        /// The [`ALLOCATION_ATTRIBUTE`] of its nodes.
        1 => id: String,
        /// It has no cause if the cluster names none.
        2 => outcome: Outcome,
        /// The machines that have confirmed the end of all its processes.
        3 => vacated: Vec<String>,
    }

    pub struct EngineReport {
        1 => description: EngineDescription,
        /// A request is omitted while its state in the cluster is unknown.
        2 => allocations: Vec<AllocationReport>,
        3 => advice: Vec<EngineAdvice>,
    }

    /// What the operator of an engine should change.
    pub struct EngineAdvice {
        1 => problem: String,
        2 => remedy: String,
    }

    /// A machine of the cluster with a GPU that failed its burn-in.
    pub struct ExcludedMachine {
        1 => machine: String,
        /// Names the GPU and its fault.
        2 => why: String,
        3 => at: Timestamp,
    }

    /// An engine as people see it.
    pub struct EngineView {
        /// None until the engine has reported.
        1 => description: Option<EngineDescription>,
        /// The nodes of all its requests.
        2 => nodes_requested: u32,
        3 => excluded: Vec<ExcludedMachine>,
        /// The GPUs of the requests that count against its limit.
        4 => gpus_requested: GpuCount,
        5 => advice: Vec<EngineAdvice>,
    }

    /// An attempt for which a home asks a host's engines for nodes.
    pub struct DemandedAttempt {
        1 => job: JobId,
        2 => epoch: Epoch,
        /// Zero for no limit.
        3 => time_limit: Millis,
        /// None if the job cannot run in a pod.
        4 => pod: Option<Box<PodRequest>>,
        5 => owner: Option<Box<RequestOwner>>,
        6 => disk_mib: u32,
        600 => deferred: OrDefault<DeferredAmounts>,
        /// It replaces `pod` for a job that runs an entry point. An older host then creates no pod.
        880 => entry_point_pod: Option<Box<PodRequest>>,
    }

    /// Why the engines of a host do not start the job of a home.
    pub struct GuestObstacle {
        1 => job: JobId,
        2 => epoch: Epoch,
        3 => detail: String,
        /// The host has given up, and its own nodes could never run the job.
        4 => is_final: bool,
    }

    /// A host's request for the job of a home.
    pub struct GuestRequest {
        1 => job: JobId,
        2 => epoch: Epoch,
        3 => class: GpuClass,
        /// Its state, for people.
        4 => detail: String,
    }
}

impl EngineDescription {
    /// Checks the rules that the types do not enforce.
    ///
    /// # Errors
    /// A description of the invalid field.
    pub fn check(&self) -> Result<(), String> {
        check_attribute(&self.kind).map_err(|why| format!("kind: {why}"))?;
        if !self.partition.is_empty() {
            check_attribute(&self.partition).map_err(|why| format!("partition: {why}"))?;
        }
        if !(1..=NODES_MAX).contains(&self.nodes_max) {
            return Err(format!("the node limit is not between 1 and {NODES_MAX}"));
        }
        let has_gpus = self.gpus_per_node > GpuCount::ZERO;
        if has_gpus != self.class.is_some() || self.gpus_per_node.0 > GPUS_PER_NODE_MAX {
            return Err(format!("a node has 1 to {GPUS_PER_NODE_MAX} GPUs of one class, or none"));
        }
        Ok(())
    }

    /// True if the guests of different accounts run as one Unix user of the cluster.
    #[must_use]
    pub fn shares_guest_user(&self) -> bool {
        self.takes_guests && self.pods.is_none() && !self.separates_guests
    }

    /// The GPUs of as many nodes as it may request.
    #[must_use]
    pub fn gpus(&self) -> GpuCount {
        self.gpus_per_node.times(self.nodes_max)
    }
}

impl AllocationReport {
    /// A report without an obstacle or machines.
    #[must_use]
    pub fn new(request: NodeRequestId, phase: AllocationPhase, detail: String) -> Self {
        Self {
            request,
            phase,
            detail,
            obstacle: None,
            machines: Vec::new(),
            keeps_files: false,
            ends: Vec::new(),
            startup: None,
        }
    }
}

impl AllocationShape {
    #[must_use]
    pub fn gpus(&self) -> GpuCount {
        self.gpus_per_node.times(self.nodes)
    }
}

impl DeferredAmounts {
    #[must_use]
    pub fn of(spec: &JobSpec) -> Self {
        let Some(script) = &spec.script else { return Self::default() };
        let Some(given) = script.resources else { return Self::default() };
        let memory = [given.memory_mib, given.memory_per_cpu_mib, given.memory_per_gpu_mib];
        Self {
            takes_all_memory: given.takes_all_memory,
            has_default_memory: !given.takes_all_memory && memory == [0; 3],
            has_default_cpus: script.cpus_per_task == 0 && given.cpus_per_gpu == 0,
        }
    }
}

impl DemandedAttempt {
    /// None if the job cannot run in a pod.
    #[must_use]
    pub fn pod_request(&self) -> Option<&PodRequest> {
        self.pod.as_deref().or(self.entry_point_pod.as_deref())
    }
}

impl PodRequest {
    #[must_use]
    pub fn of(spec: &JobSpec) -> Self {
        let mut options = spec.pod.as_deref().cloned().unwrap_or_default();
        options.resources = spec.pod_resources();
        options.leave_objects_to_agent();
        options.variables.retain(|variable| variable.source.is_object());
        options.gang.iter_mut().for_each(|gang| gang.first = None);
        options.mpi.iter_mut().for_each(|mpi| mpi.worker_setup.clear());
        let image = spec.container.as_ref().map(|container| container.image.clone());
        Self {
            image: image.unwrap_or_default(),
            grace: spec.grace,
            runs_entry_point: spec.runs_entry_point(),
            config_maps: Vec::new(),
            options,
        }
    }
}

/// The value of [`ATTEMPT_ATTRIBUTE`].
#[must_use]
pub fn attempt_attribute(job: JobId, epoch: Epoch) -> String {
    format!("{:032x}.{}", job.0, epoch.0)
}

/// What the names of a request's nodes begin with. The node's rank follows.
#[must_use]
pub fn node_name_prefix(engine: &NodeId, request: NodeRequestId) -> String {
    format!("{engine}-{request}-")
}
