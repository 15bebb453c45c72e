//! Completes a request with the defaults of its job.
//!
//! The rules are those of Slurm 22.05. Where that release lets a value of the job override or
//! invalidate an option of the step, the option applies, and a note says so.

use std::collections::{BTreeMap, BTreeSet};

use specs::job::batch_script::BatchScript;

use super::binding::GpuBinding;
use super::placement::{FreeNode, StepDemand, TASKS_MAX, length};
use super::request::{StepRequest, TaskDistribution};

/// The job in which a step runs.
#[derive(Debug, Clone)]
pub struct StepJob {
    pub script: BatchScript,
    pub hosts: Vec<String>,
    /// The variables with which the job has started.
    pub variables: BTreeMap<String, String>,
}

/// The ranks of the nodes that `--nodelist` and `--exclude` name.
#[derive(Debug, Clone, Default)]
pub struct StepHosts {
    pub listed: Vec<u32>,
    pub excluded: Vec<u32>,
}

struct DemandBuilder<'a> {
    request: &'a StepRequest,
    job: &'a StepJob,
    idle: Vec<FreeNode>,
    demand: StepDemand,
}

impl StepJob {
    /// A step that does not fit the idle job is an error.
    pub fn demand(&self, request: &StepRequest, hosts: &StepHosts) -> Result<StepDemand, String> {
        let demand = StepDemand {
            packs: request.packs,
            overlaps: request.has("overlap"),
            ..StepDemand::default()
        };
        let mut builder = DemandBuilder { request, job: self, idle: self.idle_nodes(), demand };
        builder.set_nodes(hosts)?;
        builder.set_gpus();
        builder.set_tasks()?;
        if self.script.resources.is_none() {
            return Ok(StepDemand { overlaps: true, notes: Vec::new(), ..builder.demand });
        }
        builder.fit_gpus()?;
        builder.fit_cpus()?;
        builder.note_refusals();
        Ok(builder.demand)
    }

    pub(super) fn gpus_per_node(&self) -> u32 {
        self.variables.get("SLURM_GPUS_ON_NODE").and_then(|count| count.parse().ok()).unwrap_or(0)
    }

    pub(super) fn idle_nodes(&self) -> Vec<FreeNode> {
        let folded = self.variables.get("SLURM_JOB_CPUS_PER_NODE").map_or("", String::as_str);
        let mut counts = folded.split(',').flat_map(|run| {
            let (count, times) = run.trim_end_matches(')').split_once("(x").unwrap_or((run, "1"));
            std::iter::repeat_n(count.parse().unwrap_or(1), times.parse().unwrap_or(1))
        });
        let nodes = (0..length(&self.hosts)).map(|rank| {
            let cpus = counts.next().unwrap_or(1);
            FreeNode {
                rank,
                job_cpus: cpus,
                cpus,
                gpus: (0..self.gpus_per_node()).collect(),
                steps: 0,
            }
        });
        nodes.collect()
    }
}

impl DemandBuilder<'_> {
    fn note(&mut self, here: &str, in_slurm: &str) {
        self.demand.notes.push(format!("{here}; Slurm 22.05 {in_slurm}"));
    }

    fn fits(&self) -> bool {
        self.demand.place(&self.idle).is_some()
    }

    fn set_nodes(&mut self, hosts: &StepHosts) -> Result<(), String> {
        let StepRequest { explicit, inherited, first_node, .. } = self.request;
        let all = length(&self.job.hosts);
        let mut usable: BTreeSet<u32> = (*first_node..all).collect();
        usable.retain(|rank| !hosts.excluded.contains(rank));
        let listed: BTreeSet<u32> = hosts.listed.iter().copied().collect();
        if !listed.is_subset(&usable) {
            return Err("--exclude or --relative rules out a node of --nodelist".into());
        }
        self.demand.optional = usable.difference(&listed).copied().collect();
        self.demand.required = listed.into_iter().collect();
        let named = length(&self.demand.required);
        let usable = named + length(&self.demand.optional);
        let of_job = inherited.nodes.as_ref().map_or(all, |range| *range.end());
        let default = if named > 0 { named } else { of_job.min(usable).max(1) };
        let mut range = explicit.nodes.clone().unwrap_or(default..=default);
        if named > 0 && self.request.distribution == Some(TaskDistribution::Arbitrary) {
            self.demand.task_nodes.clone_from(&hosts.listed);
            range = named..=named;
        } else if self.job.script.resources.is_none() {
            let filled = explicit
                .tasks
                .zip(explicit.tasks_per_node)
                .filter(|_| explicit.nodes.is_none() && named == 0);
            let nodes =
                filled.map_or(named.max(*range.start()), |(tasks, most)| tasks.div_ceil(most));
            range = nodes..=nodes;
        } else if explicit.nodes.is_none() && default < of_job.min(explicit.tasks.unwrap_or(all)) {
            self.note(
                "the step has only the nodes that its options select",
                "needs --nodes for that",
            );
        }
        // Slurm first drops the nodes that would have no task.
        if *range.start() > usable
            && let Some(tasks) =
                explicit.tasks.or(inherited.tasks).filter(|it| (1..=usable).contains(it))
            && self.job.script.resources.is_some()
        {
            range = tasks..=tasks;
        }
        if *range.start() > usable {
            return Err(format!(
                "the step needs {} nodes, and the job has {usable} for it",
                range.start()
            ));
        }
        let is_flexible = self.request.packs && explicit.nodes.is_none();
        self.demand.nodes_min = if is_flexible { 1 } else { *range.start() };
        self.demand.nodes_max = usable.min(*range.end());
        if self.request.has("relative") {
            self.demand.optional.truncate(self.demand.nodes_max as usize);
        }
        Ok(())
    }

    /// A number for each node has precedence over one for each task, and that over a total.
    fn set_gpus(&mut self) {
        let StepRequest { explicit, inherited, .. } = self.request;
        let Some(resources) = self.job.script.resources else { return };
        if [explicit.gpus, explicit.gpus_per_task].contains(&Some(0)) {
            return;
        }
        let mut per_node = explicit.gpus_per_node.or(inherited.gpus_per_node);
        if let Some(total) = explicit.gpus.filter(|_| explicit.gpus_per_node.is_none())
            && per_node
                .take()
                .is_some_and(|each| each.saturating_mul(self.demand.nodes_max) != total)
        {
            self.note("--gpus replaces the job's --gpus-per-node", "keeps the latter");
        }
        let of_tasks =
            explicit.tasks.zip(explicit.tasks_per_gpu).map(|(tasks, each)| tasks.div_ceil(each));
        if let Some(count) = per_node {
            self.demand.gpus_per_node = count;
        } else if let Some(count) = explicit.gpus_per_task.or(inherited.gpus_per_task) {
            self.demand.gpus_per_task = count;
        } else if let Some(count) = explicit.gpus.or(of_tasks).or(inherited.gpus) {
            self.demand.gpus = count;
        } else if resources.gpus_per_node > 0 {
            self.demand.gpus_per_node = resources.gpus_per_node.min(self.job.gpus_per_node());
        } else if resources.is_exclusive
            && explicit.tasks_per_gpu.or(inherited.tasks_per_gpu).is_none()
        {
            self.demand.sees_all_gpus = true;
            if self.job.gpus_per_node() > 0 {
                self.note(
                    "the tasks see all GPUs of the exclusive job",
                    "assigns none without --gres",
                );
            }
        } else {
            self.demand.gpus_per_node = self.job.gpus_per_node();
        }
    }

    fn set_tasks(&mut self) -> Result<(), String> {
        let StepRequest { explicit, inherited, .. } = self.request;
        let listed = Some(length(&self.demand.task_nodes)).filter(|count| *count > 0);
        let tasks = explicit.tasks.or(listed).unwrap_or_else(|| self.default_tasks());
        if tasks > TASKS_MAX {
            return Err(format!("a step has at most {TASKS_MAX} tasks"));
        }
        if let Some(listed) = listed {
            if listed < tasks {
                return Err(format!(
                    "--distribution=arbitrary needs {tasks} host names, and the list has {listed}"
                ));
            }
            self.demand.task_nodes.truncate(tasks as usize);
            self.demand.required.retain(|rank| self.demand.task_nodes.contains(rank));
        }
        if explicit.tasks.is_some() && self.tasks_of_gpus(1).is_some_and(|more| more > tasks) {
            self.note("--ntasks has precedence over --ntasks-per-gpu", "starts more tasks");
        }
        if explicit.tasks_per_node.is_some() && self.tasks_of_gpus(1).is_some() {
            self.note("--ntasks-per-node has precedence over --ntasks-per-gpu", "refuses the step");
        }
        let demand = &mut self.demand;
        demand.tasks = tasks;
        demand.nodes_max = demand.nodes_max.min(listed.map_or(tasks, |_| length(&demand.required)));
        demand.nodes_min = demand.nodes_min.min(demand.nodes_max);
        if length(&demand.required) > demand.nodes_max {
            demand.optional = std::mem::take(&mut demand.required);
        }
        let nodes = demand.nodes_max;
        let most =
            explicit.tasks_per_node.or(inherited.tasks_per_node).filter(|_| listed.is_none());
        demand.node_tasks_max =
            most.filter(|most| most.saturating_mul(nodes) >= tasks).unwrap_or(tasks);
        if explicit.tasks_per_node.is_some_and(|most| most.saturating_mul(nodes) < tasks) {
            let problem = format!("{tasks} tasks do not fit --ntasks-per-node on {nodes} nodes");
            if self.job.script.resources.is_none() {
                return Err(problem);
            }
            demand.notes.push(format!("{problem}, so that option is ignored"));
        }
        Ok(())
    }

    /// The tasks that `--ntasks-per-gpu` asks for on so many nodes.
    fn tasks_of_gpus(&self, nodes: u32) -> Option<u32> {
        let each = self.request.explicit.tasks_per_gpu.or(self.request.inherited.tasks_per_gpu)?;
        let gpus = self.demand.gpus.max(self.demand.gpus_per_node.saturating_mul(nodes));
        Some(gpus.saturating_mul(each)).filter(|tasks| *tasks > 0)
    }

    fn default_tasks(&mut self) -> u32 {
        let StepRequest { explicit, inherited, .. } = self.request;
        let nodes = self.demand.nodes_max;
        let is_partial = nodes < length(&self.job.hosts) || inherited.tasks.is_none();
        if let Some(each) =
            explicit.tasks_per_node.or(inherited.tasks_per_node.filter(|_| is_partial))
        {
            let tasks = each.saturating_mul(nodes);
            if let Some(of_job) = inherited.tasks.filter(|of_job| *of_job != tasks) {
                // The option is only a maximum if the GPUs do not suffice for it.
                if each.saturating_mul(self.demand.gpus_per_task) > self.job.gpus_per_node() {
                    return of_job;
                }
                self.note(
                    &format!("--ntasks-per-node gives the step {tasks} tasks"),
                    &format!("asks for the job's {of_job}"),
                );
            }
            return tasks;
        }
        if let Some(tasks) = inherited.tasks.filter(|_| explicit.tasks_per_gpu.is_none()) {
            return tasks.max(self.tasks_of_gpus(1).unwrap_or(0));
        }
        let of_total = explicit.gpus.and_then(|total| total.checked_div(self.demand.gpus_per_task));
        let of_cpus = explicit
            .cpus_per_task
            .map(|each| self.idle.iter().take(nodes as usize).map(|node| node.cpus / each).sum());
        self.tasks_of_gpus(nodes).or(of_total).or(of_cpus).unwrap_or(nodes).max(nodes)
    }

    fn fit_gpus(&mut self) -> Result<(), String> {
        let StepRequest { explicit, inherited, .. } = self.request;
        let is_unbound = self.request.binding == Some(GpuBinding::None);
        if is_unbound && self.job.gpus_per_node() > 0 {
            self.note(
                "with --gpu-bind=none, CUDA_VISIBLE_DEVICES lists the step's GPUs",
                "unsets it",
            );
        }
        if is_unbound && self.demand.overlaps {
            self.demand.sees_all_gpus = true;
            self.demand.gpus = 0;
            self.demand.gpus_per_node = 0;
            self.demand.gpus_per_task = 0;
            return Ok(());
        }
        let StepDemand { nodes_min, nodes_max, tasks, .. } = self.demand;
        let each = self.job.gpus_per_node();
        let available = each.saturating_mul(nodes_max);
        if explicit.gpus.is_none() && inherited.gpus.is_some_and(|total| total > available) {
            self.demand.gpus = self.demand.gpus.min(available);
            self.note("the step's nodes have fewer GPUs than the job's --gpus", "refuses the step");
        }
        if let Some(total) = explicit.gpus.filter(|total| (1..nodes_min).contains(total)) {
            return Err(format!(
                "--gpus={total} is less than one GPU for each of {nodes_min} nodes; set --nodes"
            ));
        }
        if self.demand.gpus > 0 {
            self.demand.gpus = self.demand.gpus.max(nodes_min);
            self.demand.nodes_max = nodes_max.min(self.demand.gpus);
        }
        // Launchers start the same number of processes on each node.
        let is_even = nodes_min == nodes_max && self.demand.gpus.is_multiple_of(nodes_max);
        if is_even && explicit.gpus.is_none() {
            self.demand.gpus_per_node += std::mem::take(&mut self.demand.gpus) / nodes_max;
        }
        let per_task = explicit.gpus_per_task.unwrap_or(self.demand.gpus_per_task);
        let of_nodes = self.demand.gpus_per_node.saturating_mul(nodes_min);
        let needed = explicit
            .gpus
            .unwrap_or(self.demand.gpus)
            .max(of_nodes)
            .max(per_task.saturating_mul(tasks));
        if needed > available || !self.fits() {
            return Err(format!(
                "the step can never start: its {tasks} tasks need {needed} GPUs on {nodes_max} nodes, \
                 and the job has {each} on each node; ask for fewer tasks or GPUs"
            ));
        }
        if inherited.gpus_per_task.is_some_and(|of_job| per_task > of_job) {
            self.note("--gpus-per-task exceeds that of the job", "refuses the step");
        }
        Ok(())
    }

    /// Notes the harmless combinations for which Slurm starts no step.
    fn note_refusals(&mut self) {
        let StepRequest { explicit, inherited, .. } = self.request;
        let gpu_options =
            [inherited.cpus_per_gpu, explicit.gpus, explicit.gpus_per_node, explicit.gpus_per_task];
        if self.job.gpus_per_node() == 0 && gpu_options.into_iter().flatten().any(|it| it > 0) {
            self.note("options for GPUs have no effect in a job without GPUs", "refuses the step");
        }
        if self.request.has("overcommit") && self.request.has("exclusive") {
            self.note(
                "--overcommit applies despite --exclusive",
                "refuses the step if it lacks CPUs",
            );
        }
    }

    fn fit_cpus(&mut self) -> Result<(), String> {
        let request = self.request;
        let StepRequest { explicit, inherited, .. } = request;
        let names_cpus = explicit.cpus_per_task.or(explicit.cpus_per_gpu).is_some();
        self.demand.is_exact = (names_cpus || request.has("exact") || request.has("exclusive"))
            && !request.has("whole");
        self.demand.overcommits = request.has("overcommit");
        self.demand.cpus_per_gpu = explicit.cpus_per_gpu.unwrap_or(0);
        self.demand.cpus_per_task = inherited.cpus_per_task.unwrap_or(1);
        if self.demand.is_exact && !names_cpus && self.demand.cpus_per_task > 1 && self.fits() {
            self.note("each task takes the job's --cpus-per-task", "gives it one CPU");
            return Ok(());
        }
        let of_gpus =
            inherited.cpus_per_gpu.zip(explicit.gpus_per_task.or(inherited.gpus_per_task));
        if let Some((cpus, gpus)) = of_gpus.filter(|_| self.demand.is_exact && !names_cpus) {
            self.demand.cpus_per_task = cpus.saturating_mul(gpus).max(1);
            if self.fits() {
                return Ok(());
            }
        }
        self.demand.cpus_per_task = explicit.cpus_per_task.unwrap_or(1);
        if self.fits() {
            return Ok(());
        }
        let StepDemand { tasks, cpus_per_task, nodes_max, .. } = self.demand;
        // Many clusters give a job more CPUs than it names, and their scripts rely on that.
        if self.job.script.cpus_per_task == 0 || self.demand.overlaps {
            self.demand.overcommits = true;
            self.note(
                "the step needs more CPUs than the job has, so its tasks share them",
                "refuses the step",
            );
            return Ok(());
        }
        let each = self.idle.first().map_or(0, |node| node.cpus);
        Err(format!(
            "the step can never start: its {tasks} tasks need {cpus_per_task} CPUs each on {nodes_max} \
             nodes, and the job has at most {each} on each node; ask for less, or add --overcommit"
        ))
    }
}
