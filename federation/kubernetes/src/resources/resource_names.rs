//! The names under which clusters offer accelerators.

use specs::job::pod::fields::is_passed_resource;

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

/// What a name in a container's `requests` or `limits` stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResourceKind {
    /// A number of NVIDIA GPUs, of time slices or of MIG instances.
    Gpus,
    /// Hundredths of an NVIDIA GPU.
    GpuPercentage,
    /// Another part of each GPU, such as its memory.
    GpuPart,
    OtherAccelerator,
    /// CPUs, memory, network devices and unknown resources.
    Other,
}

impl ResourceKind {
    pub(super) fn of(name: &str) -> Self {
        match name.to_ascii_lowercase().as_str() {
            it if WHOLE_GPUS.contains(&it) => Self::Gpus,
            it if GPU_PERCENTAGES.contains(&it) => Self::GpuPercentage,
            it if begins_with_any(it, GPU_PARTS) => Self::GpuPart,
            it if begins_with_any(it, OTHER_ACCELERATORS) => Self::OtherAccelerator,
            _ if name.starts_with("nvidia.com/") && !is_passed_resource(name) => Self::Gpus,
            _ => Self::Other,
        }
    }
}

fn begins_with_any(name: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}
