//! The variables and the command of one task of a Kubernetes workload.
//!
//! References are expanded here, because their values differ between tasks and may be secrets.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::env;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;

use specs::job::pod::gang::{self, GangKind, PodGang};
use specs::job::pod::{INDEX_VARIABLE, PodOptions, PodSource, PodVariable, expand};
use specs::jobfile::ENV_RESERVED;
use specs::wire::agent::Cause;

use super::environment::Environment;
use crate::kubernetes::pod_hosts::{PodHosts, pod_index};
use crate::kubernetes::pod_objects::AttemptObjects;
use crate::kubernetes::pod_options::{KEY_PREFIX, is_for_tasks};
use crate::lifecycle::refusal::Refusal;

/// Most bytes that references may add. A few variables could otherwise double each other without
/// end.
const EXPANDED_BYTES_MAX: usize = 1 << 20;
const DEVICES: &str = "CUDA_VISIBLE_DEVICES";
const DEVICE_ORDER: &str = "CUDA_DEVICE_ORDER";
/// No operator sets these. A launcher would conclude that its processes were already started.
const PROCESS_VARIABLES: [&str; 3] = ["LOCAL_RANK", "LOCAL_WORLD_SIZE", "JAX_COORDINATOR_ADDRESS"];
/// Only a PyTorchJob defines what these count.
const PYTORCH_VARIABLES: [&str; 8] = [
    "NODE_RANK",
    "RANK",
    "WORLD_SIZE",
    "PET_NNODES",
    "PET_NODE_RANK",
    "PET_NPROC_PER_NODE",
    "PET_MASTER_ADDR",
    "PET_MASTER_PORT",
];
const INTERFACE_VARIABLES: [&str; 3] =
    ["NCCL_SOCKET_IFNAME", "GLOO_SOCKET_IFNAME", "TP_SOCKET_IFNAME"];
/// The name of a pod's interface in Kubernetes.
const POD_INTERFACE: &str = "eth0";

struct PodVariables<'a> {
    environment: &'a Environment<'a>,
    pod: &'a PodOptions,
    task: &'a mut BTreeMap<OsString, OsString>,
    /// The values for references. As in Kubernetes, the image's variables are not among them.
    known: BTreeMap<String, String>,
    added_bytes: Cell<usize>,
}

/// Adds the workload's variables to those of a task, and expands the job's words of its command.
pub(super) fn complete(
    environment: &Environment<'_>,
    task: &mut BTreeMap<OsString, OsString>,
    command: &mut [String],
    worker_setup: &mut [String],
) -> Result<(), Refusal> {
    let assignment = environment.assignment;
    let Some(pod) = assignment.pod.as_deref() else { return Ok(()) };
    let spec = &assignment.launch.spec;
    let mut known = spec.env.clone();
    known.extend(texts(task.clone()).filter(|(name, _)| is_spillways(name)));
    let mut variables = PodVariables { environment, pod, task, known, added_bytes: Cell::new(0) };
    let hosts = PodHosts::of(assignment);
    variables.set_all(hosts.as_ref());
    // The image's entry point precedes these words.
    for word in command.iter_mut().rev().take(spec.command.len()).chain(worker_setup) {
        *word = variables.expanded(word);
    }
    if variables.added_bytes.get() > EXPANDED_BYTES_MAX {
        let why =
            format!("its `$(NAME)` references expand to more than {EXPANDED_BYTES_MAX} bytes");
        return Err(Refusal::new(None, why));
    }
    let Some(hosts) = hosts.filter(|_| variables.is_in_pod()) else { return Ok(()) };
    hosts.write_in_pod().and_then(|()| variables.add_hostname_command(&hosts)).map_err(|error| {
        Refusal::new(Cause::Disk, format!("cannot write the host names of the pods: {error}"))
    })
}

impl PodVariables<'_> {
    fn set_all(&mut self, hosts: Option<&PodHosts<'_>>) {
        let pod = self.pod;
        let assignment = self.environment.assignment;
        let devices = self.known.get(DEVICES).cloned().unwrap_or_default();
        let device_order = self.known.get(DEVICE_ORDER).cloned().unwrap_or_default();
        if let Some(hosts) = hosts {
            self.set_identity(hosts);
        }
        if pod.is_indexed || pod.gang.as_ref().is_some_and(|it| it.kind == GangKind::Indexed) {
            self.set_unless_fixed(INDEX_VARIABLE, pod_index(assignment));
        }
        if let Some(gang) = &pod.gang {
            self.remove_defaults(gang);
            self.set_master(gang);
        }
        self.set_own();
        if let Some(gang) = &pod.gang {
            // The operator appends its variables, so they override the file's.
            self.set_master(gang);
            self.replace_interface();
        }
        if let Some(chosen) = self.known.get(DEVICES).filter(|chosen| **chosen != devices) {
            self.set(DEVICES, chosen_devices(&devices, chosen));
        }
        // In another order, the same numbers could name the GPUs of other jobs.
        self.set(DEVICE_ORDER, device_order);
    }

    /// Sets the variables of the file, in their order.
    fn set_own(&mut self) {
        let pod = self.pod;
        let is_first = self.environment.assignment.launch.node_rank == 0;
        let role = pod.gang.as_ref().and_then(|gang| gang.first.as_ref()).filter(|_| is_first);
        for variable in role.map_or(&pod.variables, |role| &role.variables) {
            if variable.source == PodSource::Inline {
                self.set_unless_fixed(&variable.name, self.expanded(&variable.value));
            } else if pod.objects.provides(variable.source, &variable.value) {
                self.set_from_account(variable);
            } else {
                self.set_from_object(variable);
            }
        }
    }

    /// The agent has refused the attempt if a value is missing.
    fn set_from_account(&mut self, variable: &PodVariable) {
        let launch = &self.environment.assignment.launch;
        let objects = AttemptObjects { launch, pod: self.pod, is_in_pod: self.is_in_pod() };
        let values = objects.variables(variable).unwrap_or_default();
        for (name, value) in values.iter().filter(|(name, _)| is_for_tasks(name)) {
            self.set_unless_fixed(name, value);
        }
    }

    /// Kubernetes has set such variables for the agent of a pod.
    fn set_from_object(&mut self, variable: &PodVariable) {
        if !self.is_in_pod() {
            return;
        }
        for (in_pod, value) in texts(env::vars_os()) {
            let key = in_pod.strip_prefix(KEY_PREFIX).filter(|_| variable.key.is_empty());
            let name = key.unwrap_or(&in_pod);
            if !is_for_tasks(name) || !name.starts_with(&variable.name) {
                continue;
            }
            if key.is_some() || (name == variable.name && !variable.key.is_empty()) {
                self.set_unless_fixed(name, value);
            } else if variable.key.is_empty() {
                // An engine of an earlier release adds no prefix.
                self.known.entry(name.to_owned()).or_insert(value);
            }
        }
    }

    fn set_identity(&mut self, hosts: &PodHosts<'_>) {
        let assignment = self.environment.assignment;
        let rank = assignment.launch.node_rank;
        let address = hosts.own_address().map(|it| it.to_string()).unwrap_or_default();
        let machine = env::var(gang::POD_MACHINE).unwrap_or_else(|_| assignment.node.to_string());
        let machine_address =
            env::var(gang::POD_MACHINE_ADDRESS).unwrap_or_else(|_| address.clone());
        self.set_unless_fixed("HOSTNAME", hosts.host_name());
        self.set(gang::POD_HOST, hosts.short_name(rank));
        self.set(gang::POD_INDEX, pod_index(assignment));
        self.set(gang::POD_JOB_INDEX, self.pod.gang.as_ref().map_or(0, |it| it.job_index(rank)));
        self.set(gang::POD_RESTARTS, assignment.epoch.0.saturating_sub(1));
        self.set(gang::POD_UID, hosts.uid(rank));
        self.set(gang::POD_SUFFIX, hosts.suffix(rank));
        self.set(gang::POD_ADDRESS, address);
        self.set(gang::POD_MACHINE, machine);
        self.set(gang::POD_MACHINE_ADDRESS, machine_address);
    }

    /// References still find these variables. A job with several tasks per node needs its ranks.
    fn remove_defaults(&mut self, gang: &PodGang) {
        let spec = &self.environment.assignment.launch.spec;
        // The pods of a Job without a Service can only meet through Spillway's variables.
        if gang.kind == GangKind::Indexed
            && gang.subdomain.is_empty()
            && gang.first_services.is_empty()
        {
            return;
        }
        let of_pytorch = PYTORCH_VARIABLES.iter().filter(|_| gang.kind != GangKind::PyTorch);
        for name in PROCESS_VARIABLES.iter().chain(of_pytorch) {
            if spec.tasks_per_node == 1 && !spec.env.contains_key(*name) {
                self.task.remove(OsStr::new(name));
            }
        }
    }

    /// Sets the variables of a PyTorchJob that has a master.
    fn set_master(&mut self, gang: &PodGang) {
        let launch = &self.environment.assignment.launch;
        if gang.kind != GangKind::PyTorch || gang.first_host.is_empty() {
            return;
        }
        self.set("MASTER_ADDR", &gang.first_host);
        self.set("MASTER_PORT", launch.master_port);
        if launch.spec.tasks_per_node > 1 {
            return;
        }
        let processes = u64::from(launch.spec.nodes) * u64::from(gang.processes_per_node.max(1));
        self.set("WORLD_SIZE", processes);
        self.set("RANK", launch.node_rank);
        self.set("PET_MASTER_ADDR", &gang.first_host);
        self.set("PET_MASTER_PORT", launch.master_port);
        self.set("PET_NODE_RANK", launch.node_rank);
        self.set("PET_NNODES", launch.spec.nodes);
    }

    /// On an ordinary node, the interface that leads to the other pods may have any name.
    fn replace_interface(&mut self) {
        let Some(interface) = &self.environment.interface else { return };
        for name in INTERFACE_VARIABLES {
            if self.task.get(OsStr::new(name)).is_some_and(|value| value == POD_INTERFACE) {
                self.set(name, interface);
            }
        }
    }

    fn add_hostname_command(&mut self, hosts: &PodHosts<'_>) -> io::Result<()> {
        let Some(path) = self.task.get_mut(OsStr::new("PATH")) else { return Ok(()) };
        let program = env::split_paths(path).map(|it| it.join("hostname")).find(|it| it.is_file());
        let Some(program) = program.filter(|_| Path::new("/bin/sh").exists()) else {
            return Ok(());
        };
        let folder = hosts.write_command(&program)?;
        *path = [folder.into(), path.clone()].join(OsStr::new(":"));
        Ok(())
    }

    fn is_in_pod(&self) -> bool {
        self.environment.assignment.is_in_pod()
    }

    fn set(&mut self, name: &str, value: impl ToString) {
        self.task.insert(name.into(), value.to_string().into());
        self.known.insert(name.into(), value.to_string());
    }

    /// `spec.run.env` and `spec.secrets` override the workload's variables.
    fn set_unless_fixed(&mut self, name: &str, value: impl ToString) {
        let spec = &self.environment.assignment.launch.spec;
        if !spec.env.contains_key(name) && !spec.secrets.sets_variable(name) {
            self.set(name, value);
        }
    }

    fn expanded(&self, text: &str) -> String {
        expand(text, |name| {
            let value = self.known.get(name)?;
            self.added_bytes.set(self.added_bytes.get().saturating_add(value.len()));
            (self.added_bytes.get() <= EXPANDED_BYTES_MAX).then(|| value.clone())
        })
    }
}

fn is_spillways(name: &str) -> bool {
    name.starts_with("SPILLWAY_") || name.starts_with("PET_") || ENV_RESERVED.contains(&name)
}

fn texts(
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> impl Iterator<Item = (String, String)> {
    variables
        .into_iter()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
}

/// The numbers of a file count the job's `own` GPUs. Like CUDA, this stops at an unknown one.
fn chosen_devices(own: &str, chosen: &str) -> String {
    let own: Vec<&str> = own.split_terminator(',').collect();
    let numbers = chosen.split(',').map_while(|number| number.trim().parse::<usize>().ok());
    numbers.map_while(|number| own.get(number).copied()).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_chooses_only_among_the_gpus_of_its_job() {
        assert_eq!(chosen_devices("4,6", "1, 0"), "6,4");
        assert_eq!(chosen_devices("GPU-a", "0,1,2,3"), "GPU-a");
        for chosen in ["", "-1", "2,0", "GPU-b", "all"] {
            assert_eq!(chosen_devices("4,6", chosen), "");
        }
    }
}
