//! What a cluster has allocated to a temporary node, and how its agent is started there.

use std::path::PathBuf;

use fabric_quic::token::Token;
use gpu_agent_attempts::cache::input_cache::options::InputCacheOptions;
use gpu_agent_attempts::protocol::AllocationPlan;
use gpu_agent_gpu::inventory::{self, Gpus};
use gpu_agent_machine::data_dir::config::Declared;
use gpu_agent_machine::error;
use specs::fault::{Fault, FaultCode};
use specs::gpu::{BurnInTier, GpuInfo};
use specs::id::{GpuClass, GpuIndex, NodeId};
use specs::job::JobSpec;
use specs::unit::{Instant, Millis};

use super::entry_points::EntryPoints;

/// How long the agent tries to enrol. Its allocation is idle meanwhile.
pub const ENROL_SPAN: Millis = Millis(300_000);
/// The tasks are killed this long before the allocation expires.
pub const EXPIRY_MARGIN: Millis = Millis(1_000);
/// The tasks of a job with results or checkpoints are killed this much earlier.
const DELIVERY_RESERVE: Millis = Millis(120_000);
/// That reserve and the grace period each take at most one of this many parts of the allocation.
const GRACE_PARTS: u64 = 10;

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
pub struct TemporaryOptions {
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

/// A variable that the cluster sets.
pub fn variable(name: &str) -> Result<String, Fault> {
    std::env::var(name).map_err(|_| {
        Fault::new(FaultCode::InvalidArgument, format!("{name} is not set"))
            .with_hint("only an engine starts this command")
    })
}

impl NodeOptions {
    /// The name of the node whose rank is in that variable.
    pub fn node(&self, rank: &str) -> Result<NodeId, Fault> {
        format!("{}{}", self.name_prefix, variable(rank)?).parse().map_err(error::internal)
    }
}

impl Allocation {
    /// The allocation's GPUs. One that the driver does not list is omitted, and the site then closes
    /// the request.
    ///
    /// # Errors
    /// The driver does not work.
    pub fn gpus(&self) -> Result<Gpus, Fault> {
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
    pub fn devices_of(&self, gpus: &[GpuInfo]) -> Vec<String> {
        let found: Option<Vec<String>> =
            gpus.iter().map(|it| self.device_of(it).cloned()).collect();
        found.unwrap_or_else(|| self.devices.clone())
    }

    fn device_of(&self, gpu: &GpuInfo) -> Option<&String> {
        let number = gpu.index.to_string();
        self.devices.iter().find(|device| **device == number || **device == gpu.uuid)
    }

    /// When an attempt that starts now has to end.
    pub fn plan(&self, now: Instant, spec: &JobSpec) -> AllocationPlan {
        let sends_files = spec.files.as_ref().is_some_and(|files| files.sends_files())
            || spec.output_rules().has_default_results;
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
}
