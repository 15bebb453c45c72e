//! `spec.kubernetes.resources`: requests that differ from their limits.

use alloc::format;
use alloc::string::String;

use serde::Deserialize;

use crate::job::pod::resources::{PodAmounts, PodResources};
use crate::job::{CPU_MILLI_DEFAULT, MEMORY_MIB_DEFAULT};
use crate::jobfile::error::{JobFileError, Path};
use crate::jobfile::node_requirements::size;
use crate::jobfile::raw::RawSpec;
use crate::jobfile::value::number;

/// The requests and limits of a container. A different amount in `spec.resources` replaces both.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RawPodResources {
    /// What a pod reserves; by default, its limits.
    #[serde(default)]
    pub requests: RawPodAmounts,
    /// The most that the job may use on each node.
    #[serde(default)]
    pub limits: RawPodAmounts,
}

/// Amounts for each node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RawPodAmounts {
    /// Thousandths of a CPU.
    pub cpu_milli: Option<u64>,
    /// Memory, such as `16Gi`.
    pub memory: Option<String>,
    /// Ephemeral storage, such as `100Gi`.
    pub disk: Option<String>,
}

impl RawSpec {
    /// Reads the requests and limits, and derives the amounts that `spec.resources` lacks.
    pub(in crate::jobfile) fn complete_resources(&mut self) -> Result<PodResources, JobFileError> {
        let Some(raw) = self.kubernetes.as_ref().and_then(|pod| pod.resources.as_ref()) else {
            return Ok(PodResources::default());
        };
        let mut resources = raw.convert()?;
        let counted = resources.counted();
        let own = &mut self.resources;
        own.cpus =
            own.cpus.or((counted.cpu_milli > 0).then(|| u64::from(counted.cpu_milli / 1_000)));
        own.memory = own.memory.take().or_else(|| mebibytes(counted.memory_mib));
        own.disk = own.disk.take().or_else(|| mebibytes(counted.disk_mib));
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

impl From<PodAmounts> for RawPodAmounts {
    fn from(amounts: PodAmounts) -> Self {
        Self {
            cpu_milli: (amounts.cpu_milli > 0).then_some(amounts.cpu_milli.into()),
            memory: mebibytes(amounts.memory_mib),
            disk: mebibytes(amounts.disk_mib),
        }
    }
}

fn mebibytes(mib: u32) -> Option<String> {
    (mib > 0).then(|| format!("{mib}Mi"))
}
