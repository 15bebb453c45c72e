//! Converts a Slurm batch script to a job.

#[path = "script/directives.rs"]
pub(super) mod directives;
#[path = "script/notations.rs"]
pub(super) mod values;

use std::path::{self, Path};

use federation_client::documents::job_file::span;
use serde_json::{Value, json};
use specs::job::JobSpec;
use specs::jobfile::{API_VERSION, ENV_RESERVED, KIND};
use specs::unit::Millis;

use super::flags::JobFlags;
use super::script::{self, Script};
use crate::error::{Failure, Outcome};
use directives::Directives;
use values::{Export, GpuRequest, GpuUnit, MemoryRequest, MemoryUnit};

/// A script gets at least this long to set its trap before the signal for its time limit.
const SIGNAL_DELAY: Millis = Millis(2_000);

/// A script as a job.
pub(super) struct BatchJob {
    pub spec: JobSpec,
    /// Names the directives that have no effect; empty if there are none.
    pub remark: String,
}

/// The nodes of a job, and the resources of each.
#[derive(Debug, PartialEq, Eq)]
struct Shape {
    nodes: u64,
    gpus: u64,
    /// None if the script leaves them to the site.
    cpus: Option<u64>,
    memory_mib: Option<u64>,
}

/// `name` is the script's path as messages show it.
pub(super) fn to_job(name: &str, script: &Script, flags: &JobFlags) -> Outcome<BatchJob> {
    let mut directives = Directives::read(name, &script.text)?;
    let flags = flags.override_directives(&mut directives)?;
    directives.fit_signal();
    let shape = Shape::of(&directives).map_err(|why| Failure::usage(format!("{name}: {why}")))?;
    let file = job_file(script, &directives, &shape, flags.has_upload())?;
    let file = serde_json::from_value(file)
        .map_err(|error| Failure::internal(format!("cannot describe the job: {error}")))?;
    let mut spec = flags.convert(file).map_err(|error| match directives.line_of(error.path()) {
        Some(line) if flags.flag_for(error.path()).is_none() => {
            Failure::usage(format!("{name}:{line}: {}", error.reason())).with_hint(error.hint())
        }
        Some(_) | None => flags.explain(error),
    })?;
    export(&directives.export, &mut spec)?;
    spec.env.extend(directives.variables());
    script::preserve_environment(&mut spec);
    Ok(BatchJob { spec, remark: super::warnings::remark(&directives.ignored) })
}

impl Directives {
    /// The variables for the requests that the job has only as amounts per node.
    fn variables(&self) -> impl Iterator<Item = (String, String)> {
        let gpus = self.gpus.as_ref().filter(|gpus| matches!(gpus.per, GpuUnit::Task));
        let memory = self.memory.filter(|memory| matches!(memory.per, MemoryUnit::Cpu));
        let amounts = [
            ("SLURM_GPUS_PER_TASK", gpus.map(|it| it.count)),
            ("SLURM_MEM_PER_CPU", memory.map(|it| it.mib)),
        ];
        amounts.into_iter().filter_map(|(name, amount)| Some((name.into(), amount?.to_string())))
    }

    /// `sbatch` accepts a signal that is due at once, and one without a time limit.
    fn fit_signal(&mut self) {
        let Some(signal) = &mut self.signal else { return };
        match self.time_limit.filter(|limit| *limit > SIGNAL_DELAY) {
            Some(limit) => signal.before = signal.before.min(limit.minus(SIGNAL_DELAY)),
            None => {
                self.signal = None;
                self.ignored.push("--signal without --time".into());
            }
        }
    }
}

impl Shape {
    fn of(directives: &Directives) -> Result<Self, String> {
        let Directives { tasks, tasks_per_node, cpus_per_task, cpus_per_gpu, .. } = *directives;
        let needed = tasks.zip(tasks_per_node).map(|(tasks, most)| tasks.div_ceil(most));
        let nodes = directives.nodes.or(needed).unwrap_or(1).min(tasks.unwrap_or(u64::MAX));
        if needed.is_some_and(|needed| needed > nodes) {
            return Err(format!("--ntasks does not fit --ntasks-per-node on {nodes} nodes"));
        }
        let node_tasks = tasks.map(|tasks| tasks.div_ceil(nodes)).or(tasks_per_node);
        let gpus = match directives.gpus.as_ref() {
            None => 0,
            Some(GpuRequest { count, per: GpuUnit::Node, .. }) => *count,
            Some(GpuRequest { count, per: GpuUnit::Task, .. }) => count * node_tasks.unwrap_or(1),
            Some(GpuRequest { count, .. }) if count.is_multiple_of(nodes) => count / nodes,
            Some(GpuRequest { count, .. }) => {
                return Err(format!(
                    "--gpus: {count} cannot be divided evenly among {nodes} nodes"
                ));
            }
        };
        let of_tasks = (node_tasks.is_some() || cpus_per_task.is_some())
            .then(|| node_tasks.unwrap_or(1) * cpus_per_task.unwrap_or(1));
        let cpus =
            cpus_per_gpu.map(|cpus| cpus.saturating_mul(gpus)).filter(|it| *it > 0).max(of_tasks);
        let memory_mib = directives.memory.map(|MemoryRequest { mib, per }| match per {
            MemoryUnit::Node => mib,
            MemoryUnit::Cpu => mib.saturating_mul(cpus.unwrap_or(1)),
            MemoryUnit::Gpu => mib.saturating_mul(gpus),
        });
        Ok(Self { nodes, gpus, cpus, memory_mib: memory_mib.filter(|mib| *mib > 0) })
    }
}

fn job_file(
    script: &Script,
    directives: &Directives,
    shape: &Shape,
    has_upload: bool,
) -> Outcome<Value> {
    if has_upload && directives.workdir.is_some() {
        let failure = Failure::usage("--upload: the script names its own working directory");
        return Err(
            failure.with_hint("remove `#SBATCH --chdir`; the job starts in the uploaded folder")
        );
    }
    let submit_dir = if has_upload { String::new() } else { absolute(".")? };
    let workdir = directives.workdir.as_deref().map(absolute).transpose()?;
    let name = directives.name.as_ref().unwrap_or(&script.file_name);
    let array = directives.array.as_ref();
    let default_output = if array.is_some() { "slurm-%A_%a.out" } else { "slurm-%j.out" };
    let signal = directives.signal.as_ref();
    let model = directives.gpus.as_ref().and_then(|gpus| gpus.model.as_ref());
    Ok(json!({
        "apiVersion": API_VERSION,
        "kind": KIND,
        "metadata": { "name": script::job_name(name) },
        "spec": {
            "replicas": { "nodes": shape.nodes },
            "resources": {
                "gpus": { "count": shape.gpus, "model": model.filter(|_| shape.gpus > 0) },
                "cpus": shape.cpus,
                "memory": shape.memory_mib.map(|mib| format!("{mib}Mi")),
            },
            "array": {
                "count": array.map(|array| array.count),
                "maxRunning": array.and_then(|array| array.running_max),
            },
            "run": {
                "command": script.command(),
                "startsOn": "first",
                "workdir": workdir.unwrap_or_else(|| submit_dir.clone()),
                "stdout": directives.output.as_deref().unwrap_or(default_output),
                "stderr": directives.error.as_deref().unwrap_or_default(),
            },
            "time": {
                "limit": directives.time_limit.map(span),
                "signal": signal.map(|it| json!({ "name": it.name, "before": span(it.before) })),
            },
            "retry": { "max": directives.never_requeues.then_some(0) },
            "placement": { "spill": has_upload, "exclusive": directives.is_exclusive },
            "slurm": {
                "partition": directives.partition,
                "account": directives.account,
                "qos": directives.qos,
                "constraint": directives.constraint,
                "script": {
                    "jobName": name,
                    "submitDir": submit_dir,
                    "ntasks": directives.tasks,
                    "ntasksPerNode": directives.tasks_per_node,
                    "cpusPerTask": directives.cpus_per_task,
                    "array": array.map(|array| &array.text),
                    "append": directives.appends,
                    "signalScript": signal.is_some_and(|signal| signal.is_for_script),
                },
            },
        },
    }))
}

fn absolute(path: &str) -> Outcome<String> {
    let path = path::absolute(Path::new(path))
        .map_err(|error| Failure::usage(format!("cannot read the current directory: {error}")))?;
    let text = path.into_os_string().into_string();
    text.map_err(|_| Failure::usage("the path of the current directory is not valid UTF-8"))
}

/// Adds the exported variables. Those of `--env` have precedence.
fn export(export: &Export, spec: &mut JobSpec) -> Outcome<()> {
    for (name, value) in &export.variables {
        let value = value.clone().or_else(|| std::env::var(name).ok());
        if let Some(value) = value.filter(|_| !ENV_RESERVED.contains(&name.as_str()))
            && !spec.secrets.sets_variable(name)
        {
            spec.env.entry(name.clone()).or_insert(value);
        }
    }
    if export.copies_all {
        return super::exported_variables::export_all(spec);
    }
    spec.check().map_err(|error| Failure::usage(format!("--export: {}", error.reason)))
}

#[cfg(test)]
#[path = "script/tests.rs"]
mod tests;
