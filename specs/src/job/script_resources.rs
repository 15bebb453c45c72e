//! The resource directives of a batch script. They determine the job's nodes only together with the
//! size of a node.

crate::message! {
    /// The resource directives as they were given. Zero is unspecified.
    #[derive(Default, Copy)]
    pub struct ScriptResources {
        /// `--nodes`. A single number sets both bounds.
        1 => nodes_min: u32,
        2 => nodes_max: u32,
        /// `--gpus`, for the whole job.
        3 => gpus: u32,
        /// `--gpus-per-node` or `--gres`.
        4 => gpus_per_node: u32,
        5 => gpus_per_task: u32,
        6 => tasks_per_gpu: u32,
        7 => cpus_per_gpu: u32,
        /// `--mincpus`, for each node.
        8 => cpus_min: u32,
        /// `--mem`, for each node.
        9 => memory_mib: u32,
        10 => memory_per_cpu_mib: u32,
        11 => memory_per_gpu_mib: u32,
        /// `--mem=0`.
        12 => takes_all_memory: bool,
        /// `--exclusive`: the job has all CPUs and GPUs of its nodes.
        13 => is_exclusive: bool,
        /// `--overcommit`: tasks share CPUs.
        14 => overcommits: bool,
    }
}

/// What one node has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeSize {
    pub gpus: u32,
    /// Zero if unknown, as is the memory.
    pub cpus: u32,
    pub memory_mib: u32,
}

/// The nodes of a script, and what it needs at least on each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScriptShape {
    pub nodes: u32,
    pub gpus_per_node: u32,
    /// Zero if the script names no amount, as is the memory.
    pub cpus: u32,
    pub memory_mib: u32,
}
