//! Chooses the nodes, CPUs and GPUs of a step among those that are free.

use std::cmp::Reverse;

/// The most tasks of one step. Each needs a connection and a thread.
pub(super) const TASKS_MAX: u32 = 4_096;

specs::message! {
    /// What a step needs. Nodes are named by their rank in the job.
    #[derive(Default)]
    pub struct StepDemand {
        1 => nodes_min: u32,
        2 => nodes_max: u32,
        3 => tasks: u32,
        4 => node_tasks_max: u32,
        /// The step has all of these nodes.
        5 => required: Vec<u32>,
        /// It may also have these.
        6 => optional: Vec<u32>,
        /// The node of each task, if the caller has chosen them.
        7 => task_nodes: Vec<u32>,
        /// Each node is filled before the next.
        8 => packs: bool,
        9 => cpus_per_task: u32,
        10 => cpus_per_gpu: u32,
        /// The step takes only the CPUs of its tasks, and not all CPUs of its nodes.
        11 => is_exact: bool,
        /// Its tasks may share CPUs.
        12 => overcommits: bool,
        /// At most one of the three numbers of GPUs is above zero.
        13 => gpus: u32,
        14 => gpus_per_node: u32,
        15 => gpus_per_task: u32,
        /// The step neither waits for others nor delays them.
        16 => overlaps: bool,
        /// The tasks see all GPUs of the job, and the step holds none.
        17 => sees_all_gpus: bool,
        /// A task of this step has called `srun`.
        18 => parent: Option<u32>,
        /// Each note names a difference from Slurm.
        19 => notes: Vec<String>,
    }

    /// What a step has on one node.
    pub struct NodeShare {
        1 => node: u32,
        2 => tasks: u32,
        3 => cpus: u32,
        /// The GPUs are counted among those that the job has on the node.
        4 => gpus: Vec<u32>,
    }
}

/// What other steps have left on one node.
#[derive(Debug, Clone)]
pub(super) struct FreeNode {
    pub rank: u32,
    pub job_cpus: u32,
    pub cpus: u32,
    pub gpus: Vec<u32>,
    pub steps: u32,
}

pub(super) fn length<T>(items: &[T]) -> u32 {
    u32::try_from(items.len()).unwrap_or(u32::MAX)
}

impl StepDemand {
    /// The shares in the order of the nodes; none if the step has to wait.
    pub(super) fn place(&self, free: &[FreeNode]) -> Option<Vec<NodeShare>> {
        if self.tasks > TASKS_MAX {
            return None;
        }
        let required = self.required.iter().map(|rank| free.get(*rank as usize));
        let required: Vec<&FreeNode> = required.collect::<Option<_>>()?;
        let optional = self.optional.iter().filter_map(|rank| free.get(*rank as usize));
        let mut least_busy: Vec<&FreeNode> =
            optional.filter(|node| self.capacity(node) > 0).collect();
        least_busy.sort_by_key(|node| node.steps);
        let mut largest = least_busy.clone();
        largest.sort_by_key(|node| Reverse([self.capacity(node), length(&node.gpus)]));
        let mut sizes: Vec<u32> = (self.nodes_min..=self.nodes_max.min(length(free))).collect();
        if !self.packs {
            sizes.reverse();
        }
        sizes.into_iter().find_map(|size| {
            let added = (size as usize).checked_sub(required.len())?;
            [&least_busy, &largest]
                .into_iter()
                .find_map(|order| self.place_on([&required, order.get(..added)?].concat()))
        })
    }

    /// The most tasks that the node can take.
    fn capacity(&self, node: &FreeNode) -> u32 {
        let gpus = length(&node.gpus);
        let cpus_min =
            if self.is_exact { self.cpus_per_task.min(node.job_cpus) } else { node.job_cpus };
        if node.cpus < cpus_min || gpus < self.gpus_per_node.max(self.gpus.min(1)) {
            return 0;
        }
        let by_cpus = node.cpus.checked_div(self.cpus_per_task).filter(|_| !self.overcommits);
        let by_gpus = gpus.checked_div(self.gpus_per_task);
        by_cpus.into_iter().chain(by_gpus).fold(self.node_tasks_max.min(self.tasks), u32::min)
    }

    fn place_on(&self, mut nodes: Vec<&FreeNode>) -> Option<Vec<NodeShare>> {
        nodes.sort_by_key(|node| node.rank);
        let mut shares = Vec::new();
        let mut gpus_left = self.gpus;
        for (node, tasks) in nodes.iter().zip(self.task_counts(&nodes)?) {
            let later_nodes = length(&nodes) - length(&shares) - 1;
            let of_total = gpus_left.saturating_sub(later_nodes).min(length(&node.gpus));
            gpus_left -= of_total;
            let gpus =
                of_total.max(self.gpus_per_node).max(self.gpus_per_task.saturating_mul(tasks));
            let cpus = self.cpus_on(node, tasks, gpus);
            if tasks > self.capacity(node) || cpus > node.cpus {
                return None;
            }
            let gpus = node.gpus.get(..gpus as usize)?.to_vec();
            shares.push(NodeShare { node: node.rank, tasks, cpus, gpus });
        }
        (gpus_left == 0).then_some(shares)
    }

    fn cpus_on(&self, node: &FreeNode, tasks: u32, gpus: u32) -> u32 {
        if !self.is_exact {
            return node.job_cpus;
        }
        let of_tasks = self.cpus_per_task.saturating_mul(tasks);
        of_tasks.max(self.cpus_per_gpu.saturating_mul(gpus)).min(node.job_cpus)
    }

    fn task_counts(&self, nodes: &[&FreeNode]) -> Option<Vec<u32>> {
        if !self.task_nodes.is_empty() {
            let counts = nodes
                .iter()
                .map(|node| self.task_nodes.iter().map(|rank| u32::from(*rank == node.rank)).sum());
            return Some(counts.collect());
        }
        let mut counts = vec![1; nodes.len()];
        let mut left = self.tasks.checked_sub(length(nodes))?;
        while left > 0 {
            let before = left;
            for (count, node) in counts.iter_mut().zip(nodes) {
                let wanted = if self.packs { left } else { left.min(1) };
                let added = wanted.min(self.capacity(node).saturating_sub(*count));
                *count += added;
                left -= added;
            }
            if left == before {
                return None;
            }
        }
        Some(counts)
    }
}
