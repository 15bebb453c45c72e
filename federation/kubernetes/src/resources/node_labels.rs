//! What a requirement for one node label means outside its cluster.

use super::gpu_models::GpuModel;
use super::instance_types;

const PRODUCT_LABEL: &str = "nvidia.com/gpu.product";
/// These labels name a model under any prefix. They are compared without their punctuation.
const MODEL_NAMES: &[&str] = &[
    "accelerator",
    "acceleratortype",
    "gkeaccelerator",
    "gpu",
    "gpuclass",
    "gpumodel",
    "gpuname",
    "gpuproduct",
    "gputype",
    "instancegpuname",
    "nvidianame",
    "skugpuname",
];
const MODEL_LABELS: [&str; 2] = ["gpu.nvidia.com/class", "gpu.nvidia.com/model"];
/// These labels name an instance type, and are compared in the same way.
const TYPE_NAMES: [&str; 3] = ["instancetype", "instancefamily", "skuname"];
/// These labels say that a node has NVIDIA GPUs, and are compared in the same way.
const PRESENCE_NAMES: &[&str] = &[
    "gpupresent",
    "gkegpu",
    "nvidiagpu",
    "gpudeploydeviceplugin",
    "pci10depresent",
    "pci030010depresent",
    "pci030210depresent",
    "instancegpumanufacturer",
    "skugpumanufacturer",
];
const PRESENCE_VALUES: &[&str] =
    &["true", "yes", "on", "present", "enabled", "gpu", "nvidia", "nvidia-gpu"];
const SYSTEM_LABELS: [&str; 2] = ["kubernetes.io/os", "beta.kubernetes.io/os"];
const SHARING_LABELS: [&str; 3] = [
    "cloud.google.com/gke-gpu-sharing-strategy",
    "cloud.google.com/gke-max-shared-clients-per-gpu",
    "cloud.google.com/gke-gpu-partition-size",
];

pub(super) enum LabelMeaning {
    EveryGpuNode,
    SharedGpus,
    Models(Vec<GpuModel>),
    /// Only the cluster can evaluate the requirement.
    Local,
}

impl LabelMeaning {
    pub(super) fn of(key: &str, operator: &str, values: &[&str]) -> Self {
        let name = key.rsplit('/').next().unwrap_or(key).replace(['-', '_', '.'], "");
        let name = name.to_ascii_lowercase();
        let names_model = MODEL_NAMES.contains(&name.as_str()) || MODEL_LABELS.contains(&key);
        let marks_gpus = names_model || PRESENCE_NAMES.contains(&name.as_str());
        let is_present = values.iter().any(|value| PRESENCE_VALUES.contains(value));
        match operator {
            "Exists" if marks_gpus => Self::EveryGpuNode,
            "In" if key == PRODUCT_LABEL && values.is_empty() => Self::EveryGpuNode,
            "In" if key == PRODUCT_LABEL => {
                Self::of_models(values, |it| Some(GpuModel::of_product(it)))
            }
            "In" if marks_gpus && is_present => Self::EveryGpuNode,
            "In" if SYSTEM_LABELS.contains(&key) && values.contains(&"linux") => Self::EveryGpuNode,
            "In" if SHARING_LABELS.contains(&key) => Self::SharedGpus,
            "In" if names_model => Self::of_models(values, GpuModel::find),
            "In" if TYPE_NAMES.contains(&name.as_str()) => {
                Self::of_models(values, instance_types::model_of)
            }
            _ => Self::Local,
        }
    }

    fn of_models(values: &[&str], find: fn(&str) -> Option<GpuModel>) -> Self {
        let models: Option<Vec<GpuModel>> = values.iter().copied().map(find).collect();
        models.filter(|models| !models.is_empty()).map_or(Self::Local, Self::Models)
    }
}
