//! Which tasks a step has, where they run, and which variables tell them so.

use specs::job::batch_script::fold_counts;
use specs::job::host_list;

use super::demand::StepJob;
use super::placement::{NodeShare, StepDemand, length};
use super::queue::StepGrant;
use super::request::{StepRequest, TaskDistribution};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepTask {
    pub host: String,
    pub rank: u32,
    /// The position of its node in the step.
    pub node: usize,
    pub local_rank: u32,
    /// The positions of its GPUs among the job's on its node; none if the job has no `resources`.
    pub gpus: Option<Vec<u32>>,
}

#[derive(Debug)]
pub struct JobStep {
    pub id: u32,
    pub hosts: Vec<String>,
    pub shares: Vec<NodeShare>,
    pub tasks: Vec<StepTask>,
    pub notes: Vec<String>,
    /// The variables that are the same for all tasks.
    common: Vec<(&'static str, String)>,
}

impl JobStep {
    #[must_use]
    pub fn new(
        job: &StepJob,
        request: &StepRequest,
        demand: &StepDemand,
        grant: StepGrant,
    ) -> Self {
        let StepGrant { id, mut shares, mut notes } = grant;
        for share in shares.iter_mut().filter(|_| demand.sees_all_gpus) {
            share.gpus = (0..job.gpus_per_node()).collect();
        }
        let hosts = shares.iter().map(|share| job.hosts.get(share.node as usize).cloned());
        let hosts: Vec<String> = hosts.map(Option::unwrap_or_default).collect();
        let binding = request.gpu_binding();
        let mut started = vec![0; shares.len()];
        let mut tasks = Vec::new();
        for (rank, node) in (0..).zip(task_nodes(request, demand, &shares)) {
            let share = &shares[node];
            let local_rank = started[node];
            started[node] += 1;
            // Slurm does not bind the only task of a node.
            let mut gpus = if share.tasks == 1 {
                share.gpus.clone()
            } else {
                binding.select(&share.gpus, local_rank)
            };
            if gpus.is_empty() && !share.gpus.is_empty() {
                gpus.extend(share.gpus.first());
                notes.push(
                    "the binding names GPUs that the step lacks, so tasks share its first GPU"
                        .into(),
                );
            }
            let gpus = job.script.resources.map(|_| gpus);
            tasks.push(StepTask { host: hosts[node].clone(), rank, node, local_rank, gpus });
        }
        notes.dedup();
        let mut step = Self { id, hosts, shares, tasks, notes, common: Vec::new() };
        step.common = step.size_variables(request);
        if job.script.resources.is_some() {
            // With these, Open MPI refuses to run as a single process, which older jobs rely on.
            step.common
                .extend(["SLURM_STEP_ID", "SLURM_STEPID"].map(|name| (name, id.to_string())));
            step.common.extend(step.option_variables(request));
        }
        step
    }

    /// The variables of a task, except those that only its node knows.
    #[must_use]
    pub fn variables(&self, task: &StepTask) -> Vec<(&'static str, String)> {
        let neighbours = self.tasks.iter().filter(|other| other.node == task.node);
        let ranks: Vec<String> = neighbours.map(|other| other.rank.to_string()).collect();
        let mut variables = self.common.clone();
        variables.extend([
            ("SLURM_PROCID", task.rank.to_string()),
            ("SLURM_LOCALID", task.local_rank.to_string()),
            ("SLURM_NODEID", task.node.to_string()),
            ("SLURM_GTIDS", ranks.join(",")),
            ("SLURMD_NODENAME", task.host.clone()),
        ]);
        if task.gpus.is_some() {
            let share = &self.shares[task.node];
            variables.push(("SLURM_CPUS_ON_NODE", share.cpus.to_string()));
            variables.push(("SLURM_GPUS_ON_NODE", share.gpus.len().to_string()));
        }
        variables
    }

    fn size_variables(&self, request: &StepRequest) -> Vec<(&'static str, String)> {
        let tasks = self.tasks.len().to_string();
        let nodes = self.hosts.len().to_string();
        let counts = fold_counts(&self.shares.iter().map(|share| share.tasks).collect::<Vec<_>>());
        let mut variables = vec![
            ("SLURM_STEP_NUM_TASKS", tasks.clone()),
            ("SLURM_STEP_NUM_NODES", nodes.clone()),
            ("SLURM_STEP_TASKS_PER_NODE", counts.clone()),
            (
                "SLURM_STEP_NODELIST",
                host_list::fold(self.hosts.iter().map(String::as_str)).join(","),
            ),
        ];
        if !request.has("preserve-env") {
            variables.extend([
                ("SLURM_NTASKS", tasks.clone()),
                ("SLURM_NPROCS", tasks),
                ("SLURM_NNODES", nodes),
                ("SLURM_TASKS_PER_NODE", counts),
            ]);
        }
        variables
    }

    fn option_variables(&self, request: &StepRequest) -> Vec<(&'static str, String)> {
        let is_dense = self.tasks.len() > self.hosts.len();
        let default = if is_dense { TaskDistribution::Block } else { TaskDistribution::Cyclic };
        let mut plane_size = None;
        let distribution = match request.distribution.unwrap_or(default) {
            TaskDistribution::Block if request.packs => "block,pack",
            TaskDistribution::Block => "block",
            TaskDistribution::Cyclic => "cyclic",
            TaskDistribution::Arbitrary => "arbitrary",
            TaskDistribution::Plane(size) => {
                plane_size = Some(size);
                "plane"
            }
        };
        let tasks_per_node = request
            .explicit
            .tasks_per_node
            .filter(|each| length(&self.tasks).checked_div(length(&self.hosts)) == Some(*each));
        let counts = [
            ("SLURM_CPUS_PER_TASK", request.explicit.cpus_per_task),
            ("SLURM_DIST_PLANESIZE", plane_size),
            ("SLURM_NTASKS_PER_GPU", request.explicit.tasks_per_gpu),
            ("SLURM_NTASKS_PER_NODE", tasks_per_node),
            ("SLURM_OVERCOMMIT", request.has("overcommit").then_some(1)),
        ];
        let mut variables = vec![("SLURM_DISTRIBUTION", distribution.to_owned())];
        variables.extend(request.value("job-name").map(|name| ("SLURM_JOB_NAME", name.to_owned())));
        variables.extend(
            counts.into_iter().filter_map(|(name, count)| Some((name, count?.to_string()))),
        );
        variables
    }
}

/// The position of each task's node in the step, by rank.
fn task_nodes(request: &StepRequest, demand: &StepDemand, shares: &[NodeShare]) -> Vec<usize> {
    if !demand.task_nodes.is_empty() {
        let ranks = demand.task_nodes.iter();
        return ranks
            .filter_map(|rank| shares.iter().position(|share| share.node == *rank))
            .collect();
    }
    let block = match request.distribution {
        Some(TaskDistribution::Cyclic) => 1,
        Some(TaskDistribution::Plane(size)) => size,
        Some(TaskDistribution::Block | TaskDistribution::Arbitrary) | None => u32::MAX,
    };
    let mut rounds = Vec::new();
    for (node, share) in shares.iter().enumerate() {
        rounds.extend((0..share.tasks).map(|local_rank| (local_rank / block, node)));
    }
    rounds.sort_unstable();
    rounds.into_iter().map(|(_, node)| node).collect()
}
