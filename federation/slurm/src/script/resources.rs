//! The resource directives, and the provisional nodes that follow from them.

use std::collections::BTreeSet;

use specs::gpu::{KNOWN, usual_class};
use specs::job::cluster_options::is_gpu_resource;
use specs::job::script_resources::ScriptShape;
use specs::job::{CPU_MILLI_MAX, GPUS_PER_NODE_MAX, NODES_MAX};
use specs::jobfile::{JobFileError, OneOrMany, Path, RawBatchScript, RawScriptResources, RawSpec};

use super::directives::{Directives, SHAPE_FIELD};
use super::problem::Problem;
use crate::hostlist::expand_hosts;
use crate::values::{self, GpuRequest};

/// Clusters' names for GPUs, each with the class that it stands for.
const GPU_TYPES: [(&str, &str); 4] =
    [("a100fat", "a100-80gb"), ("a100l", "a100-80gb"), ("v100l", "v100-32gb"), ("volta", "v100")];

/// A client's settings for the resources of a script. The site computes the job's nodes from the
/// directives, so a setting has to change those.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResourceOverrides {
    pub nodes: Option<u64>,
    pub tasks_per_node: Option<u64>,
    /// The GPUs of the whole job.
    pub gpus: Option<u64>,
    pub gpus_per_node: Option<u64>,
    /// The CPUs of each node.
    pub cpus: Option<u64>,
    /// The memory of each node, such as `64Gi`.
    pub memory: Option<String>,
    pub is_exclusive: bool,
}

impl ResourceOverrides {
    /// Changes the directives, and sets the nodes, GPUs, CPUs and memory that follow from them.
    /// A job without `spec.slurm.script.resources` does not change.
    ///
    /// # Errors
    /// A setting is out of range, or the directives contradict each other.
    pub fn apply(&self, spec: &mut RawSpec) -> Result<(), JobFileError> {
        let Some(script) = &mut spec.slurm.script else { return Ok(()) };
        let Some(mut resources) = script.resources.clone() else { return Ok(()) };
        let had_all_memory = resources.all_memory == Some(true) && resources.exclusive.is_none();
        self.set_tasks(script, &mut resources)?;
        self.set_amounts(&mut resources)?;
        script.resources = Some(resources);
        // The site marks a job with all memory as exclusive.
        spec.placement.exclusive.take_if(|_| had_all_memory && self.memory.is_some());
        self.set_variables(spec);
        if let Some(cpus) = self.cpus {
            fit_tasks(spec, cpus)?;
        }
        let shape = provisional_shape(spec)?;
        spec.replicas.nodes = Some(shape.nodes.into());
        spec.resources.gpus.count = Some(shape.gpus_per_node.into());
        spec.resources.gpus.model.take_if(|_| shape.gpus_per_node == 0);
        spec.resources.cpus = (shape.cpus > 0).then_some(shape.cpus.into());
        spec.resources.memory = (shape.memory_mib > 0).then(|| format!("{}Mi", shape.memory_mib));
        Ok(())
    }

    fn set_tasks(
        &self,
        script: &mut RawBatchScript,
        resources: &mut RawScriptResources,
    ) -> Result<(), JobFileError> {
        if let Some(nodes) = within("spec.replicas.nodes", self.nodes, 1, NODES_MAX)? {
            resources.min_nodes = Some(nodes);
            resources.max_nodes = Some(nodes);
            resources.gpus.take_if(|_| resources.gpus_per_node.is_some());
            script.ntasks.take_if(|it| *it < u64::from(nodes) || script.ntasks_per_node.is_some());
        }
        if within("spec.replicas.tasksPerNode", self.tasks_per_node, 1, NODES_MAX)?.is_some() {
            script.ntasks = None;
            script.ntasks_per_node = self.tasks_per_node;
            resources.ntasks_per_gpu = None;
        }
        Ok(())
    }

    fn set_amounts(&self, resources: &mut RawScriptResources) -> Result<(), JobFileError> {
        if self.sets_gpus() {
            let field = "spec.resources.gpus.count";
            resources.gpus = within(field, self.gpus, 0, NODES_MAX * GPUS_PER_NODE_MAX)?;
            resources.gpus_per_node = within(field, self.gpus_per_node, 0, GPUS_PER_NODE_MAX)?;
            resources.gpus_per_task = None;
            resources.ntasks_per_gpu = None;
        }
        if self.cpus.is_some() {
            resources.min_cpus =
                within("spec.resources.cpus", self.cpus, 1, CPU_MILLI_MAX / 1_000)?;
            resources.cpus_per_gpu = None;
        }
        if self.memory.is_some() {
            resources.memory.clone_from(&self.memory);
            resources.memory_per_cpu = None;
            resources.memory_per_gpu = None;
            resources.all_memory = None;
        }
        if self.is_exclusive {
            resources.exclusive = Some(true);
        }
        Ok(())
    }

    fn sets_gpus(&self) -> bool {
        self.gpus.or(self.gpus_per_node).is_some()
    }

    /// `srun` would request the replaced amounts again.
    fn set_variables(&self, spec: &mut RawSpec) {
        let variables = &mut spec.run.env;
        if self.sets_gpus() || self.cpus.is_some() {
            variables.remove("SLURM_TRES_PER_TASK");
        }
        if self.sets_gpus() {
            variables.retain(|name, _| !name.starts_with("SLURM_GPUS"));
        }
        let resources = spec.slurm.script.as_ref().and_then(|script| script.resources.as_ref());
        if resources.is_some_and(|resources| resources.gpus.is_none()) {
            variables.remove("SLURM_GPUS");
        }
        let counts = [("SLURM_GPUS", self.gpus), ("SLURM_GPUS_PER_NODE", self.gpus_per_node)];
        for (name, count) in counts {
            variables.extend(count.filter(|it| *it > 0).map(|it| (name.into(), it.to_string())));
        }
    }
}

/// Sets the resources of `script`, and the fields of `spec` that do not depend on the nodes.
pub(super) fn describe(
    directives: &mut Directives,
    script: &mut RawBatchScript,
    spec: &mut RawSpec,
) {
    let mut resources = RawScriptResources::default();
    read_nodes(directives, &mut resources);
    read_memory(directives, &mut resources);
    let model = read_gpus(directives, &mut resources);
    spec.resources.gpus.model = model.map(|name| OneOrMany::Many(gpu_classes(&name)));
    script.ntasks = directives.parse("ntasks", values::count).map(u64::from);
    script.ntasks_per_node = directives.parse("ntasks-per-node", values::count).map(u64::from);
    script.cpus_per_task = directives.parse("cpus-per-task", values::count).map(u64::from);
    resources.ntasks_per_gpu = directives.parse("ntasks-per-gpu", values::count);
    resources.cpus_per_gpu = directives.parse("cpus-per-gpu", values::count);
    resources.min_cpus = directives.parse("mincpus", values::number);
    resources.overcommit = Some(directives.has("overcommit"));
    resources.exclusive = directives.parse("exclusive", takes_whole_nodes);
    spec.placement.exclusive = Some(resources.exclusive.is_some());
    script.resources = Some(resources);
}

/// The generic resources that only a Slurm cluster has.
pub(super) fn other_resources(list: &str) -> Result<String, String> {
    let mut others: Vec<&str> = list.split(',').collect();
    others.retain(|it| values::gpu_entry(it).is_none() && !["", "none", "NONE"].contains(it));
    match others.iter().find(|it| is_gpu_resource(&it.to_ascii_lowercase())) {
        Some(entry) => {
            Err(format!("`{entry}` is not supported; request whole GPUs as `gpu:COUNT`"))
        }
        None => Ok(others.join(",")),
    }
}

fn read_nodes(directives: &mut Directives, resources: &mut RawScriptResources) {
    let listed = directives.parse("nodelist", listed_nodes).filter(|count| *count > 0);
    let Some(range) = directives.parse("nodes", values::node_range) else {
        resources.min_nodes = listed;
        return;
    };
    let (least, most) = range.into_inner();
    if least > NODES_MAX {
        let problem = Problem::new(format!("{least} is not between 1 and {NODES_MAX}"));
        return directives.refuse("nodes", problem);
    }
    // Newer releases of Slurm choose among the nodes of a longer list.
    let most = most.min(NODES_MAX);
    resources.min_nodes = Some(listed.unwrap_or(least).clamp(least, most));
    resources.max_nodes = Some(most);
}

fn listed_nodes(list: &str) -> Result<u32, String> {
    if list.is_empty() || list.contains('/') {
        return Ok(0);
    }
    let hosts = BTreeSet::from_iter(expand_hosts(list)?);
    Ok(hosts.len().try_into().unwrap_or(u32::MAX))
}

fn read_memory(directives: &mut Directives, resources: &mut RawScriptResources) {
    let fields = [
        ("mem", &mut resources.memory),
        ("mem-per-cpu", &mut resources.memory_per_cpu),
        ("mem-per-gpu", &mut resources.memory_per_gpu),
    ];
    for (name, field) in fields {
        match directives.parse(name, values::memory_mib) {
            Some(0) => resources.all_memory = Some(name != "mem-per-gpu"),
            Some(mib) => *field = Some(format!("{mib}Mi")),
            None => {}
        }
    }
}

/// Returns the type of the GPUs.
fn read_gpus(directives: &mut Directives, resources: &mut RawScriptResources) -> Option<String> {
    let generic = directives.parse("gres", values::gres).filter(|it| it.count > 0);
    let per_node = directives.parse("gpus-per-node", values::gpus);
    if generic.as_ref().zip(per_node.as_ref()).is_some_and(|(a, b)| a.count != b.count) {
        directives.remove("gpus-per-node");
        directives.ignore("--gpus-per-node, which differs from --gres".into());
    }
    let per_node = [generic, per_node, gpus_of_sockets(directives)];
    let total = directives.parse("gpus", values::gpus);
    let per_task = directives.parse("gpus-per-task", values::gpus);
    resources.gpus_per_node = per_node.iter().flatten().map(|it| it.count).find(|it| *it > 0);
    resources.gpus = total.as_ref().map(|it| it.count);
    resources.gpus_per_task = per_task.as_ref().map(|it| it.count);
    per_node.into_iter().chain([total, per_task]).find_map(|request| request?.model)
}

fn gpus_of_sockets(directives: &mut Directives) -> Option<GpuRequest> {
    let request = directives.parse("gpus-per-socket", values::gpus)?;
    let Some(sockets) = directives.parse("sockets-per-node", values::count) else {
        directives.refuse("gpus-per-socket", Problem::new("needs --sockets-per-node"));
        return None;
    };
    Some(GpuRequest { count: request.count.saturating_mul(sockets), ..request })
}

/// A site may have declared the cluster's own name, so that comes first.
fn gpu_classes(name: &str) -> Vec<String> {
    let name = name.to_ascii_lowercase().replace(['_', '+'], "-");
    let alias = GPU_TYPES.iter().find(|(it, _)| *it == name).map(|(_, class)| (*class).to_owned());
    // `v100-32` has a memory size without its unit.
    let sized = name.rsplit_once('-').and_then(|(model, size)| {
        let model = usual_class(model)?;
        let known = KNOWN.iter().find(|known| known.class == model.as_str())?;
        known.sizes_gib.contains(&size.parse().ok()?).then(|| format!("{model}-{size}gb"))
    });
    [Some(name), alias, sized].into_iter().flatten().collect()
}

fn takes_whole_nodes(value: &str) -> Result<bool, String> {
    match value.to_ascii_lowercase().as_str() {
        "" | "exclusive" | "topo" => Ok(true),
        "user" | "mcs" => Ok(false),
        _ => Err(format!("`{value}` is not `user`, `mcs` or `topo`")),
    }
}

fn provisional_shape(spec: &RawSpec) -> Result<ScriptShape, JobFileError> {
    let script = spec.slurm.batch_script()?.unwrap_or_default();
    script.shape(None).map_err(|why| JobFileError::new(Path::of(SHAPE_FIELD), why))
}

/// Reduces the CPUs of each task until the tasks of a node need no more than `cpus`.
fn fit_tasks(spec: &mut RawSpec, cpus: u64) -> Result<(), JobFileError> {
    let nodes = provisional_shape(spec)?.nodes;
    let layout = spec.slurm.batch_script()?.unwrap_or_default().layout(nodes);
    let Some(script) = &mut spec.slurm.script else { return Ok(()) };
    let tasks = layout.into_iter().map(u64::from).chain(script.ntasks_per_node).fold(1, u64::max);
    script.cpus_per_task = script.cpus_per_task.map(|own| own.min(cpus / tasks).max(1));
    if let Some(resources) = script.resources.as_mut().filter(|_| tasks > cpus) {
        resources.overcommit = Some(true);
    }
    Ok(())
}

fn within(
    field: &str,
    value: Option<u64>,
    least: u32,
    most: u32,
) -> Result<Option<u32>, JobFileError> {
    let Some(value) = value else { return Ok(None) };
    let valid = u32::try_from(value).ok().filter(|it| (least..=most).contains(it));
    let reason = format!("{value} is not between {least} and {most}");
    valid.map(Some).ok_or_else(|| JobFileError::new(Path::of(field), reason))
}
