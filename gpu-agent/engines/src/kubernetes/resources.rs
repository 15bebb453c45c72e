//! The requests and the limits of a job's container.
//!
//! The job's own amounts replace those per GPU, which replace the template's. Where the job has only
//! a request, the operator's limit stays, but is at least that request.

use std::collections::BTreeSet;

use kube::core::Status;
use serde_json::{Value, json};
use specs::job::pod::resources::{CPU_RESOURCE, DISK_RESOURCE, MEMORY_RESOURCE, PodResources};
use specs::jobfile::kubernetes_thousandths;
use specs::wire::engine::AllocationShape;

use super::options::KubernetesOptions;

/// The kubelet counts the agent and the job's output towards a pod's disk limit.
const AGENT_DISK_MIB: u64 = 1_024;
/// A quota or a LimitRange refuses a missing limit, or a low request, with these words.
const REFUSALS: [&str; 4] = [
    ": must specify ",
    " usage per ",
    " limit to request ratio per ",
    "must be less than or equal",
];

/// The resources whose request and limit a namespace does not accept as the job has them. Both get
/// the amount that the site counts.
#[derive(Debug, Clone, Default)]
pub(super) struct FixedResources(BTreeSet<&'static str>);

/// One resource of a job. Zero stands for an absent amount.
struct JobAmount {
    name: &'static str,
    unit: &'static str,
    counted: u32,
    request: u32,
    limit: u32,
    /// The pod's limit is this much higher than the job's.
    overhead: u64,
}

impl FixedResources {
    /// Adds the resources that a refusal names. Returns false if there is no further one.
    pub(super) fn add_refused(&mut self, status: &Status) -> bool {
        let message = &status.message;
        if !REFUSALS.iter().any(|words| message.contains(words)) {
            return false;
        }
        let before = self.0.len();
        let named = [CPU_RESOURCE, MEMORY_RESOURCE, DISK_RESOURCE]
            .into_iter()
            .filter(|name| message.split([' ', '.', ',', '[']).any(|word| word == *name));
        self.0.extend(named);
        self.0.len() > before
    }
}

impl JobAmount {
    fn set(mut self, resources: &mut Value, fixed: &FixedResources) {
        if self.request == 0 || fixed.0.contains(self.name) {
            self.request = self.request.max(self.counted);
            self.limit = self.request;
        }
        if self.request == 0 {
            return;
        }
        let Self { name, unit, request, limit, overhead, .. } = self;
        resources["requests"][name] = json!(format!("{request}{unit}"));
        let needed = format!("{}{unit}", u64::from(request.max(limit)) + overhead);
        let of_operator = resources["limits"][name].as_str().and_then(kubernetes_thousandths);
        if limit > 0 || of_operator.is_some_and(|it| Some(it) < kubernetes_thousandths(&needed)) {
            resources["limits"][name] = json!(needed);
        }
    }
}

/// The GPUs and the amounts per GPU. A null removes the template's GPUs.
pub(super) fn of_gpus(options: &KubernetesOptions, shape: AllocationShape) -> Value {
    let gpus = shape.gpus_per_node.0;
    let mut amounts = json!({});
    for amount in options.per_gpu.iter().filter(|_| gpus > 0) {
        amounts[&amount.resource] = json!(amount.times(shape.gpus_per_node));
    }
    amounts[&options.gpu_resource] = json!((gpus > 0).then(|| gpus.to_string()));
    amounts
}

/// Adds the job's own amounts to the `resources` of a container, which has the operator's.
pub(super) fn add_own(
    resources: &mut Value,
    shape: AllocationShape,
    own: Option<PodResources>,
    fixed: &FixedResources,
) {
    let PodResources { requests, limits } = own.unwrap_or_default();
    let cpu = JobAmount {
        name: CPU_RESOURCE,
        unit: "m",
        counted: shape.cpu_milli,
        request: requests.cpu_milli,
        limit: limits.cpu_milli,
        overhead: 0,
    };
    let memory = JobAmount {
        name: MEMORY_RESOURCE,
        unit: "Mi",
        counted: shape.memory_mib,
        request: requests.memory_mib,
        limit: limits.memory_mib,
        overhead: 0,
    };
    let disk = JobAmount {
        name: DISK_RESOURCE,
        unit: "Mi",
        counted: shape.disk_mib,
        request: requests.disk_mib,
        // The shape also has the space for the job's data sets.
        limit: if limits.disk_mib > 0 { limits.disk_mib.max(shape.disk_mib) } else { 0 },
        overhead: AGENT_DISK_MIB,
    };
    for amount in [cpu, memory, disk] {
        amount.set(resources, fixed);
    }
}
