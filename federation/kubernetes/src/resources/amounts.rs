//! Reads the requests and the limits of CPUs, memory and disk space.

use specs::job::pod::resources::{
    CPU_RESOURCE, DISK_RESOURCE, MEMORY_RESOURCE, PodAmounts, PodResources,
};
use specs::jobfile::{RawPodAmounts, RawPodResources, kubernetes_thousandths};

use crate::field::Field;
use crate::findings::Findings;
use crate::template::{Pod, Template};

const MEBIBYTE: u64 = 1 << 20;

/// Zero stands for an absent amount.
struct Bounds {
    request: u32,
    limit: u32,
}

pub(super) fn read(pod: &Pod<'_>, template: &mut Template, findings: &mut Findings) {
    let of_pod = pod.spec.get("resources");
    findings.only(&of_pod, &["limits", "requests"]);
    for group in ["limits", "requests"] {
        findings.only(&of_pod.get(group), &[CPU_RESOURCE, MEMORY_RESOURCE]);
    }

    let cpu = combined(pod, CPU_RESOURCE, findings);
    let memory = combined(pod, MEMORY_RESOURCE, findings);
    let disk = combined(pod, DISK_RESOURCE, findings);
    let requests =
        PodAmounts { cpu_milli: cpu.request, memory_mib: memory.request, disk_mib: disk.request };
    let limits =
        PodAmounts { cpu_milli: cpu.limit, memory_mib: memory.limit, disk_mib: disk.limit };
    let counted = RawPodAmounts::from(PodResources { requests, limits }.counted());
    template.spec.resources.cpus = counted.cpu_milli.map(|milli| milli / 1_000);
    template.spec.resources.memory = counted.memory;
    template.spec.resources.disk = counted.disk;
    template.options.resources =
        Some(RawPodResources { requests: requests.into(), limits: limits.into() });
}

/// The pod's own `resources` supply what the container does not name.
fn combined(pod: &Pod<'_>, name: &str, findings: &mut Findings) -> Bounds {
    let own = bounds(&pod.container.get("resources"), name, findings);
    if own.limit > 0 {
        return own;
    }
    let of_pod = bounds(&pod.spec.get("resources"), name, findings);
    let request = if own.request > 0 { own.request } else { of_pod.request };
    Bounds { request, limit: of_pod.limit }
}

fn bounds(resources: &Field<'_>, name: &str, findings: &mut Findings) -> Bounds {
    let limit = amount(&resources.get("limits").get(name), findings).unwrap_or(0);
    let field = resources.get("requests").get(name);
    if limit == 0 {
        return Bounds { request: amount(&field, findings).unwrap_or(0), limit };
    }
    let request = amount(&field, &mut Findings::default()).filter(|request| *request <= limit);
    if request.is_none() && field.exists() {
        let reason = "is not an amount within its limit, so the job requests the limit";
        findings.warn(&field, reason, "correct it; Kubernetes would refuse it");
    }
    Bounds { request: request.unwrap_or(limit), limit }
}

/// Reads thousandths of a CPU, or MiB.
fn amount(field: &Field<'_>, findings: &mut Findings) -> Option<u32> {
    let mut units = findings.quantity(field, MEBIBYTE)?;
    if field.key() == CPU_RESOURCE {
        let text = field.value.as_str().map_or_else(|| field.value.to_string(), String::from);
        units = kubernetes_thousandths(&text).unwrap_or(u64::MAX);
    } else if findings.quantity(field, 1).is_some_and(|bytes| (1..MEBIBYTE).contains(&bytes)) {
        let hint = "write `Mi` or `Gi`; a plain number counts bytes, and `m` thousandths of a byte";
        findings.warn(field, "is less than 1 MiB", hint);
    }
    let units = u32::try_from(units).ok();
    if units.is_none() {
        findings.error(field, "is more than any node has", "check its unit");
    }
    units
}
