//! The agent of a temporary node: an ordinary agent that enrols once, sees only the GPUs of its
//! allocation, and exits when the site releases it.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use fabric_daemon::beside;
use fabric_quic::env::Env;
use fabric_quic::token::Token;
use specs::fault::{Fault, FaultCode};
use specs::gpu::{BurnInTier, GpuInfo};
use specs::id::{GpuClass, GpuIndex, NodeId};
use specs::isolation::RunAs;
use specs::job::JobSpec;
use specs::unit::{Instant, Millis};
use specs::wire::engine::{ALLOCATION_ATTRIBUTE, MACHINE_ATTRIBUTE};

use super::entry_points::EntryPoints;
use super::node_folders::{self, SCRATCH_STEM};
use crate::attempt::input_cache::options::InputCacheOptions;
use crate::attempt::protocol::AllocationPlan;
use crate::data_dir::config::Declared;
use crate::gpu::inventory::{self, Gpus};
use crate::node::facts::Attribute;
use crate::start::{self, AgentEnd, AgentOptions, Departure};
use crate::{ContainerOptions, HealthOptions, RebootOptions, error};

/// How long the agent tries to enrol. Its allocation is idle meanwhile.
pub(crate) const ENROL_SPAN: Millis = Millis(300_000);
/// An agent with nothing to run or to deliver exits after this long without orders.
const ORPHAN_SPAN: Millis = Millis(900_000);
/// How long a released agent tries to deliver output that a home does not accept.
const OUTPUT_SPAN: Millis = Millis(300_000);
/// The agent leaves this long after SIGTERM. If the cluster signals every process, the supervisor
/// knows that by then, and does not signal the tasks a second time.
const SIGNAL_SPAN: Millis = Millis(200);
/// The tasks are killed this long before the allocation expires.
const EXPIRY_MARGIN: Millis = Millis(1_000);
/// The tasks of a job with results or checkpoints are killed this much earlier.
const DELIVERY_RESERVE: Millis = Millis(120_000);
/// That reserve and the grace period each take at most one of this many parts of the allocation.
const GRACE_PARTS: u64 = 10;
/// How long a leaving agent tries to deliver files that would be lost with it.
const LAST_DELIVERY_SPAN: Millis = Millis(300_000);
/// The time in which an agent removes its directory.
const REMOVAL_SPAN: Millis = Millis(3_000);
/// The load of a full burn-in; the default of `gpu-agent run`.
const BURN_IN_SECONDS: u32 = 60;

/// What a cluster has allocated to a temporary node.
#[derive(Debug, Clone)]
pub struct Allocation {
    /// The entries of its `CUDA_VISIBLE_DEVICES`: numbers or UUIDs.
    pub devices: Vec<String>,
    /// The class that the engine declares.
    pub class: Option<GpuClass>,
    /// None if the GPUs are taken as declared, without asking the driver.
    pub burn_in: Option<BurnInTier>,
    /// None without a time limit.
    pub expires_at: Option<Instant>,
    /// How long after its SIGTERM at the expiry the cluster sends SIGKILL, if that is known.
    pub kill_wait: Option<Millis>,
    /// The agent runs in the container of its job.
    pub is_pod: bool,
    pub entry_points: EntryPoints,
    /// What the path of the agent's directory begins with, if it is on shared storage.
    pub shared_stem: Option<PathBuf>,
}

/// What an engine passes to the agents of an allocation.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    pub token: Token,
    /// The node's name is this and its rank.
    pub name_prefix: String,
    /// See `Allocation::kill_wait`.
    pub kill_wait: Option<Millis>,
    /// See `Allocation::shared_stem`.
    pub shared_stem: Option<PathBuf>,
    pub input_cache: InputCacheOptions,
    pub gpus: usize,
    pub entry_points: EntryPoints,
    pub class: Option<GpuClass>,
    pub burn_in: Option<BurnInTier>,
}

/// How a temporary agent is started.
#[derive(Debug, Clone)]
pub(crate) struct TemporaryOptions {
    pub token: Token,
    pub node: NodeId,
    /// The cluster's name of this machine.
    pub machine: String,
    /// The id of the Slurm job, or the name of the pod. An older engine does not pass the latter.
    pub allocation_id: Option<String>,
    /// Where the other nodes of a gang reach this one; none for the host name.
    pub address: Option<String>,
    /// The agent's directory is created below this one, unless it is on shared storage.
    pub parent: PathBuf,
    pub input_cache: InputCacheOptions,
    pub allocation: Allocation,
}

/// Decides when a temporary agent exits.
#[derive(Debug)]
pub(crate) struct TemporaryNode {
    pub(crate) allocation: Allocation,
    orders_at: Instant,
    released_at: Option<Instant>,
}

/// What an agent still has to do.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Backlog {
    /// An attempt runs, its end is not reported, or its files are not delivered.
    pub has_work: bool,
    pub has_output: bool,
}

/// Runs the agent until it is released or `terminated` completes. Removes its directory, unless the
/// engine has to deliver from it.
///
/// # Errors
/// The agent cannot start or enrol. An agent that the site refuses as late or repeated has no error.
pub(crate) async fn run(
    env: Env,
    options: TemporaryOptions,
    terminated: impl Future<Output = ()>,
) -> Result<(), Fault> {
    let scratch = options.parent.join(SCRATCH_STEM);
    let directory =
        node_folders::create(&env, options.allocation.shared_stem.as_ref().unwrap_or(&scratch))?;
    let sweep = beside::run("sweep", move || node_folders::remove_abandoned(&scratch));
    let shutdown = async {
        terminated.await;
        env.sleep(SIGNAL_SPAN).await;
        Departure::Leave
    };
    let agent = Box::pin(start::run(env.clone(), agent_options(options, &directory), shutdown));
    let (ended, _) = tokio::join!(agent, sweep);
    if !matches!(ended, Ok(AgentEnd::Undelivered)) {
        node_folders::remove_or_warn(&directory);
    }
    match ended {
        Err(fault) if matches!(fault.code, FaultCode::TokenUsed | FaultCode::TokenExpired) => {
            tracing::info!(%fault, "the site does not need this node");
            Ok(())
        }
        ended => ended.map(drop),
    }
}

fn agent_options(options: TemporaryOptions, directory: &Path) -> AgentOptions {
    let machine = format!("{MACHINE_ATTRIBUTE}={}", options.machine).parse::<Attribute>();
    let id =
        options.allocation_id.and_then(|id| format!("{ALLOCATION_ATTRIBUTE}={id}").parse().ok());
    let any = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    AgentOptions {
        account_cache_bytes: Some(0),
        directory: fs::canonicalize(directory).unwrap_or_else(|_| directory.to_owned()),
        token: Some(options.token),
        node: Some(options.node),
        declared: Vec::new(),
        address: options.address,
        topology: None,
        attributes: machine.into_iter().chain(id).collect(),
        clears_attributes: false,
        clears_declared: false,
        has_no_gpus: options.allocation.devices.is_empty(),
        run_as: Some(RunAs::Agent),
        metrics: any,
        listen: any,
        health_check: None,
        infiniband: None,
        health: HealthOptions {
            kernel_log: "/dev/null".into(),
            burn_in_seconds: BURN_IN_SECONDS,
            soak_minutes: 0,
            idle_after: Millis(u64::MAX),
            reset_command: None,
            events: None,
        },
        network_command: None,
        reboot: RebootOptions { command: None, boot_id_file: "/dev/null".into() },
        containers: ContainerOptions {
            mounts: Vec::new(),
            runtime: None,
            cdi_directories: Vec::new(),
            allows_docker_images: false,
            allows_user_namespaces: false,
            pull_stall_max: ENROL_SPAN,
            seccomp_profile: None,
        },
        input_cache: options.input_cache,
        allocation: Some(options.allocation),
    }
}

/// A variable that the cluster sets.
pub(super) fn variable(name: &str) -> Result<String, Fault> {
    std::env::var(name).map_err(|_| {
        Fault::new(FaultCode::InvalidArgument, format!("{name} is not set"))
            .with_hint("only an engine starts this command")
    })
}

impl NodeOptions {
    /// The name of the node whose rank is in that variable.
    pub(super) fn node(&self, rank: &str) -> Result<NodeId, Fault> {
        format!("{}{}", self.name_prefix, variable(rank)?).parse().map_err(error::internal)
    }
}

impl Allocation {
    /// The allocation's GPUs. One that the driver does not list is omitted, and the site then closes
    /// the request.
    ///
    /// # Errors
    /// The driver does not work.
    pub(crate) fn gpus(&self) -> Result<Gpus, Fault> {
        let class = self.class.clone().filter(|_| !self.devices.is_empty());
        if self.burn_in.is_some() && class.is_some() {
            let mut all = inventory::find(&[])?;
            all.gpus.retain(|gpu| self.device_of(gpu).is_some());
            return Ok(all);
        }
        let count = u16::try_from(self.devices.len()).unwrap_or(u16::MAX);
        let declared = class.map(|class| Declared { class, count });
        let mut gpus = inventory::from_declaration(declared.as_slice());
        let numbers: Result<Vec<u16>, _> = self.devices.iter().map(|it| it.parse()).collect();
        for (gpu, number) in gpus.gpus.iter_mut().zip(numbers.unwrap_or_default()) {
            gpu.index = GpuIndex(number);
        }
        Ok(gpus)
    }

    /// The `CUDA_VISIBLE_DEVICES` of the attempt, which has all GPUs of the node.
    pub(crate) fn devices_of(&self, gpus: &[GpuInfo]) -> Vec<String> {
        let found: Option<Vec<String>> =
            gpus.iter().map(|it| self.device_of(it).cloned()).collect();
        found.unwrap_or_else(|| self.devices.clone())
    }

    fn device_of(&self, gpu: &GpuInfo) -> Option<&String> {
        let number = gpu.index.to_string();
        self.devices.iter().find(|device| **device == number || **device == gpu.uuid)
    }

    /// When an attempt that starts now has to end.
    pub(crate) fn plan(&self, now: Instant, spec: &JobSpec) -> AllocationPlan {
        let sends_files = spec.files.as_ref().is_some_and(|files| files.sends_files());
        self.plan_with(now, spec.grace, if sends_files { DELIVERY_RESERVE } else { Millis::ZERO })
    }

    fn plan_with(&self, now: Instant, grace: Millis, reserve: Millis) -> AllocationPlan {
        let end = self.expires_at.map(|at| Instant(at.0.saturating_sub(EXPIRY_MARGIN.0)));
        let part = end.map_or(0, |at| at.since(now).0 / GRACE_PARTS);
        let kill_at = end.map(|at| Instant(at.0.saturating_sub(reserve.0.min(part))));
        let stop_at = kill_at.map(|at| Instant(at.0.saturating_sub(grace.0.min(part))));
        AllocationPlan { stop_at, kill_at, is_pod: self.is_pod }
    }
}

impl TemporaryNode {
    pub(crate) fn new(allocation: Allocation, now: Instant) -> Self {
        Self { allocation, orders_at: now, released_at: None }
    }

    pub(crate) fn handle_orders(&mut self, now: Instant, is_released: bool) {
        self.orders_at = now;
        if is_released {
            self.released_at.get_or_insert(now);
        }
    }

    /// True while a leaving agent repeats failed uploads, because nobody else would.
    pub(crate) fn retries_uploads(&self, leaving_for: Millis) -> bool {
        self.allocation.shared_stem.is_none() && leaving_for < LAST_DELIVERY_SPAN
    }

    /// When a leaving agent has to exit, to remove its scratch directory before SIGKILL. That time
    /// is known only at the expiry.
    pub(crate) fn exits_at(&self, leaving_since: Instant) -> Option<Instant> {
        let Allocation { expires_at, kill_wait, shared_stem, .. } = &self.allocation;
        let has_expired = expires_at.is_some_and(|at| at <= leaving_since.after(EXPIRY_MARGIN));
        let wait = kill_wait.filter(|_| has_expired && shared_stem.is_none())?;
        Some(leaving_since.after(wait.minus(REMOVAL_SPAN)))
    }

    /// True if the agent has no reason to stay.
    pub(crate) fn is_done(&self, now: Instant, backlog: Backlog) -> bool {
        let is_released =
            self.released_at.is_some_and(|at| !backlog.has_output || now.since(at) >= OUTPUT_SPAN);
        !backlog.has_work && (is_released || now.since(self.orders_at) >= ORPHAN_SPAN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allocation(devices: &[&str]) -> Allocation {
        Allocation {
            devices: devices.iter().map(ToString::to_string).collect(),
            class: "h100".parse().ok(),
            burn_in: None,
            expires_at: Some(Instant(61_000)),
            is_pod: false,
            entry_points: EntryPoints::default(),
            kill_wait: Some(Millis(30_000)),
            shared_stem: None,
        }
    }

    #[test]
    fn declared_gpus_keep_the_devices_of_the_allocation() {
        for (devices, indexes) in [(["2", "5"], [2, 5]), (["GPU-b", "GPU-a"], [0, 1])] {
            let allocation = allocation(&devices);
            let gpus = allocation.gpus().unwrap().gpus;
            assert_eq!(gpus.iter().map(|gpu| gpu.index.0).collect::<Vec<_>>(), indexes);
            assert_eq!(allocation.devices_of(&gpus), devices);
        }
        assert_eq!(allocation(&[]).gpus().unwrap().gpus, []);
    }

    #[test]
    fn the_grace_period_and_the_delivery_each_take_at_most_a_tenth_of_the_allocation() {
        let short = allocation(&[]).plan_with(Instant(0), Millis(2_000), Millis::ZERO);
        assert_eq!([short.stop_at, short.kill_at], [58_000, 60_000].map(Instant).map(Some));
        let long = allocation(&[]).plan_with(Instant(0), Millis(600_000), DELIVERY_RESERVE);
        assert_eq!([long.stop_at, long.kill_at], [48_000, 54_000].map(Instant).map(Some));
    }

    #[test]
    fn an_agent_stays_while_it_has_work_or_output() {
        let idle = Backlog { has_work: false, has_output: false };
        let mut node = TemporaryNode::new(allocation(&[]), Instant(0));
        assert!(!node.is_done(Instant(1_000), idle));
        assert!(node.is_done(Instant(0).after(ORPHAN_SPAN), idle));
        node.handle_orders(Instant(0), true);
        assert!(node.is_done(Instant(0), idle));
        assert!(!node.is_done(Instant(0), Backlog { has_output: true, ..idle }));
        assert!(!node.is_done(Instant(u64::MAX), Backlog { has_work: true, ..idle }));
    }
}
