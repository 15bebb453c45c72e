//! The nodes and pods of the placement protocol.

use std::collections::BTreeMap;

use crate::trace::{JobRow, NodeRow, WHOLE};

/// The request of a pod, also called its shape.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pod {
    pub cpu: u64,
    pub mem: u64,
    /// GPUs, on one node.
    pub gpus: u32,
    /// Thousandths of each GPU.
    pub milli: u32,
    /// The acceptable GPU models, by number; `None` for any.
    pub models: Option<Vec<u32>>,
}

impl Pod {
    /// Thousandths of GPUs in total.
    #[must_use]
    pub fn gpu_milli(&self) -> u64 {
        u64::from(self.gpus) * u64::from(self.milli)
    }

    /// True if it requests a part of one GPU.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        self.gpus == 1 && self.milli < WHOLE
    }
}

/// A node and its free resources.
#[derive(Debug, Clone)]
pub struct Node {
    pub cpu: u64,
    pub mem: u64,
    pub model: u32,
    /// Free thousandths of each GPU.
    pub left: Vec<u32>,
    /// The number of its pods by kind: 0 for shared pods, otherwise their number of GPUs.
    pub kinds: BTreeMap<u32, u32>,
}

impl Node {
    #[must_use]
    pub fn gpu_left(&self) -> u64 {
        self.left.iter().map(|&left| u64::from(left)).sum()
    }

    #[must_use]
    pub fn wholly_free(&self) -> usize {
        self.left.iter().filter(|&&left| left == WHOLE).count()
    }

    #[must_use]
    pub fn fits(&self, pod: &Pod) -> bool {
        let models = pod.models.as_ref();
        self.cpu >= pod.cpu
            && self.mem >= pod.mem
            && (pod.gpus == 0 || models.is_none_or(|models| models.contains(&self.model)))
            && self.left.iter().filter(|&&left| left >= pod.milli).count() >= pod.gpus as usize
    }

    /// Allocates the pod's request: a share on `gpu`, or else on the first GPUs with enough room.
    pub fn allocate(&mut self, pod: &Pod, gpu: Option<usize>) {
        self.cpu = self.cpu.saturating_sub(pod.cpu);
        self.mem = self.mem.saturating_sub(pod.mem);
        match gpu {
            Some(gpu) => self.left[gpu] = self.left[gpu].saturating_sub(pod.milli),
            None => {
                let fitting = self.left.iter_mut().filter(|left| **left >= pod.milli);
                for left in fitting.take(pod.gpus as usize) {
                    *left -= pod.milli;
                }
            }
        }
        if pod.gpus > 0 {
            let kind = if pod.is_shared() { 0 } else { pod.gpus };
            *self.kinds.entry(kind).or_default() += 1;
        }
    }
}

/// The nodes and the list of pods of an experiment.
#[derive(Debug, Clone)]
pub struct Cluster {
    pub nodes: Vec<Node>,
    /// Thousandths of GPUs of all nodes.
    pub capacity: u64,
    /// The distinct requests.
    pub shapes: Vec<Pod>,
    /// The list of pods, as indexes in `shapes`.
    pub pods: Vec<u32>,
    /// True if column `in_gpu_node_list` was ignored because it includes nodes without GPUs.
    pub is_list_wrong: bool,
}

/// Why the experiment cannot run on a cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClusterError {
    #[error("no node of the file has a GPU")]
    NoGpus,
    #[error("no job of the file asks for a GPU")]
    NoDemand,
    #[error("column `gpus`: a job asks for {gpus} GPUs of one node; the largest node has {most}")]
    TooLarge { line: u64, gpus: u32, most: u32 },
}

impl ClusterError {
    /// The line of the jobs file that caused the error.
    #[must_use]
    pub fn line(&self) -> Option<u64> {
        match self {
            Self::NoGpus | Self::NoDemand => None,
            Self::TooLarge { line, .. } => Some(*line),
        }
    }
}

impl Cluster {
    /// All jobs, and the nodes with GPUs that `in_gpu_node_list` does not exclude.
    ///
    /// # Errors
    /// No job requests a GPU, no node has one, or a job is larger than every node.
    pub fn of(nodes: &[NodeRow], jobs: &[JobRow]) -> Result<Self, ClusterError> {
        let is_list_wrong = nodes.iter().any(|node| node.is_listed == Some(true) && node.gpus == 0);
        let mut models: BTreeMap<&str, u32> = BTreeMap::new();
        // If the file states no memory, memory is no constraint.
        let has_memory = nodes.iter().any(|node| node.mem_mib > 0);
        let nodes: Vec<Node> = nodes
            .iter()
            .filter(|row| row.gpus > 0 && (is_list_wrong || row.is_listed != Some(false)))
            .map(|row| Node {
                cpu: row.cpu_milli,
                mem: if has_memory { row.mem_mib } else { u64::MAX },
                model: intern(&mut models, &row.gpu_type),
                left: vec![WHOLE; row.gpus as usize],
                kinds: BTreeMap::new(),
            })
            .collect();
        let most = nodes.iter().map(|node| node.left.len()).max().ok_or(ClusterError::NoGpus)?;
        let most = u32::try_from(most).unwrap_or(u32::MAX);
        let mut shapes: BTreeMap<Pod, u32> = BTreeMap::new();
        let mut pods = Vec::with_capacity(jobs.len());
        for job in jobs {
            if job.gpus > most {
                return Err(ClusterError::TooLarge { line: job.line, gpus: job.gpus, most });
            }
            let models: Vec<u32> =
                job.gpu_types.iter().map(|name| intern(&mut models, name)).collect();
            let pod = Pod {
                cpu: job.cpu_milli,
                mem: job.mem_mib,
                gpus: job.gpus,
                milli: job.gpu_milli,
                models: if models.is_empty() { None } else { Some(models) },
            };
            pods.push(intern(&mut shapes, pod));
        }
        let capacity = nodes.iter().map(Node::gpu_left).sum();
        let mut by_number: Vec<(u32, Pod)> =
            shapes.into_iter().map(|(pod, at)| (at, pod)).collect();
        by_number.sort();
        let shapes: Vec<Pod> = by_number.into_iter().map(|(_, pod)| pod).collect();
        if shapes.iter().all(|pod| pod.gpus == 0) {
            return Err(ClusterError::NoDemand);
        }
        Ok(Self { nodes, capacity, shapes, pods, is_list_wrong })
    }
}

/// The number of `key`. New keys are numbered in the order of their first use.
fn intern<K: Ord>(numbers: &mut BTreeMap<K, u32>, key: K) -> u32 {
    let next = u32::try_from(numbers.len()).unwrap_or(u32::MAX);
    *numbers.entry(key).or_insert(next)
}
