//! Reads the GPUs of a container, under any of their names.

use specs::jobfile::kubernetes_thousandths;

use super::gpu_models::{AllowedModels, GpuModel};
use super::resource_names::ResourceKind;
use crate::field::Field;
use crate::findings::Findings;

/// The name of a part of a GPU contains one of these.
const SHARES: [&str; 4] = ["shared", "mig-", "vgpu", "grid"];

#[derive(Default)]
pub(super) struct GpuRequest {
    pub(super) count: u64,
    pub(super) models: AllowedModels,
}

pub(super) fn read(resources: &Field<'_>, findings: &mut Findings) -> GpuRequest {
    let mut gpus = GpuRequest::default();
    let mut for_parts = 0;
    let fields = accelerators(resources, findings);
    for field in &fields {
        warn_of_count(field, &resources.get("requests").get(field.key()), findings);
        let Some(amount @ 1..) = findings.quantity(field, 1) else { continue };
        match ResourceKind::of(field.key()) {
            ResourceKind::Gpus => {
                gpus.count = gpus.count.saturating_add(amount);
                read_name(field, fields.len(), &mut gpus.models, findings);
            }
            ResourceKind::GpuPercentage => {
                for_parts = for_parts.max(amount.div_ceil(100));
                if !amount.is_multiple_of(100) {
                    note_share(field.key(), findings);
                }
            }
            ResourceKind::GpuPart => {
                for_parts = for_parts.max(1);
                note_share(field.key(), findings);
            }
            ResourceKind::OtherAccelerator => findings.error(
                field,
                "is an accelerator of another vendor, and Spillway schedules only NVIDIA GPUs",
                "request `nvidia.com/gpu` and use an image for CUDA",
            ),
            ResourceKind::Other => {}
        }
    }
    gpus.count = gpus.count.max(for_parts);
    gpus
}

pub(super) fn note_share(name: &str, findings: &mut Findings) {
    findings.note(format!(
        "`{name}` asks for shared GPUs; the job gets whole ones, and is charged for them"
    ));
}

fn warn_of_count(count: &Field<'_>, request: &Field<'_>, findings: &mut Findings) {
    let hint = "correct it; Kubernetes would refuse it";
    if thousandths(count).is_some_and(|amount| !amount.is_multiple_of(1_000)) {
        findings.warn(count, "is rounded up to a whole number", hint);
    }
    if request.exists() && thousandths(request) != thousandths(count) {
        findings.warn(request, "differs from its limit, so the job requests the limit", hint);
    }
}

fn thousandths(field: &Field<'_>) -> Option<u64> {
    kubernetes_thousandths(field.value.to_string().trim_matches('"'))
}

/// The limit, or else the request, of each accelerator.
fn accelerators<'a>(resources: &Field<'a>, findings: &mut Findings) -> Vec<Field<'a>> {
    let limits = resources.get("limits");
    let mut found = Vec::new();
    for group in ["limits", "requests"] {
        for field in findings.mapping(&resources.get(group)) {
            if ResourceKind::of(field.key()) == ResourceKind::Other {
                continue;
            }
            findings.mark_handled(&field);
            if field.exists() && (group == "limits" || !limits.get(field.key()).exists()) {
                found.push(field);
            }
        }
    }
    found
}

/// Reads the model in the name of a resource. The container has `names` such resources.
fn read_name(field: &Field<'_>, names: usize, models: &mut AllowedModels, findings: &mut Findings) {
    let name = field.key();
    let device = name.rsplit('/').next().unwrap_or(name).to_ascii_lowercase();
    let is_share = SHARES.iter().any(|part| device.contains(part));
    if is_share {
        note_share(name, findings);
    }
    if let Some(model) = GpuModel::find(&device) {
        return models.require(&AllowedModels::Only(vec![model]), field, findings);
    }
    if is_share || device.contains("gpu") {
        return;
    }
    if names > 1 {
        let hint = "remove it; an operator can add a device to all pods with `--per-gpu`";
        return findings.error(field, "is not a known GPU or network device", hint);
    }
    findings.note(format!("`{name}` counts as GPUs of any class; `--model` selects one"));
}
