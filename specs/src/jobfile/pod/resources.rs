//! `spec.kubernetes.resources`: requests that differ from their limits.

use alloc::format;
use alloc::string::String;

use serde::Deserialize;

use crate::job::pod::resources::PodAmounts;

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
