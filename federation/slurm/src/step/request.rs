//! Reads the options and the input variables of `srun`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use specs::unit::Millis;

use super::binding::GpuBinding;
use crate::getopt::{Given, Parsed};
use crate::options::{self, Program, Treatment};
use crate::values::{self, Export};

/// These options have no effect in a job whose steps share all resources.
const RESOURCE_OPTIONS: &str = "cpus-per-gpu cpus-per-task distribution exact exclusive gpu-bind \
    gpus gpus-per-node gpus-per-task gres job-name jobid ntasks-per-gpu tres-bind tres-per-task";
/// Such a job reads only these input variables.
const BASIC_VARIABLES: [&str; 4] =
    ["SLURM_KILL_BAD_EXIT", "SLURM_NTASKS", "SLURM_NTASKS_PER_NODE", "SLURM_WAIT"];
const LIMITS: &str = "ALL NONE AS CORE CPU DATA FSIZE MEMLOCK NOFILE NPROC RSS STACK";

/// What one call of `srun` asks for.
#[derive(Debug, Clone, Default)]
pub struct StepRequest {
    /// All options in rising precedence, those of the input variables first.
    pub given: Vec<Given>,
    /// The command consists of this many words at the end of the command line.
    pub command_words: usize,
    pub export: Export,
    pub appends: Option<bool>,
    /// The first task that fails ends the others.
    pub kills_on_failure: bool,
    /// The other tasks are killed this long after the first has ended.
    pub exit_wait: Option<Millis>,
    /// The step waits at most this long for resources.
    pub start_wait: Option<Millis>,
    pub time_limit: Option<Millis>,
    pub(super) inherited: StepAmounts,
    pub(super) explicit: StepAmounts,
    pub(super) first_node: u32,
    pub(super) binding: Option<GpuBinding>,
    pub(super) distribution: Option<TaskDistribution>,
    pub(super) packs: bool,
}

/// The amounts from one source: the input variables or the command line.
#[derive(Debug, Clone, Default)]
pub(super) struct StepAmounts {
    pub nodes: Option<RangeInclusive<u32>>,
    pub tasks: Option<u32>,
    pub tasks_per_node: Option<u32>,
    pub tasks_per_gpu: Option<u32>,
    pub cpus_per_task: Option<u32>,
    pub gpus: Option<u32>,
    pub gpus_per_node: Option<u32>,
    pub gpus_per_task: Option<u32>,
    pub cpus_per_gpu: Option<u32>,
}

/// The order in which ranks are assigned to nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TaskDistribution {
    Block,
    Cyclic,
    /// The size is zero until `SLURM_DIST_PLANESIZE` has been read.
    Plane(u32),
    Arbitrary,
}

/// Checks the value of one option.
pub fn check(option: &Given) -> Result<(), String> {
    StepRequest::default().apply(option)
}

impl StepRequest {
    pub fn read(words: &[String], variables: &BTreeMap<String, String>) -> Result<Self, String> {
        Self::combine(options::parse(Program::Srun, words), variables)
    }

    /// Reads the request in a job without `resources`.
    pub fn read_without_resources(
        words: &[String],
        variables: &BTreeMap<String, String>,
    ) -> Result<Self, String> {
        let mut parsed = options::parse(Program::Srun, words);
        parsed.options.retain(|given| !RESOURCE_OPTIONS.split(' ').any(|name| name == given.name));
        let mut variables = variables.clone();
        variables.retain(|name, _| BASIC_VARIABLES.contains(&name.as_str()));
        Self::combine(parsed, &variables)
    }

    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.given.iter().any(|given| given.name == name)
    }

    #[must_use]
    pub fn value(&self, name: &str) -> Option<&str> {
        self.given.iter().rfind(|given| given.name == name)?.value.as_deref()
    }

    fn combine(parsed: Parsed, variables: &BTreeMap<String, String>) -> Result<Self, String> {
        if !parsed.errors.is_empty() {
            return Err(parsed.errors.join("; "));
        }
        if parsed.operands.iter().any(|word| word == ":") {
            return Err(
                "heterogeneous steps are not supported; start each component with its own srun"
                    .into(),
            );
        }
        let mut request = Self { command_words: parsed.operands.len(), ..Self::default() };
        for (variable, given) in options::with_variable_names(Program::Srun, variables) {
            request.add(given).map_err(|why| format!("{variable}, which sets {why}"))?;
        }
        request.inherited = std::mem::take(&mut request.explicit);
        // The job never sets this variable, so it counts as an option of the step.
        if variables.get("SRUN_CPUS_PER_TASK").is_some_and(|value| !value.is_empty()) {
            request.explicit.cpus_per_task = request.inherited.cpus_per_task;
        }
        let has_hostfile = variables.get("SLURM_HOSTFILE").is_some_and(|path| !path.is_empty());
        for given in parsed.options {
            request.add(given)?;
        }
        if has_hostfile && !request.has("nodelist") && !request.has("nodefile") {
            request.distribution = Some(TaskDistribution::Arbitrary);
            request
                .add(Given { name: "nodefile", value: variables.get("SLURM_HOSTFILE").cloned() })?;
        }
        if let Some(TaskDistribution::Plane(size @ 0)) = &mut request.distribution {
            let text = variables.get("SLURM_DIST_PLANESIZE");
            *size = values::count(text.ok_or("--distribution: give the size, as in `plane=2`")?)?;
        }
        Ok(request)
    }

    fn add(&mut self, given: Given) -> Result<(), String> {
        let name = given.name;
        if let Treatment::Refused(advice) = options::treatment(Program::Srun, name) {
            return Err(format!("--{name}: the option is not supported; {advice}"));
        }
        self.apply(&given).map_err(|why| format!("--{name}: {why}"))?;
        self.given.push(given);
        Ok(())
    }

    fn apply(&mut self, given: &Given) -> Result<(), String> {
        let text = given.text();
        match given.name {
            "distribution" => self.set_distribution(&text.to_ascii_lowercase())?,
            "export" => self.export = text.parse()?,
            "gpu-bind" => self.binding = Some(text.parse()?),
            "immediate" => self.start_wait = seconds(given.value.as_deref().unwrap_or("1"))?,
            "kill-on-bad-exit" => self.kills_on_failure = text != "0",
            "open-mode" => self.appends = Some(values::appends(text)?),
            "propagate" => check_limits(text)?,
            "relative" => self.first_node = values::number(text)?,
            "time" => self.time_limit = values::time_limit(text)?,
            "tres-bind" => {
                if let Some(binding) = text.split('+').find_map(values::gpu_entry) {
                    self.binding = Some(binding.parse()?);
                }
            }
            "wait" => self.exit_wait = seconds(text)?,
            name => self.explicit.set(name, text)?,
        }
        Ok(())
    }

    fn set_distribution(&mut self, text: &str) -> Result<(), String> {
        self.packs = text.split(',').any(|part| part == "pack");
        let method = text.split([':', ',']).next().unwrap_or_default();
        self.distribution = Some(match method.split_once('=').unwrap_or((method, "")) {
            ("block" | "*" | "pack" | "nopack", "") => TaskDistribution::Block,
            ("cyclic", "") => TaskDistribution::Cyclic,
            ("arbitrary" | "hostfile", "") => TaskDistribution::Arbitrary,
            ("plane", "") => TaskDistribution::Plane(0),
            ("plane", size) => TaskDistribution::Plane(values::count(size)?),
            _ => return Err(format!("`{method}` is not block, cyclic, plane=SIZE or arbitrary")),
        });
        Ok(())
    }

    /// The binding that is given, or else the one that the amounts imply.
    pub(super) fn gpu_binding(&self) -> GpuBinding {
        let implied = [&self.explicit, &self.inherited].into_iter().find_map(|amounts| {
            let per_task = amounts.gpus_per_task.filter(|count| *count > 0);
            per_task.map(GpuBinding::PerTask).or(amounts.tasks_per_gpu.map(GpuBinding::Single))
        });
        self.binding.clone().or(implied).unwrap_or(GpuBinding::None)
    }
}

impl StepAmounts {
    fn set(&mut self, option: &str, text: &str) -> Result<(), String> {
        match option {
            "cpus-per-gpu" => self.cpus_per_gpu = Some(values::count(text)?),
            "cpus-per-task" => self.cpus_per_task = Some(values::count(text)?),
            "gpus" => self.gpus = Some(values::gpus(text)?.count),
            "gpus-per-node" => self.gpus_per_node = Some(values::gpus(text)?.count),
            "gpus-per-task" => self.gpus_per_task = Some(values::gpus(text)?.count),
            "gres" if names_gpus(text) || text.eq_ignore_ascii_case("none") => {
                self.gpus_per_node = Some(values::gres(text)?.count);
            }
            "nodes" => self.nodes = Some(values::node_range(text)?),
            "ntasks" => self.tasks = Some(values::count(text)?),
            "ntasks-per-gpu" => self.tasks_per_gpu = Some(values::count(text)?),
            "ntasks-per-node" => self.tasks_per_node = Some(values::count(text)?),
            "tres-per-task" => {
                for entry in text.split(',') {
                    if let Some(("cpu", count)) = entry.split_once([':', '=']) {
                        self.set("cpus-per-task", count)?;
                    } else if let Some(gpus) = values::gpu_entry(entry) {
                        self.set("gpus-per-task", &gpus.replace('=', ":"))?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

fn names_gpus(list: &str) -> bool {
    list.split(',').any(|entry| values::gpu_entry(entry).is_some())
}

/// Zero means no limit.
fn seconds(text: &str) -> Result<Option<Millis>, String> {
    let seconds = values::number(text)?;
    Ok((seconds > 0).then_some(Millis(u64::from(seconds) * 1_000)))
}

fn check_limits(list: &str) -> Result<(), String> {
    for name in list.split_terminator(',') {
        if !LIMITS.split(' ').any(|limit| limit.eq_ignore_ascii_case(name)) {
            return Err(format!("`{name}` is not one of {LIMITS}"));
        }
    }
    Ok(())
}
