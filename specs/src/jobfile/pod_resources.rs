//! Converts `spec.kubernetes.resources`.

use alloc::format;

use super::error::{JobFileError, Path};
use super::node_requirements::size;
use super::pod::resources::{RawPodAmounts, RawPodResources};
use super::raw::RawSpec;
use super::value::number;
use crate::job::pod::resources::{PodAmounts, PodResources};
use crate::job::{CPU_MILLI_DEFAULT, MEMORY_MIB_DEFAULT};

impl RawSpec {
    /// Reads the requests and limits, and derives the amounts that `spec.resources` lacks.
    pub(super) fn complete_resources(&mut self) -> Result<PodResources, JobFileError> {
        let Some(raw) = self.kubernetes.as_ref().and_then(|pod| pod.resources.as_ref()) else {
            return Ok(PodResources::default());
        };
        let mut resources = raw.convert()?;
        let counted = RawPodAmounts::from(resources.counted());
        let own = &mut self.resources;
        own.cpus = own.cpus.or(counted.cpu_milli.map(|milli| milli / 1_000));
        own.memory = own.memory.take().or(counted.memory);
        own.disk = own.disk.take().or(counted.disk);
        // The defaults of a job without GPUs are no limits of its pod.
        if own.gpus.count == Some(0) && own.cpus.is_none() {
            resources.requests.cpu_milli = CPU_MILLI_DEFAULT;
        }
        if own.gpus.count == Some(0) && own.memory.is_none() {
            resources.requests.memory_mib = MEMORY_MIB_DEFAULT;
        }
        Ok(resources)
    }
}

impl RawPodResources {
    fn convert(&self) -> Result<PodResources, JobFileError> {
        let requests = self.requests.convert("spec.kubernetes.resources.requests")?;
        let limits = self.limits.convert("spec.kubernetes.resources.limits")?;
        for (name, request, limit) in [
            ("cpuMilli", requests.cpu_milli, limits.cpu_milli),
            ("memory", requests.memory_mib, limits.memory_mib),
            ("disk", requests.disk_mib, limits.disk_mib),
        ] {
            if limit > 0 && request > limit {
                let path = Path::of("spec.kubernetes.resources.requests").key(name);
                return Err(JobFileError::new(path, "is more than its limit"));
            }
        }
        Ok(PodResources { requests, limits })
    }
}

impl RawPodAmounts {
    fn convert(&self, path: &str) -> Result<PodAmounts, JobFileError> {
        Ok(PodAmounts {
            cpu_milli: number(&format!("{path}.cpuMilli"), self.cpu_milli, 0)?,
            memory_mib: size(&format!("{path}.memory"), "memory", self.memory.as_deref())?,
            disk_mib: size(&format!("{path}.disk"), "disk space", self.disk.as_deref())?,
        })
    }
}
