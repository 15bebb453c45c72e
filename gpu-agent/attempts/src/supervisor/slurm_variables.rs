//! The `SLURM_*` variables of a batch script that follow from its job and its placement. Those that
//! only repeat a directive are among the job's own variables.

use std::collections::BTreeMap;
use std::{env, thread};

use fabric_quic::env::Env;
use nix::unistd::User;
use rustix::process::{getegid, geteuid};
use specs::job::batch_script::{BatchScript, fold_counts};
use specs::job::host_list;
use specs::unit::Millis;

use crate::isolation::user::JobUser;
use crate::protocol::Assignment;

/// On a Slurm engine, these have the values of the agent's allocation.
const OF_ALLOCATION: [&str; 8] = [
    "SLURM_CLUSTER_NAME",
    "SLURM_JOB_ACCOUNT",
    "SLURM_JOB_LICENSES",
    "SLURM_JOB_PARTITION",
    "SLURM_JOB_QOS",
    "SLURM_JOB_RESERVATION",
    "SLURM_TOPOLOGY_ADDR",
    "SLURM_TOPOLOGY_ADDR_PATTERN",
];
const MEMORY: [&str; 3] = ["SLURM_MEM_PER_NODE", "SLURM_MEM_PER_CPU", "SLURM_MEM_PER_GPU"];

type SlurmVariables = BTreeMap<&'static str, String>;

/// A batch script that is about to start on this node.
pub(super) struct PlacedScript<'a> {
    pub(super) env: &'a Env,
    pub(super) assignment: &'a Assignment,
    pub(super) script: &'a BatchScript,
    pub(super) workdir: &'a str,
    /// None if the script runs as the agent's user.
    pub(super) user: Option<&'a JobUser>,
}

impl PlacedScript<'_> {
    /// The variables that `sbatch` would set. A value is absent where Slurm sets none.
    pub(super) fn variables(&self) -> SlurmVariables {
        let parts = [
            self.job(),
            self.owner(),
            self.nodes(),
            self.cpus_and_tasks(),
            self.memory(),
            self.counts(),
            self.times(),
            self.array(),
            self.of_allocation(&OF_ALLOCATION),
        ];
        parts.into_iter().flatten().collect()
    }

    fn job(&self) -> SlurmVariables {
        let Self { script, workdir, .. } = *self;
        let launch = &self.assignment.launch;
        let submit_dir = if script.submit_dir.is_empty() { workdir } else { &script.submit_dir };
        let submit_host = launch.spec.env.get("SLURM_SUBMIT_HOST");
        let number = script.number(launch.array_index).to_string();
        SlurmVariables::from([
            ("SLURM_JOB_ID", number.clone()),
            ("SLURM_JOBID", number),
            ("SLURM_JOB_NAME", script.name(&launch.spec).to_owned()),
            ("SLURM_SUBMIT_DIR", submit_dir.to_owned()),
            ("SLURM_SUBMIT_HOST", submit_host.unwrap_or(&launch.master_address).clone()),
            ("SLURM_CLUSTER_NAME", launch.host.to_string()),
            ("SLURM_PROCID", "0".into()),
            ("SLURM_LOCALID", "0".into()),
            ("SLURM_GTIDS", "0".into()),
            ("SLURM_PRIO_PROCESS", "0".into()),
        ])
    }

    fn owner(&self) -> SlurmVariables {
        let spec = &self.assignment.launch.spec;
        let uid = self.user.map_or_else(geteuid, |user| user.uid).as_raw();
        let name = match self.user {
            Some(user) => user.name.clone(),
            None => {
                User::from_uid(uid.into()).ok().flatten().map_or(uid.to_string(), |user| user.name)
            }
        };
        let mut variables = SlurmVariables::from([
            ("SLURM_JOB_USER", name),
            ("SLURM_JOB_UID", uid.to_string()),
            ("SLURM_JOB_GID", self.user.map_or_else(getegid, |user| user.gid).as_raw().to_string()),
        ]);
        let options = spec.cluster.as_deref().cloned().unwrap_or_default();
        let account = spec.account.as_ref().map_or("default", |account| account.as_str());
        let settings = [
            ("SLURM_JOB_ACCOUNT", options.account, account),
            ("SLURM_JOB_PARTITION", options.partition, "default"),
            ("SLURM_JOB_QOS", options.qos, "normal"),
        ];
        for (name, option, default) in settings {
            // A directive may list alternatives.
            let first = spec.env.get(name).unwrap_or(&option).split(',').find(|it| !it.is_empty());
            variables.insert(name, first.unwrap_or(default).to_owned());
        }
        variables
    }

    fn nodes(&self) -> SlurmVariables {
        let launch = &self.assignment.launch;
        let hosts = host_list::expand(&launch.hosts);
        let own = hosts.get(launch.node_rank as usize).cloned().unwrap_or_default();
        let mut variables = SlurmVariables::from([
            ("SLURM_JOB_NODELIST", launch.hosts.join(",")),
            ("SLURM_NODELIST", launch.hosts.join(",")),
            ("SLURM_JOB_NUM_NODES", launch.spec.nodes.to_string()),
            ("SLURM_NNODES", launch.spec.nodes.to_string()),
            ("SLURM_NODE_ALIASES", "(null)".into()),
            ("SLURM_NODEID", "0".into()),
            ("SLURMD_NODENAME", own.clone()),
            ("SLURM_TOPOLOGY_ADDR", own),
            ("SLURM_TOPOLOGY_ADDR_PATTERN", "node".into()),
        ]);
        let mut gpus = launch.gpus.clone();
        gpus.sort_unstable();
        let gpus: Vec<String> = gpus.iter().map(ToString::to_string).collect();
        // The agent's own `SLURM_JOB_GPUS` describes the first node of the allocation.
        let indexes = self.allocated("SLURM_STEP_GPUS").unwrap_or_else(|| gpus.join(","));
        variables.extend((!gpus.is_empty()).then_some(("SLURM_JOB_GPUS", indexes)));
        variables
    }

    fn cpus_and_tasks(&self) -> SlurmVariables {
        let cpus = self.cpus();
        let slots = self.task_slots(cpus);
        let mut variables = SlurmVariables::from([
            ("SLURM_TASKS_PER_NODE", fold_counts(&slots)),
            ("SLURM_CPUS_ON_NODE", cpus.to_string()),
            ("SLURM_JOB_CPUS_PER_NODE", fold_counts(&vec![cpus; slots.len()])),
        ]);
        if self.script.resources.is_some() {
            variables.extend(self.of_allocation(&["SLURM_JOB_CPUS_PER_NODE"]));
        }
        variables
    }

    /// The job's CPUs on this node.
    fn cpus(&self) -> u32 {
        let launch = &self.assignment.launch;
        let requested = launch.spec.needs.cpu_milli.div_ceil(1_000).max(1);
        let Some(resources) = self.script.resources else {
            let layout = self.script.layout(launch.spec.nodes);
            return requested.max(layout.get(launch.node_rank as usize).copied().unwrap_or(1));
        };
        if let Some(allocated) = self.allocated("SLURM_CPUS_ON_NODE") {
            return allocated.parse().unwrap_or(requested);
        }
        if !resources.is_exclusive {
            return requested;
        }
        let all = match &self.assignment.isolation {
            Some(plan) => plan.limits.cpu_milli / 1_000,
            None => thread::available_parallelism().map_or(0, |cpus| cpus.get() as u64),
        };
        u32::try_from(all).unwrap_or(u32::MAX).max(requested)
    }

    /// Slurm reports the tasks for which each node has room, which `srun` need not all start.
    fn task_slots(&self, cpus: u32) -> Vec<u32> {
        let script = self.script;
        let nodes = self.assignment.launch.spec.nodes;
        if script.resources.is_none() {
            return script.layout(nodes);
        }
        match (script.tasks_per_node, script.task_count(nodes)) {
            (0, Some(_)) => script.layout(nodes),
            (0, None) => vec![(cpus / script.cpus_per_task.max(1)).max(1); nodes as usize],
            (tasks, _) => vec![tasks; nodes as usize],
        }
    }

    fn memory(&self) -> SlurmVariables {
        let of_job =
            non_zero([("SLURM_MEM_PER_NODE", self.assignment.launch.spec.needs.memory_mib)]);
        let Some(resources) = self.script.resources else { return of_job };
        let named = non_zero([
            ("SLURM_MEM_PER_NODE", resources.memory_mib),
            ("SLURM_MEM_PER_CPU", resources.memory_per_cpu_mib),
            ("SLURM_MEM_PER_GPU", resources.memory_per_gpu_mib),
        ]);
        if !named.is_empty() {
            return named;
        }
        // The default in the spec does not limit these jobs. For all memory, Slurm sets nothing.
        if self.is_on_slurm() || resources.is_exclusive || resources.takes_all_memory {
            return self.of_allocation(&MEMORY);
        }
        of_job
    }

    fn counts(&self) -> SlurmVariables {
        let spec = &self.assignment.launch.spec;
        let resources = self.script.resources.unwrap_or_default();
        let tasks = self.script.task_count(spec.nodes).unwrap_or(0);
        non_zero([
            ("SLURM_NTASKS", tasks),
            ("SLURM_NPROCS", tasks),
            ("SLURM_NTASKS_PER_NODE", self.script.tasks_per_node),
            ("SLURM_NTASKS_PER_GPU", resources.tasks_per_gpu),
            ("SLURM_CPUS_PER_TASK", self.script.cpus_per_task),
            ("SLURM_CPUS_PER_GPU", resources.cpus_per_gpu),
            ("SLURM_OVERCOMMIT", resources.overcommits.into()),
            ("SLURM_GPUS_ON_NODE", spec.gpus_per_node.0),
            ("SLURM_RESTART_COUNT", self.assignment.epoch.0.saturating_sub(1)),
        ])
    }

    /// The attempt ends at its time limit or with its allocation, whichever is earlier.
    fn times(&self) -> SlurmVariables {
        let Assignment { launch, orders, allocation, .. } = self.assignment;
        let start = self.env.clock.wall();
        let limit = orders.time_limit.unwrap_or(launch.spec.time_limit);
        let stop_at = allocation.as_ref().and_then(|allocation| allocation.stop_at);
        let spans = [
            (limit > Millis::ZERO).then_some(limit),
            stop_at.map(|at| at.since(self.env.clock.now())),
        ];
        let end = spans.into_iter().flatten().min().map(|span| start.after(span));
        let times = [("SLURM_JOB_START_TIME", Some(start)), ("SLURM_JOB_END_TIME", end)];
        times
            .into_iter()
            .filter_map(|(name, at)| Some((name, (at?.0 / 1_000).to_string())))
            .collect()
    }

    fn array(&self) -> SlurmVariables {
        let indexes = self.script.indexes();
        let index = self.script.index(self.assignment.launch.array_index);
        let (Some(index), Some(first), Some(last)) = (index, indexes.first(), indexes.last())
        else {
            return SlurmVariables::new();
        };
        let step = indexes.get(1).map_or(1, |second| second - first);
        let is_regular = indexes.windows(2).all(|pair| pair[1] - pair[0] == step);
        SlurmVariables::from([
            ("SLURM_ARRAY_JOB_ID", self.script.first_number.to_string()),
            ("SLURM_ARRAY_TASK_ID", index.to_string()),
            ("SLURM_ARRAY_TASK_COUNT", indexes.len().to_string()),
            ("SLURM_ARRAY_TASK_MIN", first.to_string()),
            ("SLURM_ARRAY_TASK_MAX", last.to_string()),
            ("SLURM_ARRAY_TASK_STEP", if is_regular { step } else { 1 }.to_string()),
        ])
    }

    fn is_on_slurm(&self) -> bool {
        self.assignment.allocation.as_ref().is_some_and(|allocation| !allocation.is_pod)
    }

    /// The value that Slurm has given to the agent of a temporary node.
    fn allocated(&self, name: &str) -> Option<String> {
        env::var(name).ok().filter(|_| self.is_on_slurm())
    }

    fn of_allocation(&self, names: &[&'static str]) -> SlurmVariables {
        names.iter().filter_map(|name| Some((*name, self.allocated(name)?))).collect()
    }
}

fn non_zero(counts: impl IntoIterator<Item = (&'static str, u32)>) -> SlurmVariables {
    let given = counts.into_iter().filter(|(_, count)| *count > 0);
    given.map(|(name, count)| (name, count.to_string())).collect()
}
