//! The GPU models of the clouds' instance types.

use super::gpu_models::GpuModel;

/// Each class has the families whose names do not contain it.
const FAMILIES: &[(&str, &[&str])] = &[
    ("k80", &["p2"]),
    ("m60", &["g3", "g3s"]),
    ("p100", &["bm.gpu2", "vm.gpu2"]),
    ("v100", &["p3", "bm.gpu3", "vm.gpu3", "ecs.gn6v"]),
    ("v100", &["standard_nc6s_v3", "standard_nc12s_v3", "standard_nc24s_v3", "standard_nc24rs_v3"]),
    ("v100-32gb", &["p3dn", "standard_nd40rs_v2", "ecs.gn6e"]),
    ("t4", &["g4dn", "ecs.gn6i"]),
    ("t4g", &["g5g"]),
    ("a10", &["ecs.gn7i"]),
    ("a10g", &["g5"]),
    (
        "a100-40gb",
        &["p4d", "a2-highgpu", "a2-megagpu", "bm.gpu4", "bm.gpu.b4", "standard_nd96asr_v4"],
    ),
    ("a100-80gb", &["p4de", "a2-ultragpu", "bm.gpu.a100-v2"]),
    ("l4", &["g6", "gr6", "g2-standard"]),
    ("l40s", &["g6e"]),
    ("h100", &["p5", "a3-highgpu", "a3-megagpu", "a3-edgegpu"]),
    ("h200", &["p5e", "p5en", "a3-ultragpu"]),
    ("b200", &["a4-highgpu"]),
    ("gb200", &["a4x-highgpu"]),
    ("rtx-pro-6000", &["g7e", "g4-standard"]),
];
/// The types that begin like this have their model in their name. In other names, `t4g` or `a2` is
/// a machine without GPUs.
const NAMED: [&str; 7] = ["bm.gpu.", "vm.gpu.", "standard_n", "gpu-", "p6-", "p6e-", "gd-"];

/// Returns none for a type or a family that is not known to have NVIDIA GPUs.
pub(super) fn model_of(instance_type: &str) -> Option<GpuModel> {
    let name = instance_type.to_ascii_lowercase();
    // SageMaker puts this before the names of EC2.
    let name = name.trim_start_matches("ml.");
    let row = FAMILIES.iter().find(|(_, families)| families.iter().any(|it| is_in(name, it)));
    if let Some((class, _)) = row {
        return GpuModel::find(class);
    }
    if name.ends_with("_a100_v4") {
        return GpuModel::find("a100-80gb");
    }
    let rest = NAMED.iter().find_map(|prefix| name.strip_prefix(prefix))?;
    GpuModel::find(rest.trim_start_matches("8x"))
}

/// Only a dot ends a family of EC2. Another cloud has `g6-standard-2`, which has no GPU.
fn is_in(name: &str, family: &str) -> bool {
    let Some(size) = name.strip_prefix(family) else { return false };
    size.is_empty()
        || size.starts_with('.')
        || (size.starts_with('-') && family.contains(['-', '.']))
}
