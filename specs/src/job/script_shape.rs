//! Slurm's arithmetic from resource directives to nodes. All nodes of a job have the same amounts,
//! so a total is divided evenly and rounded up.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::batch_script::{BatchScript, TASKS_MAX, fold_counts};
use super::script_resources::{NodeSize, ScriptResources, ScriptShape};
use super::{CPU_MILLI_MAX, GPUS_PER_NODE_MAX, MEMORY_MIB_MAX, NODES_MAX};

/// The most that a job can request of one node. A product that saturates exceeds it.
const NODE_SIZE_MAX: NodeSize =
    NodeSize { gpus: GPUS_PER_NODE_MAX, cpus: CPU_MILLI_MAX / 1_000, memory_mib: MEMORY_MIB_MAX };

impl BatchScript {
    /// The fewest nodes of that size that satisfy the directives. Without a size, the shape is
    /// provisional: its nodes may be as large as a job can request.
    ///
    /// # Errors
    /// The directives contradict each other, or do not fit such nodes.
    pub fn shape(&self, node: Option<NodeSize>) -> Result<ScriptShape, String> {
        self.check_gpus_of_tasks()?;
        let size = node.map_or(NODE_SIZE_MAX, requestable);
        let (mut fewest, mut most) = self.node_range()?.into_inner();
        // The amounts per node never grow with the number of nodes.
        while fewest < most {
            let middle = fewest.midpoint(most);
            if excess(self.shape_on(middle), size).is_some() {
                fewest = middle + 1;
            } else {
                most = middle;
            }
        }
        let mut shape = self.shape_on(fewest);
        if let Some(ShapeExcess { unit, needed, available }) = excess(shape, size) {
            let limit = if node.is_some() { "a node has" } else { "the limit is" };
            return Err(format!(
                "the script needs {needed} {unit} per node, and {limit} {available}"
            ));
        }
        if self.task_count(shape.nodes).is_some_and(|tasks| tasks > TASKS_MAX) {
            return Err(format!("a script has at most {TASKS_MAX} tasks"));
        }
        if self.directives().is_exclusive && node.is_some() {
            shape.gpus_per_node = size.gpus;
        }
        Ok(shape)
    }

    /// `SLURM_NTASKS`; none if no directive determines the tasks.
    #[must_use]
    pub fn task_count(&self, nodes: u32) -> Option<u32> {
        let one_per_node = (self.directives().gpus_per_task > 0).then_some(1);
        let per_node = self.node_tasks_max().or(one_per_node);
        self.total_tasks().or(per_node.map(|tasks| tasks.saturating_mul(nodes)))
    }

    /// A note for the submitter on how Slurm's allocation can differ from this shape.
    #[must_use]
    pub fn difference(&self, shape: ScriptShape) -> Option<String> {
        self.resources?;
        let differences = [
            self.node_difference(shape.nodes),
            self.gpu_difference(shape),
            self.layout_difference(shape.nodes),
            self.task_difference(shape.nodes),
            self.cpu_difference(shape),
        ];
        let notes: Vec<String> = differences.into_iter().flatten().collect();
        (!notes.is_empty()).then(|| notes.join("; "))
    }

    fn directives(&self) -> ScriptResources {
        self.resources.unwrap_or_default()
    }

    /// The tasks of the job, if they do not depend on the number of nodes.
    fn total_tasks(&self) -> Option<u32> {
        given(self.tasks).or(self.tasks_for(self.directives().gpus))
    }

    fn node_tasks_max(&self) -> Option<u32> {
        given(self.tasks_per_node).or(self.tasks_for(self.directives().gpus_per_node))
    }

    /// The tasks that so many GPUs serve; none if no directive relates tasks to GPUs.
    fn tasks_for(&self, gpus: u32) -> Option<u32> {
        let ScriptResources { gpus_per_task, tasks_per_gpu, .. } = self.directives();
        given(gpus.checked_div(gpus_per_task).unwrap_or(gpus.saturating_mul(tasks_per_gpu)))
    }

    /// The inverse of [`Self::tasks_for`]; zero without such a directive.
    fn gpus_for(&self, tasks: u32) -> u32 {
        match self.directives().tasks_per_gpu {
            0 => tasks.saturating_mul(self.directives().gpus_per_task),
            tasks_per_gpu => tasks.div_ceil(tasks_per_gpu),
        }
    }

    fn check_gpus_of_tasks(&self) -> Result<(), String> {
        let directives = self.directives();
        if directives.gpus_per_task > 0 && directives.tasks_per_gpu > 0 {
            return Err("--gpus-per-task and --ntasks-per-gpu exclude each other".into());
        }
        let needed = self.gpus_for(self.tasks.max(1));
        if let Some(gpus) = given(directives.gpus).filter(|gpus| *gpus < needed) {
            return Err(format!("the tasks need {needed} GPUs, and --gpus is {gpus}"));
        }
        let needed = self.gpus_for(self.tasks_per_node.max(1));
        if let Some(gpus) = given(directives.gpus_per_node).filter(|gpus| *gpus < needed) {
            return Err(format!(
                "the tasks of a node need {needed} GPUs, and --gpus-per-node or --gres is {gpus}"
            ));
        }
        Ok(())
    }

    /// The numbers of nodes that the directives allow, whatever their size.
    fn node_range(&self) -> Result<RangeInclusive<u32>, String> {
        let ScriptResources { nodes_min, nodes_max, gpus, gpus_per_node, .. } = self.directives();
        if gpus_per_node > 0 && !gpus.is_multiple_of(gpus_per_node) {
            return Err(format!(
                "--gpus={gpus} is not a multiple of {gpus_per_node} GPUs per node"
            ));
        }
        let tasks = self.total_tasks();
        let for_gpus = gpus.checked_div(gpus_per_node).and_then(given);
        let for_tasks = tasks.zip(self.node_tasks_max()).map(|(tasks, most)| tasks.div_ceil(most));
        let lower_bounds = [
            // Slurm drops the nodes that --ntasks leaves without a task.
            NodeBound::new(Some(nodes_min.min(given(self.tasks).unwrap_or(u32::MAX))), "--nodes"),
            NodeBound::new(for_gpus, "--gpus with the GPUs per node"),
            NodeBound::new(for_tasks, "--ntasks with the tasks per node"),
        ];
        let upper_bounds = [
            NodeBound::new(given(nodes_max).or(given(nodes_min)), "--nodes"),
            NodeBound::new(for_gpus.or(given(gpus)), "--gpus"),
            NodeBound::new(tasks, "the number of tasks"),
        ];
        let one = NodeBound { nodes: 1, source: "a job" };
        let limit = NodeBound { nodes: NODES_MAX, source: "Spillway" };
        let lower = lower_bounds.into_iter().flatten().fold(one, Ord::max);
        let upper = upper_bounds.into_iter().flatten().fold(limit, Ord::min);
        if lower.nodes > upper.nodes {
            return Err(format!(
                "{} needs {} nodes, and {} allows at most {}",
                lower.source, lower.nodes, upper.source, upper.nodes
            ));
        }
        Ok(lower.nodes..=upper.nodes)
    }

    /// What the node with the most tasks needs, of so many.
    fn shape_on(&self, nodes: u32) -> ScriptShape {
        let directives = self.directives();
        let tasks = self.task_count(nodes).map_or(0, |tasks| tasks.div_ceil(nodes));
        let gpus =
            directives.gpus.div_ceil(nodes).max(directives.gpus_per_node).max(self.gpus_for(tasks));
        // Slurm allocates CPUs for all of --ntasks-per-node, unless the job has a single task.
        let slots = if self.tasks == 1 { 1 } else { tasks.max(self.tasks_per_node) };
        let of_tasks = slots.saturating_mul(self.cpus_per_task.max(1));
        let unshared = of_tasks.max(gpus.saturating_mul(directives.cpus_per_gpu));
        let needed = if directives.overcommits { unshared.min(1) } else { unshared };
        let cpus = needed.max(self.cpus_per_task).max(directives.cpus_min);
        ScriptShape {
            nodes,
            gpus_per_node: gpus,
            cpus,
            memory_mib: directives.memory_for(cpus, gpus),
        }
    }

    fn node_difference(&self, nodes: u32) -> Option<String> {
        let most = *self.node_range().ok()?.end();
        (self.directives().nodes_max > 0 && most > nodes).then(|| {
            format!("the number of nodes is {nodes}, the fewest that fit, where Slurm may allocate up to {most}")
        })
    }

    fn gpu_difference(&self, shape: ScriptShape) -> Option<String> {
        let ScriptShape { nodes, gpus_per_node, .. } = shape;
        let directives = self.directives();
        if directives.gpus_per_node > 0 {
            return None;
        }
        let of_tasks = self.gpus_for(self.task_count(nodes).unwrap_or(0));
        let requested = directives.gpus.max(of_tasks);
        let total = gpus_per_node.saturating_mul(nodes);
        if directives.is_exclusive {
            let fixed = if directives.gpus_per_task > 0 { of_tasks } else { nodes };
            return (nodes > 1 && fixed < requested && requested < total).then(|| {
                "the GPUs per node are even in a step, where Slurm may divide --gpus unevenly"
                    .into()
            });
        }
        if total > requested {
            return Some(format!(
                "the GPUs per node are {gpus_per_node} on all {nodes} nodes, so the job has {total} \
                 GPUs where Slurm allocates {requested}"
            ));
        }
        if self.gpus_for(self.tasks_per_node.max(directives.cpus_min)) > gpus_per_node {
            return Some(format!(
                "the GPUs per node are {gpus_per_node}, where Slurm 22.05 may allocate GPUs for more \
                 tasks than the job has"
            ));
        }
        (nodes > 1 && requested > nodes.max(of_tasks)).then(|| {
            format!("the GPUs per node are {gpus_per_node}, where Slurm may divide --gpus unevenly")
        })
    }

    fn layout_difference(&self, nodes: u32) -> Option<String> {
        let tasks = self.total_tasks()?;
        let is_fixed = self.node_tasks_max().unwrap_or(1).saturating_mul(nodes) == tasks;
        (nodes > 1 && tasks > nodes && !is_fixed).then(|| {
            let layout = fold_counts(&self.layout(nodes));
            format!(
                "the tasks per node are {layout} with the same CPUs on each node, where Slurm may \
                 fill the first nodes"
            )
        })
    }

    fn task_difference(&self, nodes: u32) -> Option<String> {
        let directives = self.directives();
        let tasks = self.task_count(nodes)?;
        let names_gpus = directives.gpus > 0 || directives.gpus_per_node > 0;
        if self.tasks > 0 && directives.tasks_per_gpu > 0 && names_gpus {
            return Some(format!(
                "the number of tasks is {tasks}, where Slurm 22.05 may derive it from --ntasks-per-gpu"
            ));
        }
        let of_slurm = self.task_count(directives.nodes_min.max(1))?;
        (tasks > of_slurm).then(|| {
            format!("the number of tasks is {tasks} for {nodes} nodes, where Slurm 22.05 counts {of_slurm}")
        })
    }

    fn cpu_difference(&self, shape: ScriptShape) -> Option<String> {
        let directives = self.directives();
        let tasks = self.task_count(shape.nodes)?;
        let follow_from_gpus = self.tasks == 0 && self.tasks_per_node == 0 && tasks > shape.nodes;
        let option = if follow_from_gpus && self.cpus_per_task > 1 {
            "--cpus-per-task without --ntasks"
        } else if directives.cpus_min == shape.cpus && shape.gpus_per_node > 0 {
            "--mincpus in a job with GPUs"
        } else {
            return None;
        };
        Some(format!(
            "the CPUs per node are {}, where Slurm 22.05 may disregard {option}",
            shape.cpus
        ))
    }
}

impl ScriptResources {
    /// The MiB that the directives name for a node with these CPUs and GPUs; zero if they name none.
    #[must_use]
    pub fn memory_for(&self, cpus: u32, gpus: u32) -> u32 {
        let of_cpus = cpus.max(1).saturating_mul(self.memory_per_cpu_mib);
        self.memory_mib.max(of_cpus).max(gpus.saturating_mul(self.memory_per_gpu_mib))
    }
}

/// A bound on the number of nodes, and the directives that set it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NodeBound {
    nodes: u32,
    source: &'static str,
}

impl NodeBound {
    fn new(nodes: Option<u32>, source: &'static str) -> Option<Self> {
        Some(Self { nodes: nodes?, source })
    }
}

/// A resource of which a shape needs more than a node has.
struct ShapeExcess {
    unit: &'static str,
    needed: u32,
    available: u32,
}

fn excess(shape: ScriptShape, size: NodeSize) -> Option<ShapeExcess> {
    let resources = [
        ShapeExcess { unit: "GPUs", needed: shape.gpus_per_node, available: size.gpus },
        ShapeExcess { unit: "CPUs", needed: shape.cpus, available: size.cpus },
        ShapeExcess { unit: "MiB of memory", needed: shape.memory_mib, available: size.memory_mib },
    ];
    resources.into_iter().find(|it| it.needed > it.available)
}

/// What a job can request of the node. An unknown amount limits nothing.
fn requestable(node: NodeSize) -> NodeSize {
    NodeSize {
        gpus: node.gpus.min(NODE_SIZE_MAX.gpus),
        cpus: given(node.cpus).unwrap_or(u32::MAX).min(NODE_SIZE_MAX.cpus),
        memory_mib: given(node.memory_mib).unwrap_or(u32::MAX).min(NODE_SIZE_MAX.memory_mib),
    }
}

fn given(count: u32) -> Option<u32> {
    (count > 0).then_some(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeSize = NodeSize { gpus: 4, cpus: 16, memory_mib: 64_000 };

    fn script(directives: &str) -> BatchScript {
        let mut script = BatchScript::default();
        let mut resources = ScriptResources::default();
        resources.is_exclusive |= directives.contains("exclusive");
        resources.overcommits |= directives.contains("overcommit");
        for (name, value) in directives.split(' ').filter_map(|word| word.split_once('=')) {
            let field = match name {
                "N" => &mut resources.nodes_min,
                "max-nodes" => &mut resources.nodes_max,
                "n" => &mut script.tasks,
                "c" => &mut script.cpus_per_task,
                "ntasks-per-node" => &mut script.tasks_per_node,
                "ntasks-per-gpu" => &mut resources.tasks_per_gpu,
                "gpus" => &mut resources.gpus,
                "gpus-per-node" => &mut resources.gpus_per_node,
                "gpus-per-task" => &mut resources.gpus_per_task,
                "cpus-per-gpu" => &mut resources.cpus_per_gpu,
                "mem-per-cpu" => &mut resources.memory_per_cpu_mib,
                other => panic!("{other}"),
            };
            *field = value.parse().unwrap();
        }
        BatchScript { resources: Some(resources), ..script }
    }

    #[test]
    fn totals_take_the_fewest_nodes_that_fit() {
        let cases = [
            ("", [1, 0, 0, 0]),
            ("gpus=8", [2, 4, 0, 0]),
            ("gpus=4 gpus-per-node=2", [2, 2, 0, 0]),
            ("gpus=4 ntasks-per-gpu=2", [1, 4, 8, 0]),
            ("n=8 gpus-per-task=1", [2, 4, 4, 0]),
            ("n=4 c=8 gpus-per-node=1 mem-per-cpu=500", [2, 1, 16, 8_000]),
            ("n=8 mem-per-cpu=8192", [2, 0, 4, 32_768]),
            ("n=20 overcommit", [1, 0, 1, 0]),
            ("N=4 n=4 ntasks-per-node=4 c=3", [4, 0, 12, 0]),
            ("n=1 ntasks-per-node=4 c=3", [1, 0, 3, 0]),
            ("N=4 n=1", [1, 0, 1, 0]),
            ("N=2 gpus-per-task=2 cpus-per-gpu=2", [2, 2, 4, 0]),
            ("gpus=1 cpus-per-gpu=2 exclusive", [1, 4, 2, 0]),
        ];
        for (directives, [nodes, gpus_per_node, cpus, memory_mib]) in cases {
            let expected = ScriptShape { nodes, gpus_per_node, cpus, memory_mib };
            assert_eq!(script(directives).shape(Some(NODE)), Ok(expected), "{directives}");
        }
        assert_eq!(script("gpus=256").shape(None).unwrap().gpus_per_node, 64);
    }

    #[test]
    fn errors_and_notes_name_the_amounts() {
        let cases = [
            ("N=1 gpus=8", "needs 8 GPUs per node, and a node has 4"),
            ("N=2 gpus=1", "--nodes needs 2 nodes, and --gpus allows at most 1"),
            ("gpus=6 gpus-per-node=4", "not a multiple"),
            ("n=8 gpus=4 gpus-per-task=1", "the tasks need 8 GPUs"),
            ("gpus=5", "has 6 GPUs where Slurm allocates 5"),
            ("N=2 gpus=4 ntasks-per-gpu=2 exclusive", "GPUs per node are even in a step"),
            ("N=2 n=8", "tasks per node are 4(x2)"),
            ("N=2 max-nodes=4", "up to 4"),
            ("N=2 n=8 ntasks-per-node=4 gpus-per-task=1", "no note"),
        ];
        for (directives, expected) in cases {
            let script = script(directives);
            let text = script.shape(Some(NODE)).map_or_else(Some, |shape| script.difference(shape));
            assert!(text.as_deref().unwrap_or("no note").contains(expected), "{text:?}");
        }
    }

    #[test]
    fn extreme_values_are_refused_or_get_all_they_request() {
        let names = "N n c gpus gpus-per-node gpus-per-task ntasks-per-node ntasks-per-gpu";
        for case in 0..3_usize.pow(8) {
            let words = names.split(' ').zip(0..).map(|(name, digit)| {
                format!("{name}={}", [0, digit + 2, u32::MAX][case / 3_usize.pow(digit) % 3])
            });
            let script = script(&words.collect::<Vec<_>>().join(" "));
            let Ok(shape) = script.shape(None) else { continue };
            let tasks = script.task_count(shape.nodes).unwrap_or(shape.nodes);
            assert!((shape.nodes..=TASKS_MAX).contains(&tasks), "{script:?}");
            assert!(shape.nodes * shape.gpus_per_node >= script.directives().gpus, "{script:?}");
            assert!(shape.nodes * shape.cpus >= tasks * script.cpus_per_task, "{script:?}");
        }
    }
}
