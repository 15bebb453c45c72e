//! The requests and the limits of a pod's container, and the names of resources in Kubernetes.
//!
//! A site counts only [`JobSpec::needs`]. A request and a limit refine that amount, and are dropped
//! if they do not match it.

use crate::job::{DISK_MIB_MAX, JobSpec};

pub const CPU_RESOURCE: &str = "cpu";
pub const MEMORY_RESOURCE: &str = "memory";
pub const DISK_RESOURCE: &str = "ephemeral-storage";

/// The names of NVIDIA's network devices contain one of these.
const NETWORK_PARTS: &[&str] = &[
    "rdma",
    "sriov",
    "mlnx",
    "mlx",
    "roce",
    "infiniband",
    "hostdev",
    "switch",
    "net",
    "bluefield",
];
/// They may also have one of these words, with digits after it.
const NETWORK_WORDS: &[&str] =
    &["ib", "ipoib", "vf", "sf", "pf", "nic", "nics", "eth", "cx", "bf", "dev", "rail", "imex"];
const WHOLE_GPUS: &[&str] = &[
    "alpha.kubernetes.io/nvidia-gpu",
    "aliyun.com/gpu",
    "aliyun.com/gpu-count",
    "volcano.sh/gpu-number",
    "volcano.sh/vgpu-number",
    "koordinator.sh/gpu.shared",
];
const GPU_PERCENTAGES: &[&str] = &[
    "tencent.com/vcuda-core",
    "tke.cloud.tencent.com/qgpu-core",
    "koordinator.sh/gpu",
    "koordinator.sh/gpu-core",
    "koordinator.sh/gpu-memory-ratio",
    "elasticgpu.io/gpu-core",
];
/// The names of other parts of a GPU begin with one of these.
const GPU_PARTS: &[&str] = &[
    "nvidia.com/gpumem",
    "nvidia.com/gpucores",
    "nvidia.com/priority",
    "volcano.sh/gpu-",
    "volcano.sh/vgpu-",
    "aliyun.com/gpu-",
    "tencent.com/vcuda-",
    "tke.cloud.tencent.com/qgpu-",
    "koordinator.sh/gpu-",
    "elasticgpu.io/gpu-",
    "vke.volcengine.com/mgpu-",
    "k8s.amazonaws.com/vgpu",
];
/// The names of other vendors' accelerators begin with one of these.
const OTHER_ACCELERATORS: &[&str] = &[
    "amd.com/",
    "gpu.intel.com/",
    "npu.intel.com/",
    "fpga.intel.com/",
    "intel.com/gpu",
    "habana.ai/",
    "google.com/tpu",
    "cloud-tpus.google.com/",
    "aws.amazon.com/neuron",
    "huawei.com/ascend",
    "huawei.com/npu",
    "cambricon.com/",
    "hygon.com/",
    "iluvatar.",
    "mthreads.com/",
    "metax-tech.com/",
    "enflame.com/",
    "kunlunxin.com/",
    "xilinx.com/",
    "tenstorrent.com/",
];

crate::message! {
    /// For a resource without a request, the job's own amount is both its request and its limit.
    #[derive(Copy, Default)]
    pub struct PodResources {
        1 => requests: PodAmounts,
        2 => limits: PodAmounts,
    }

    /// Zero means that the container names no such amount.
    #[derive(Copy, Default)]
    pub struct PodAmounts {
        1 => cpu_milli: u32,
        2 => memory_mib: u32,
        3 => disk_mib: u32,
    }
}

/// What a name in a container's `requests` or `limits` stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResourceKind {
    /// CPUs, memory or disk space.
    Basic,
    /// A number of NVIDIA GPUs, of time slices or of MIG instances.
    Gpus,
    /// Hundredths of an NVIDIA GPU.
    GpuPercentage,
    /// Another part of each GPU, such as its memory.
    GpuPart,
    OtherAccelerator,
    /// Huge pages, network devices and unknown resources.
    Other,
}

impl ResourceKind {
    #[must_use]
    pub fn of(name: &str) -> Self {
        if [CPU_RESOURCE, MEMORY_RESOURCE, DISK_RESOURCE].contains(&name) {
            return Self::Basic;
        }
        let name = name.to_ascii_lowercase();
        match name.as_str() {
            it if WHOLE_GPUS.contains(&it) => Self::Gpus,
            it if GPU_PERCENTAGES.contains(&it) => Self::GpuPercentage,
            it if begins_with_any(it, GPU_PARTS) => Self::GpuPart,
            it if begins_with_any(it, OTHER_ACCELERATORS) => Self::OtherAccelerator,
            it if it.strip_prefix("nvidia.com/").is_some_and(|it| !is_network(it)) => Self::Gpus,
            _ => Self::Other,
        }
    }
}

impl PodResources {
    /// The job's own amounts that correspond to these. A site counts whole CPUs, and reserves no
    /// disk space.
    #[must_use]
    pub fn counted(&self) -> PodAmounts {
        let Self { requests, limits } = self;
        let cpus = requests.cpu_milli.max(limits.cpu_milli).div_ceil(1_000);
        PodAmounts {
            cpu_milli: cpus.saturating_mul(1_000),
            memory_mib: requests.memory_mib.max(limits.memory_mib),
            disk_mib: limits.disk_mib,
        }
    }

    /// Drops each resource that does not match the job's own amount, or that adds nothing to it.
    #[must_use]
    pub fn matching(mut self, spec: &JobSpec) -> Option<Self> {
        let counted = self.counted();
        let Self { requests, limits } = &mut self;
        requests.disk_mib = requests.disk_mib.min(DISK_MIB_MAX);
        let needs = &spec.needs;
        for (request, limit, counted, own) in [
            (&mut requests.cpu_milli, &mut limits.cpu_milli, counted.cpu_milli, needs.cpu_milli),
            (
                &mut requests.memory_mib,
                &mut limits.memory_mib,
                counted.memory_mib,
                needs.memory_mib,
            ),
            (&mut requests.disk_mib, &mut limits.disk_mib, counted.disk_mib, spec.disk_mib),
        ] {
            if *limit > 0 && !(1..=*limit).contains(request) {
                *request = *limit;
            }
            if counted != own || [*request, *limit] == [own; 2] {
                *request = 0;
                *limit = 0;
            }
        }
        (self != Self::default()).then_some(self)
    }
}

impl JobSpec {
    /// The requests and limits that apply; see [`PodResources::matching`].
    #[must_use]
    pub fn pod_resources(&self) -> Option<PodResources> {
        self.pod.as_ref()?.resources?.matching(self)
    }
}

fn begins_with_any(name: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

fn is_network(device: &str) -> bool {
    let mut words = device.split(|c: char| !c.is_ascii_alphabetic());
    NETWORK_PARTS.iter().any(|part| device.contains(part))
        || words.any(|word| NETWORK_WORDS.contains(&word) || word.starts_with("resib"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn memory([request, limit]: [u32; 2]) -> PodResources {
        PodResources {
            requests: PodAmounts { memory_mib: request, ..PodAmounts::default() },
            limits: PodAmounts { memory_mib: limit, ..PodAmounts::default() },
        }
    }

    #[test]
    fn no_request_or_limit_exceeds_the_counted_amount() {
        let mut spec = JobSpec::sample();
        spec.needs.0.memory_mib = 100;
        for kept in [[100, 0], [50, 100]].map(memory) {
            assert_eq!(kept.matching(&spec), Some(kept));
        }
        for dropped in [[200, 0], [50, 0], [100, 200], [200, 100], [0, 100]].map(memory) {
            assert_eq!(dropped.matching(&spec), None);
        }
    }
}
