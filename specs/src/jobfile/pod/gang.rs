//! `spec.kubernetes.gang` and `spec.kubernetes.host`.

use alloc::string::String;
use alloc::vec::Vec;

use serde::Deserialize;

use super::RawPodVariable;
use crate::job::pod::gang::{PodGang, PodHost, PodRole};
use crate::jobfile::error::{JobFileError, Path};

/// The job's nodes are the pods of a distributed workload.
#[derive(Debug, Clone, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RawPodGang {
    /// `indexed`, `pytorch` or `mpi`.
    pub kind: String,
    /// The host name of the master or the launcher.
    pub first_host: Option<String>,
    /// A worker's host name is this, followed by its index.
    pub host_prefix: String,
    /// The size of each Job of a JobSet. Host names then end with `JOB-POD`.
    pub pods_per_job: Option<u32>,
    /// The headless Service of all pods.
    pub subdomain: Option<String>,
    /// The namespace in their domain names; `default` if absent.
    pub namespace: Option<String>,
    /// Further names of the first node.
    #[serde(default)]
    pub first_services: Vec<String>,
    /// With `pytorch`, `WORLD_SIZE` is this times the number of nodes; 1 if absent.
    pub processes_per_node: Option<u32>,
    /// True if the tasks choose their own ports. Two such gangs never share a node.
    pub fixed_ports: Option<bool>,
    /// What the first node runs, if it differs from the workers.
    pub first: Option<RawPodRole>,
}

/// The settings that replace the job's on the first node.
#[derive(Debug, Clone, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RawPodRole {
    /// The program and its arguments; the image's if absent.
    #[serde(default)]
    pub command: Vec<String>,
    /// True if the command is appended to the image's entry point.
    pub keep_entry_point: Option<bool>,
    /// These replace `spec.kubernetes.env`, which has to repeat those from objects.
    #[serde(default)]
    pub env: Vec<RawPodVariable>,
    /// The working directory; the image's if absent.
    pub workdir: Option<String>,
}

/// The pod's host name. In a gang, only `qualified` applies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RawPodHost {
    /// It may refer to `$(SPILLWAY_POD_INDEX)` and `$(SPILLWAY_POD_SUFFIX)`.
    pub name: Option<String>,
    /// The first part of its domain.
    pub subdomain: Option<String>,
    /// The namespace in its domain; `default` if absent.
    pub namespace: Option<String>,
    /// True if the host name includes the domain.
    pub qualified: Option<bool>,
}

impl RawPodGang {
    pub(super) fn convert(&self) -> Result<PodGang, JobFileError> {
        let kind = self.kind.parse().map_err(|_| {
            let path = Path::of("spec.kubernetes.gang.kind");
            JobFileError::new(path, "must be `indexed`, `pytorch` or `mpi`")
        })?;
        Ok(PodGang {
            kind,
            first_host: self.first_host.clone().unwrap_or_default(),
            host_prefix: self.host_prefix.clone(),
            subdomain: self.subdomain.clone().unwrap_or_default(),
            namespace: self.namespace.clone().unwrap_or_default(),
            first: self.first.as_ref().map(RawPodRole::convert).transpose()?,
            first_services: self.first_services.clone(),
            processes_per_node: self.processes_per_node.unwrap_or_default(),
            pods_per_job: self.pods_per_job.unwrap_or_default(),
            has_fixed_ports: self.fixed_ports.unwrap_or_default(),
        })
    }
}

impl RawPodRole {
    pub(crate) fn convert(&self) -> Result<PodRole, JobFileError> {
        let path = Path::of("spec.kubernetes.gang.first.env");
        let variables = self.env.iter().enumerate().map(|(nth, variable)| {
            variable.convert().map_err(|why| JobFileError::new(path.clone().index(nth), why))
        });
        Ok(PodRole {
            command: self.command.clone(),
            keeps_entry_point: self.keep_entry_point.unwrap_or_default(),
            variables: variables.collect::<Result<_, _>>()?,
            workdir: self.workdir.clone().unwrap_or_default(),
        })
    }
}

impl RawPodHost {
    pub(super) fn convert(&self) -> PodHost {
        PodHost {
            name: self.name.clone().unwrap_or_default(),
            subdomain: self.subdomain.clone().unwrap_or_default(),
            namespace: self.namespace.clone().unwrap_or_default(),
            is_qualified: self.qualified.unwrap_or_default(),
        }
    }
}
