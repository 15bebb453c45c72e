//! The options and the script with which a request is submitted.

use std::path::Path;

use gpu_agent_attempts::cache::input_cache::options::InputCacheOptions;

use gpu_agent_attempts::slurm::cluster_tasks;
use specs::gpu::BurnInTier;
use specs::shell::single_quoted;
use specs::unit::Millis;
use specs::wire::engine::{RequestOrder, node_name_prefix};

use super::SlurmOptions;
use super::partition::Partition;
use crate::{RequestNames, gpu_arguments};

const QUICK_BURN_INS_PER_MINUTE: u64 = 4;
const FULL_BURN_IN_MINUTES: u64 = 2;

pub(super) struct BatchRequest<'a> {
    pub options: &'a SlurmOptions,
    pub names: &'a RequestNames,
    pub order: &'a RequestOrder,
}

impl BatchRequest<'_> {
    /// Later options override earlier ones.
    pub(super) fn sbatch_options(&self, partition: &Partition, excluded: &[String]) -> Vec<String> {
        let shape = self.order.shape;
        let mut options = vec!["--output=/dev/null".to_owned(), "--chdir=/".to_owned()];
        options.extend(self.options.sbatch_options.iter().cloned());
        options
            .extend(["--parsable", "--no-requeue", "--no-kill", "--export=ALL"].map(str::to_owned));
        options.push(format!("--job-name={}", self.names.name(self.order.request)));
        options.push(format!("--partition={}", self.options.partition));
        options.extend(self.step_options());
        options.extend(self.options.gres_option(shape.gpus_per_node.0));
        options.extend(self.memory_option().filter(|_| !partition.lacks_memory));
        // Tasks leave the partition's DefCpuPerGPU in effect. Slurm 22.05 ignores --mincpus with GPUs.
        if shape.deferred.has_default_cpus && shape.cpu_milli > 0 {
            options.push(format!("--ntasks-per-node={}", shape.cpu_milli.div_ceil(1_000)));
        }
        options.extend(partition.federated_as.as_ref().map(|name| format!("--clusters={name}")));
        options.extend(self.minutes().map(|minutes| format!("--time={minutes}")));
        options.extend(shape.is_exclusive.then(|| "--exclusive".to_owned()));
        options.extend(self.job_options(excluded));
        options
    }

    fn memory_option(&self) -> Option<String> {
        let shape = self.order.shape;
        if shape.deferred.takes_all_memory {
            return Some("--mem=0".into());
        }
        let is_named = shape.memory_mib > 0 && !shape.deferred.has_default_memory;
        is_named.then(|| format!("--mem={}M", shape.memory_mib))
    }

    /// Slurm reads only the last `--exclude`, so it has the machines of the site, the operator and
    /// the job.
    fn job_options(&self, excluded: &[String]) -> Vec<String> {
        let mut job = self.order.options.as_deref().cloned().unwrap_or_default();
        let mut excluded = excluded.to_vec();
        excluded.extend(super::sbatch_options::excluded(&self.options.sbatch_options));
        excluded.extend(job.passed.remove("exclude").filter(|list| !list.is_empty()));
        let named = [
            ("exclude", excluded.join(",")),
            ("account", job.account),
            ("qos", job.qos),
            ("constraint", job.constraint),
        ];
        let given = named.into_iter().filter(|(_, value)| !value.is_empty());
        let mut options: Vec<String> =
            given.map(|(name, value)| format!("--{name}={value}")).collect();
        // Slurm also reads only the last `--gres`.
        if let Some(gpus) = self.options.gres_option(self.order.shape.gpus_per_node.0)
            && let Some(others) = job.passed.remove("gres")
        {
            options.push(format!("{gpus},{others}"));
        }
        for (name, value) in job.passed {
            // Any other option without `=` would take the next one as its value.
            let is_switch = name == "contiguous";
            options.push(if is_switch { format!("--{name}") } else { format!("--{name}={value}") });
        }
        options
    }

    /// The agents run in a step, because Slurm warns only steps of a preemption. The token is in the
    /// script, which is private to its owner, and in no argument list.
    pub(super) fn script(&self, kill_wait: Option<Millis>, program: &Path) -> String {
        let order = self.order;
        let mut words = vec!["srun".to_owned()];
        words.extend(self.step_options());
        words.push(format!("--ntasks={}", order.shape.nodes));
        let step = [
            "--whole",
            "--no-kill",
            "--kill-on-bad-exit=0",
            "--wait=0",
            "--mpi=none",
            "--export=ALL",
        ];
        words.extend(step.map(str::to_owned));
        words.extend([
            program.to_string_lossy().into_owned(),
            "engine".into(),
            "slurm-node".into(),
        ]);
        words
            .push(format!("--name-prefix={}", node_name_prefix(&self.names.engine, order.request)));
        let stem =
            self.options.shared_dir.as_ref().map(|it| it.join(self.names.name(order.request)));
        words.extend(stem.map(|stem| format!("--shared-stem={}", stem.display())));
        // The next guest could read what the cache of a common user keeps.
        let has_common_user = order.user.is_none() && self.options.guest_user.is_some();
        if let Some(directory) = &self.options.shared_dir
            && let Some(bytes) = self.options.input_cache_bytes
            && !has_common_user
        {
            words.extend(InputCacheOptions::arguments(directory, bytes));
        }
        words.extend(kill_wait.map(|wait| format!("--kill-wait-millis={}", wait.0)));
        words.extend(gpu_arguments(order, self.options.declared.as_ref()));
        let command: Vec<String> = words.iter().map(|word| single_quoted(word)).collect();
        let token = single_quoted(order.token.as_deref().unwrap_or_default());
        let limit = self.minutes().map_or("UNLIMITED".into(), |minutes| format!("{minutes}:00"));
        let shell = cluster_tasks::start_shell_lines();
        format!(
            "#!/bin/sh\n\
             {shell}\n\
             left=$(squeue --noheader --jobs=\"$SLURM_JOB_ID\" --format=%L) || left={limit}\n\
             export SPILLWAY_ENROL_TOKEN={token}\n\
             exec {} --time-left=\"$left\"\n",
            command.join(" ")
        )
    }

    /// One task on each node, which has all of the request's CPUs.
    fn step_options(&self) -> Vec<String> {
        let shape = self.order.shape;
        let mut options =
            vec![format!("--nodes={}", shape.nodes), "--ntasks-per-node=1".to_owned()];
        let cpus = shape.cpu_milli.div_ceil(1_000);
        let is_named = cpus > 0 && !shape.deferred.has_default_cpus;
        options.extend(is_named.then(|| format!("--cpus-per-task={cpus}")));
        options
    }

    /// No margin is added, because users ask for exactly the partition's maximum. But an allocation
    /// must not expire during its burn-in, which tests one GPU after the other.
    fn minutes(&self) -> Option<u64> {
        let shape = self.order.shape;
        let minutes = Some(shape.time_limit.0.div_ceil(60_000)).filter(|minutes| *minutes > 0)?;
        let gpus = u64::from(shape.gpus_per_node.0);
        Some(match self.order.burn_in {
            None => minutes,
            Some(BurnInTier::T1) => minutes.max(1 + gpus.div_ceil(QUICK_BURN_INS_PER_MINUTE)),
            Some(_) => minutes + gpus * FULL_BURN_IN_MINUTES,
        })
    }
}
