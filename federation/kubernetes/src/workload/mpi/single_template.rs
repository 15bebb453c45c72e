//! An MPIJob of the version `v1alpha1`, whose launcher and workers have one template.

use serde_json::{Value, json};
use specs::jobfile::RawMpi;

use crate::field::Field;
use crate::findings::Findings;
use crate::template::{PodContext, Template};
use crate::workload::limits::RETRIES_DEFAULT;
use crate::workload::{kubeflow, pods};

const KEYS: &[&str] = &[
    "activeDeadlineSeconds",
    "backoffLimit",
    "gpus",
    "gpusPerNode",
    "launcherOnMaster",
    "processingResourceType",
    "processingUnits",
    "processingUnitsPerNode",
    "replicas",
    "slotsPerWorker",
    "template",
];
const GPU: &str = "nvidia.com/gpu";
/// The operator takes this number from its own flags, which a file does not show.
const UNITS_PER_NODE: u64 = 8;

/// A total of GPUs or CPUs, divided among the workers.
struct Division {
    nodes: u64,
    units_per_node: u64,
}

/// The result lacks only its gang.
pub(super) fn read(context: &PodContext<'_>, findings: &mut Findings) -> Template {
    let spec = context.workload.get("spec");
    findings.only(&spec, KEYS);
    findings.ignore(&spec.get("launcherOnMaster"));
    let resource =
        findings.one_of(&spec.get("processingResourceType"), &[GPU, "cpu"]).unwrap_or(GPU);
    let sizes = ["gpus", "processingUnits", "replicas"].map(|key| spec.get(key));
    if sizes.iter().filter(|size| size.exists()).count() != 1 {
        findings.error(&spec, "needs exactly one of `replicas`, `gpus` and `processingUnits`", "");
    }
    let original = spec.get("template");
    let mut value = original.value.clone();
    let mut nodes = findings.number(&spec.get("replicas"));
    if let Some(division) = sizes[..2].iter().find_map(|total| divide(total, &spec, findings)) {
        nodes = Some(division.nodes);
        if let Some(limit) = limit_mut(&mut value, resource) {
            *limit = json!(division.units_per_node);
        }
    }
    let field = Field { value: &value, location: original.location };
    let mut template = pods::read(&field, context, findings);
    let units = if resource == GPU {
        template.spec.resources.gpus.count
    } else {
        template.options.resources.as_ref().and_then(|it| it.limits.cpu_milli).map(|it| it / 1_000)
    };
    let slots = findings.number(&spec.get("slotsPerWorker")).or(units.filter(|units| *units > 0));
    let slots = slots.map(|slots| u32::try_from(slots).unwrap_or(u32::MAX));
    template.options.mpi = Some(RawMpi { slots, ..RawMpi::default() });
    template.spec.run.starts_on = Some("first".into());
    template.spec.replicas.nodes = nodes;
    template
        .set_origin("spec.replicas.nodes", sizes.iter().find(|it| it.exists()).unwrap_or(&spec));
    template.set_origin("spec.kubernetes.mpi.slots", &spec.get("slotsPerWorker"));
    kubeflow::run_policy(&spec, RETRIES_DEFAULT, &mut template, findings);
    template
}

fn divide(field: &Field<'_>, spec: &Field<'_>, findings: &mut Findings) -> Option<Division> {
    let total = findings.number(field)?;
    let key = format!("{}PerNode", field.key());
    let named = findings.number(&spec.get(&key));
    if named.is_none() {
        findings.note(format!("`{key}` is absent, and counts as {UNITS_PER_NODE}"));
    }
    let units_per_node = named.unwrap_or(UNITS_PER_NODE).min(total);
    if total.checked_rem(units_per_node) != Some(0) {
        findings.error(field, format!("is not a positive multiple of `{key}`"), "");
        return None;
    }
    Some(Division { nodes: total / units_per_node, units_per_node })
}

/// Returns none if a field on the way is not a mapping. Reading the template reports that.
fn limit_mut<'a>(template: &'a mut Value, resource: &str) -> Option<&'a mut Value> {
    let container = template.pointer_mut("/spec/containers/0")?;
    ["resources", "limits", resource].into_iter().try_fold(container, |parent, key| {
        if parent.is_object() || parent.is_null() { Some(&mut parent[key]) } else { None }
    })
}
