//! Computes the limits of an attempt: what its job requests, or else its share of the node.
//!
//! A request without a limit may be exceeded by the job's share. A job that requests nothing may use
//! as much without a reservation.

use std::fs;

use specs::job::pod::resources::PodResources;
use specs::job::script_resources::ScriptResources;
use specs::job::{GPU_MILLI, JobSpec};
use specs::wire::agent::NodeFacts;

use crate::protocol::{AttemptLimits, BurstLimits};

/// The lower limits of a share. A thousandth of a GPU could otherwise not start a shell.
const SHARE_CPU_MILLI_MIN: u64 = 100;
const SHARE_MEMORY_MIB_MIN: u64 = 256;
const PROCESSES_MIN: u64 = 1_024;
/// The lower limit of requested memory. With less, the kernel cannot execute a program.
const MEMORY_MIB_MIN: u64 = 16;
/// The most processes and threads for each GPU.
const PROCESSES_PER_GPU_MAX: u64 = 32_768;
/// No share includes the node's memory divided by this, up to [`SYSTEM_MEMORY_MIB_MAX`].
const SYSTEM_MEMORY_DIVISOR: u64 = 16;
const SYSTEM_MEMORY_MIB_MAX: u64 = 8_192;
/// The number of process ids that Linux has by default.
const PIDS_DEFAULT: u64 = 32_768;
pub(super) const MILLION: u64 = 1_000_000;

/// The resources that the attempts of a node share.
#[derive(Debug, Clone, Copy)]
pub(super) struct NodeResources {
    gpus: u64,
    cpu_milli: u64,
    memory_mib: u64,
    processes: u64,
}

impl NodeResources {
    pub(super) fn of_machine(facts: &NodeFacts, gpus: usize) -> Self {
        let kernel_limits = ["pid_max", "threads-max"].into_iter().filter_map(kernel_setting);
        Self {
            gpus: gpus as u64,
            cpu_milli: facts.cpu_milli.into(),
            memory_mib: facts.memory_mib.into(),
            // A quarter remains for the system.
            processes: kernel_limits.min().unwrap_or(PIDS_DEFAULT) / 4 * 3,
        }
    }

    pub(super) fn limits_of(&self, spec: &JobSpec) -> AttemptLimits {
        let share_ppm = self.share_ppm(spec);
        // A script has more than it has reserved only if it is alone on the node.
        let script = spec.script_resources().filter(|_| spec.needs.exclusive).unwrap_or_default();
        let cpu_milli = match spec.needs.cpu_milli {
            _ if script.is_exclusive => self.cpu_milli.max(SHARE_CPU_MILLI_MIN),
            0 => part(self.cpu_milli, share_ppm).max(SHARE_CPU_MILLI_MIN),
            requested => requested.into(),
        };
        let share_mib = part(self.memory_mib, share_ppm).min(self.memory_mib - self.system_mib());
        let memory_mib = match spec.needs.memory_mib {
            0 => share_mib.max(SHARE_MEMORY_MIB_MIN),
            requested => u64::from(requested).max(MEMORY_MIB_MIN),
        };
        let memory_mib = memory_mib.max(self.memory_of_script(script, spec).min(share_mib));
        let processes_max = PROCESSES_PER_GPU_MAX * u64::from(spec.gpus_per_node.0.max(1));
        let processes = part(self.processes, share_ppm).clamp(PROCESSES_MIN, processes_max);
        let limits = AttemptLimits { cpu_milli, memory_mib, processes, share_ppm, burst: None };
        spec.pod_resources().map_or(limits, |pod| self.for_pod(limits, pod))
    }

    fn for_pod(&self, mut limits: AttemptLimits, pod: PodResources) -> AttemptLimits {
        let mut burst =
            BurstLimits { available_mib_min: self.system_mib(), ..BurstLimits::default() };
        if pod.limits.cpu_milli > 0 {
            limits.cpu_milli = pod.limits.cpu_milli.into();
        } else if pod.requests.cpu_milli > 0 {
            let rest = self.cpu_milli.saturating_sub(limits.cpu_milli);
            burst.cpu_milli = part(self.cpu_milli, limits.share_ppm).min(rest);
        }
        if pod.requests.memory_mib > 0 && pod.limits.memory_mib == 0 {
            let rest = self.memory_mib.saturating_sub(limits.memory_mib + self.system_mib());
            burst.memory_mib = part(self.memory_mib, limits.share_ppm).min(rest);
        }
        AttemptLimits { burst: Some(burst), ..limits }
    }

    fn system_mib(&self) -> u64 {
        (self.memory_mib / SYSTEM_MEMORY_DIVISOR).min(SYSTEM_MEMORY_MIB_MAX)
    }

    /// The MiB that `--mem=0` or `--exclusive` give a script; zero without them.
    fn memory_of_script(&self, script: ScriptResources, spec: &JobSpec) -> u64 {
        if script.takes_all_memory {
            return self.memory_mib;
        }
        if !script.is_exclusive {
            return 0;
        }
        let cpus = u32::try_from(self.cpu_milli / 1_000).unwrap_or(u32::MAX);
        match script.memory_for(cpus, spec.gpus_per_node.0) {
            0 => self.memory_mib,
            named => named.into(),
        }
    }

    /// The job's share of the node, in millionths: by its GPUs, or by its CPUs if it has no GPU.
    fn share_ppm(&self, spec: &JobSpec) -> u64 {
        if spec.needs.exclusive {
            return MILLION;
        }
        if spec.gpus_per_node.0 == 0 {
            return ratio_ppm(spec.needs.cpu_milli.into(), self.cpu_milli);
        }
        let gpu_milli = match spec.needs.gpu_milli {
            0 => u64::from(spec.gpus_per_node.0) * u64::from(GPU_MILLI),
            fraction => fraction.into(),
        };
        ratio_ppm(gpu_milli, self.gpus * u64::from(GPU_MILLI))
    }
}

fn ratio_ppm(own: u64, all: u64) -> u64 {
    (own * MILLION).div_ceil(all.max(1)).min(MILLION)
}

fn part(all: u64, share_ppm: u64) -> u64 {
    all.saturating_mul(share_ppm) / MILLION
}

fn kernel_setting(name: &str) -> Option<u64> {
    fs::read_to_string(format!("/proc/sys/kernel/{name}")).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use specs::job::batch_script::BatchScript;
    use specs::job::pod::resources::PodAmounts;
    use specs::unit::GpuCount;

    use super::*;

    const NODE: NodeResources =
        NodeResources { gpus: 8, cpu_milli: 224_000, memory_mib: 2 << 20, processes: 3_000_000 };

    fn job(gpus: u32) -> JobSpec {
        JobSpec { gpus_per_node: GpuCount(gpus), ..JobSpec::sample() }
    }

    #[test]
    fn job_without_requests_gets_the_share_of_its_gpus() {
        let expected = AttemptLimits {
            cpu_milli: 56_000,
            memory_mib: 512 << 10,
            processes: 65_536,
            share_ppm: 250_000,
            burst: None,
        };
        assert_eq!(NODE.limits_of(&job(2)), expected);
    }

    #[test]
    fn whole_node_leaves_memory_for_the_system() {
        let mut exclusive = job(1);
        exclusive.needs.0.exclusive = true;
        for spec in [job(8), exclusive] {
            assert_eq!(NODE.limits_of(&spec).memory_mib, (2 << 20) - 8_192);
        }
    }

    #[test]
    fn script_that_is_alone_has_all_that_it_requests_of_the_node() {
        let exclusive = ScriptResources { is_exclusive: true, ..ScriptResources::default() };
        let all_memory = ScriptResources { takes_all_memory: true, ..ScriptResources::default() };
        let cases = [
            (exclusive, (224_000, (2 << 20) - 8_192)),
            (ScriptResources { memory_mib: 100, ..exclusive }, (224_000, 100)),
            (ScriptResources { memory_per_cpu_mib: 100, ..exclusive }, (224_000, 22_400)),
            (all_memory, (1_000, (2 << 20) - 8_192)),
        ];
        for (resources, expected) in cases {
            let script = BatchScript { resources: Some(resources), ..BatchScript::default() };
            let shape = script.shape(None).unwrap();
            let mut spec = JobSpec { script: Some(Box::new(script)), ..job(0) }.with_shape(shape);
            let limits = NODE.limits_of(&spec);
            assert_eq!((limits.cpu_milli, limits.memory_mib), expected);
            spec.needs.0.exclusive = false;
            let limits = NODE.limits_of(&spec);
            assert_eq!(
                (limits.cpu_milli, limits.memory_mib),
                (1_000, spec.needs.memory_mib.into())
            );
        }
    }

    #[test]
    fn requests_replace_the_share() {
        let mut spec = job(0);
        spec.needs.0.cpu_milli = 2_240;
        spec.needs.0.memory_mib = 100;
        let limits = NODE.limits_of(&spec);
        assert_eq!((limits.cpu_milli, limits.memory_mib, limits.processes), (2_240, 100, 30_000));
    }

    #[test]
    fn a_request_without_a_limit_may_be_exceeded_by_the_share() {
        let requests = PodAmounts { cpu_milli: 500, memory_mib: 100, disk_mib: 0 };
        for (gpus, limits, expected) in [
            (1, PodAmounts::default(), [29_000, (256 << 10) + 100]),
            (8, PodAmounts::default(), [224_000, (2 << 20) - 8_192]),
            (1, requests, [500, 100]),
        ] {
            let mut spec = job(gpus);
            spec.needs.0.cpu_milli = 1_000;
            spec.needs.0.memory_mib = 100;
            spec.pod.get_or_insert_default().resources = Some(PodResources { requests, limits });
            let limits = NODE.limits_of(&spec);
            assert_eq!([limits.cpu_milli_max(), limits.memory_mib_max()], expected);
        }
    }

    #[test]
    fn smallest_fraction_can_start_a_shell() {
        let mut spec = job(1);
        spec.needs.0.gpu_milli = 1;
        let limits = NodeResources { memory_mib: 16_384, ..NODE }.limits_of(&spec);
        assert_eq!((limits.cpu_milli, limits.memory_mib, limits.processes), (100, 256, 1_024));
    }
}
