//! Gives each node the larger of two roles' GPUs, CPUs, memory and disk space.

use specs::jobfile::{RawPodAmounts, RawPodResources, RawResources, parse_mib};

use crate::findings::Findings;
use crate::template::Template;

pub(super) const NOTE: &str =
    "the roles ask for different resources, and each node gets the larger amounts";

/// The request and the limit of one resource.
#[derive(Debug, Clone, Copy)]
struct AmountRange {
    request: Option<u64>,
    limit: Option<u64>,
}

pub(super) fn unite(first: &Template, workers: &mut Template, findings: &mut Findings) {
    let gpus = &mut workers.spec.resources.gpus;
    let first_gpus = &first.spec.resources.gpus;
    let own = workers.options.resources.clone().unwrap_or_default();
    let other = first.options.resources.clone().unwrap_or_default();
    if gpus.count == first_gpus.count && own == other {
        return;
    }
    findings.note(NOTE);
    gpus.count = gpus.count.max(first_gpus.count);
    // The job's own amounts are derived again from the requests and the limits.
    workers.spec.resources = RawResources { gpus: gpus.clone(), ..RawResources::default() };
    let cpu = larger([&own, &other], |it| it.cpu_milli);
    let memory = larger([&own, &other], |it| it.memory.as_deref().and_then(parse_mib));
    let disk = larger([&own, &other], |it| it.disk.as_deref().and_then(parse_mib));
    workers.options.resources = Some(RawPodResources {
        requests: amounts(cpu.request, memory.request, disk.request),
        limits: amounts(cpu.limit, memory.limit, disk.limit),
    });
}

/// The workers come first in `roles`. A small master's limit must not limit workers that have none.
fn larger(roles: [&RawPodResources; 2], amount: fn(&RawPodAmounts) -> Option<u64>) -> AmountRange {
    let requests = roles.map(|role| amount(&role.requests).or(amount(&role.limits)));
    let limits = roles.map(|role| amount(&role.limits));
    let largest = requests.into_iter().chain(limits).flatten().max();
    if limits[0].is_none() {
        return AmountRange { request: largest, limit: None };
    }
    AmountRange { request: requests[0].max(requests[1]), limit: largest }
}

fn amounts(
    cpu_milli: Option<u64>,
    memory_mib: Option<u64>,
    disk_mib: Option<u64>,
) -> RawPodAmounts {
    RawPodAmounts {
        cpu_milli,
        memory: memory_mib.map(|mib| format!("{mib}Mi")),
        disk: disk_mib.map(|mib| format!("{mib}Mi")),
    }
}
