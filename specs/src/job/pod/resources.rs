//! The requests and the limits of a pod's container.
//!
//! A site counts only [`JobSpec::needs`]. A request and a limit refine that amount, and are dropped
//! if they do not match it.

use crate::job::{DISK_MIB_MAX, JobSpec};

pub const CPU_RESOURCE: &str = "cpu";
pub const MEMORY_RESOURCE: &str = "memory";
pub const DISK_RESOURCE: &str = "ephemeral-storage";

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
