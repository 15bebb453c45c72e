//! `spec.kubernetes.gang` and `spec.kubernetes.host`.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::Deserialize;

use super::error::{JobFileError, Path};
use super::pod::RawPodVariable;
use super::raw::{OneOrMany, RawSpec};
use crate::job::pod::gang::{PodGang, PodHost, PodRole};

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
    /// The variables in `common` are left out.
    fn of(spec: &RawSpec, common: &BTreeMap<String, String>) -> Self {
        let plain = spec.run.env.iter().filter(|(name, _)| !common.contains_key(*name));
        let plain = plain.map(|(name, value)| RawPodVariable {
            name: Some(name.clone()),
            value: Some(value.replace('$', "$$")),
            ..RawPodVariable::default()
        });
        let mut env: Vec<RawPodVariable> = variables(spec).cloned().collect();
        env.retain(|it| {
            takes_all_keys(it) || it.name.iter().all(|name| !spec.run.env.contains_key(name))
        });
        // Plain variables override `envFrom`, and the other variables may refer to them.
        let position = env.iter().rposition(takes_all_keys).map_or(0, |last| last + 1);
        env.splice(position..position, plain);
        let command = match &spec.run.command {
            Some(OneOrMany::Many(words)) => words.clone(),
            Some(OneOrMany::One(script)) => ["sh", "-c", script].map(String::from).into(),
            None => Vec::new(),
        };
        Self {
            command,
            keep_entry_point: spec.kubernetes.as_ref().and_then(|pod| pod.keep_entry_point),
            env,
            workdir: Some(spec.run.workdir.clone()),
        }
    }

    fn convert(&self) -> Result<PodRole, JobFileError> {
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

impl RawSpec {
    /// Gives the first node of this gang the command, the variables and the directory of `first`.
    /// Only the variables that both have stay in `run.env`, so that a flag overrides all nodes.
    ///
    /// # Errors
    /// The two take one variable from different objects.
    pub fn set_first_node(&mut self, first: &Self) -> Result<(), String> {
        let mut common = self.run.env.clone();
        common.retain(|name, value| first.run.env.get(name) == Some(value));
        let first = RawPodRole::of(first, &common);
        let worker = RawPodRole::of(self, &common);
        let mut from_objects = first.env.clone();
        from_objects.retain(|own| {
            own.value.is_none() && worker.env.iter().all(|it| it.convert() != own.convert())
        });
        for variable in from_objects.iter().filter(|it| it.key.is_some()) {
            if worker.env.iter().any(|it| it.key.is_some() && it.name == variable.name) {
                let name = variable.name.as_deref().unwrap_or_default();
                return Err(format!("`{name}` must come from the same object and key in all pods"));
            }
        }
        let is_different = first.convert().ok() != worker.convert().ok();
        self.run.env = common;
        let pod = self.kubernetes.get_or_insert_default();
        pod.env = [from_objects, worker.env].concat();
        pod.gang.get_or_insert_default().first = is_different.then_some(first);
        Ok(())
    }
}

fn variables(spec: &RawSpec) -> impl Iterator<Item = &RawPodVariable> {
    spec.kubernetes.iter().flat_map(|pod| &pod.env)
}

fn takes_all_keys(variable: &RawPodVariable) -> bool {
    variable.value.is_none() && variable.key.is_none()
}
