//! The pods of a distributed workload as the nodes of one gang, and the host names of pods.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{PodOptions, PodSource, PodVariable};
use crate::job::variables::ENV_RESERVED;
use crate::job::{COMMAND_BYTES_MAX, ENV_BYTES_MAX, JobSpec, JobSpecError, WORKDIR_BYTES_MAX};

/// The pod's index among the pods of its template.
pub const POD_INDEX: &str = "SPILLWAY_POD_INDEX";
/// The index of the pod's Job in a JobSet.
pub const POD_JOB_INDEX: &str = "SPILLWAY_POD_JOB_INDEX";
/// The pod's host name without its domain.
pub const POD_HOST: &str = "SPILLWAY_POD_HOST";
/// The number of earlier attempts.
pub const POD_RESTARTS: &str = "SPILLWAY_POD_RESTARTS";
/// A UUID that differs for each node of each attempt.
pub const POD_UID: &str = "SPILLWAY_POD_UID";
/// The five characters that end a generated pod name.
pub const POD_SUFFIX: &str = "SPILLWAY_POD_SUFFIX";
pub const POD_ADDRESS: &str = "SPILLWAY_POD_ADDRESS";
/// The name of the machine that runs the pod.
pub const POD_MACHINE: &str = "SPILLWAY_POD_MACHINE";
pub const POD_MACHINE_ADDRESS: &str = "SPILLWAY_POD_MACHINE_ADDRESS";
/// Most Services that select only the first node.
pub const SERVICES_MAX: usize = 8;

crate::enumeration! {
    /// The kind of workload. It determines the variables and the files that the nodes get.
    pub enum GangKind {
        /// An Indexed Job, alone or in a JobSet.
        1 => Indexed = "indexed",
        2 => PyTorch = "pytorch",
        3 => Mpi = "mpi",
    }
}

crate::message! {
    pub struct PodGang {
        1 => kind: GangKind,
        /// The host name of the master or the launcher; empty if there is none.
        2 => first_host: String,
        /// The host name of a worker is this, followed by its index.
        3 => host_prefix: String,
        /// The name of the headless Service; empty if each pod has its own Service.
        4 => subdomain: String,
        5 => namespace: String,
        /// None if the first node runs what the workers run.
        830 => first: Option<PodRole>,
        /// The Services that select only the first node.
        831 => first_services: Vec<String>,
        /// The factor of a PyTorchJob's `WORLD_SIZE`; zero counts as one.
        832 => processes_per_node: u32,
        /// The tasks listen on ports that Spillway has not assigned to them.
        833 => has_fixed_ports: bool,
        /// The size of each Job of a JobSet, whose host names have two indexes; otherwise zero.
        834 => pods_per_job: u32,
    }

    /// The settings that replace the job's on the first node.
    #[derive(Default)]
    pub struct PodRole {
        1 => command: Vec<String>,
        2 => keeps_entry_point: bool,
        /// Variables from objects are also among the job's, for which an engine creates pods.
        3 => variables: Vec<PodVariable>,
        4 => workdir: String,
    }

    /// The host name of a pod. In a gang, only `is_qualified` applies.
    #[derive(Default)]
    pub struct PodHost {
        /// References to [`POD_INDEX`] and [`POD_SUFFIX`] are expanded.
        1 => name: String,
        2 => subdomain: String,
        3 => namespace: String,
        /// The host name includes the domain.
        4 => is_qualified: bool,
    }
}

impl PodGang {
    /// The node's index among the pods of its template, or of its Job in a JobSet.
    #[must_use]
    pub fn pod_index(&self, node_rank: u32) -> u32 {
        let index = self.worker_index(node_rank).unwrap_or(0);
        index.checked_rem(self.pods_per_job).unwrap_or(index)
    }

    /// The index of the node's Job in a JobSet.
    #[must_use]
    pub fn job_index(&self, node_rank: u32) -> u32 {
        self.worker_index(node_rank).unwrap_or(0).checked_div(self.pods_per_job).unwrap_or(0)
    }

    /// The host name of a node, without its domain.
    #[must_use]
    pub fn host_name(&self, node_rank: u32) -> String {
        if self.worker_index(node_rank).is_none() {
            return self.first_host.clone();
        }
        let index = self.pod_index(node_rank);
        match self.pods_per_job {
            0 => format!("{}{index}", self.host_prefix),
            _ => format!("{}{}-{index}", self.host_prefix, self.job_index(node_rank)),
        }
    }

    /// Returns none for the master or the launcher.
    fn worker_index(&self, node_rank: u32) -> Option<u32> {
        node_rank.checked_sub(u32::from(!self.first_host.is_empty()))
    }

    fn check(&self, pod: &PodOptions) -> Result<(), String> {
        if self.first_services.len() > SERVICES_MAX {
            return Err(format!("more than {SERVICES_MAX} Services select its first node"));
        }
        let names = [&self.first_host, &self.host_prefix, &self.subdomain, &self.namespace];
        names.into_iter().chain(&self.first_services).try_for_each(|name| check_name(name))?;
        self.first.as_ref().map_or(Ok(()), |first| first.check(pod))
    }
}

impl PodRole {
    fn check(&self, pod: &PodOptions) -> Result<(), String> {
        let command_bytes: usize = self.command.iter().map(|word| word.len() + 1).sum();
        if command_bytes > COMMAND_BYTES_MAX || self.command.iter().any(|it| it.contains('\0')) {
            return Err(format!(
                "the first node's command exceeds {COMMAND_BYTES_MAX} bytes, or has a NUL"
            ));
        }
        let sizes = self.variables.iter().map(|it| crate::codec::Message::encode(it).len());
        if sizes.sum::<usize>() > ENV_BYTES_MAX {
            return Err(format!("the first node's variables exceed {ENV_BYTES_MAX} bytes"));
        }
        let is_absolute = self.workdir.is_empty() || self.workdir.starts_with('/');
        if !is_absolute || self.workdir.len() > WORKDIR_BYTES_MAX || self.workdir.contains('\0') {
            return Err("the first node's directory is not an absolute path".into());
        }
        let mut from_objects = self.variables.iter().filter(|it| it.source.is_object());
        if let Some(variable) = from_objects.find(|it| !pod.variables.contains(it)) {
            let object = &variable.value;
            return Err(format!(
                "`spec.kubernetes.env` must repeat the first node's use of `{object}`"
            ));
        }
        self.variables.iter().try_for_each(PodVariable::check)
    }
}

impl PodHost {
    fn check(&self) -> Result<(), String> {
        let name = super::expand(&self.name, |reference| {
            [POD_INDEX, POD_SUFFIX].contains(&reference).then(|| "0".into())
        });
        [&name, &self.subdomain, &self.namespace].into_iter().try_for_each(|name| check_name(name))
    }
}

impl PodOptions {
    /// True if the tasks get generated host names.
    #[must_use]
    pub fn has_host_names(&self) -> bool {
        self.gang.is_some() || self.host.is_some()
    }

    /// True if it defines a variable that other jobs cannot set, such as `RANK`.
    #[must_use]
    pub fn sets_reserved_variable(&self) -> bool {
        self.variables.iter().any(|variable| ENV_RESERVED.contains(&variable.name.as_str()))
    }

    pub(crate) fn remove_identity(&mut self) {
        self.host = None;
        self.variables.retain(|variable| !ENV_RESERVED.contains(&variable.name.as_str()));
    }

    /// Empties the values of a gang's inline variables. They include the plain variables that
    /// only one role has, which may be secrets.
    pub fn clear_values(&mut self) {
        let Some(gang) = &mut self.gang else { return };
        let roles = gang.first.iter_mut();
        let all = roles.flat_map(|role| &mut role.variables).chain(&mut self.variables);
        all.filter(|it| it.source == PodSource::Inline).for_each(|it| it.value.clear());
    }

    /// The size of the first node's settings. They have their own limits, and are in no request.
    pub(super) fn first_node_bytes(&self) -> usize {
        let first = self.gang.as_ref().and_then(|gang| gang.first.as_ref());
        first.map_or(0, |first| crate::codec::Message::encode(first).len())
    }

    pub(super) fn check_gang_and_host(&self) -> Result<(), JobSpecError> {
        let gang = self.gang.as_ref().map_or(Ok(()), |gang| gang.check(self));
        gang.map_err(|reason| JobSpecError { path: "spec.kubernetes.gang", reason })?;
        let host = self.host.as_ref().map_or(Ok(()), PodHost::check);
        host.map_err(|reason| JobSpecError { path: "spec.kubernetes.host", reason })
    }
}

impl JobSpec {
    /// True if the job listens on ports of its own choice in its nodes' networks.
    #[must_use]
    pub fn has_fixed_ports(&self) -> bool {
        let gang = self.pod.as_ref().and_then(|pod| pod.gang.as_ref());
        self.uses_host_network() && gang.is_some_and(|gang| gang.has_fixed_ports)
    }
}

fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() { Ok(()) } else { super::check_object_name(name) }
}
