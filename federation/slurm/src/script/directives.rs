//! Reads the `#SBATCH` lines of a script. As with `sbatch`, they end at the first command, and the
//! last occurrence of an option counts.

use std::collections::BTreeMap;

use specs::jobfile::Path;
use specs::unit::Millis;

use super::values::{
    self, ArrayIndexes, Export, GpuRequest, GpuUnit, MemoryRequest, MemoryUnit, SignalRequest,
};
use crate::error::{Failure, Outcome};

const MARK: &str = "#SBATCH";

/// An option of `sbatch`.
struct Directive {
    name: &'static str,
    letter: Option<char>,
    has_value: bool,
    /// The field of a job file that it sets.
    field: &'static str,
}

const fn valued(name: &'static str, letter: Option<char>, field: &'static str) -> Directive {
    Directive { name, letter, has_value: true, field }
}

const fn switch(name: &'static str, field: &'static str) -> Directive {
    Directive { name, letter: None, has_value: false, field }
}

const DIRECTIVES: &[Directive] = &[
    valued("account", Some('A'), "spec.slurm.account"),
    valued("array", Some('a'), "spec.array"),
    valued("chdir", Some('D'), "spec.run.workdir"),
    valued("constraint", Some('C'), "spec.slurm.constraint"),
    valued("cpus-per-gpu", None, "spec.resources.cpus"),
    valued("cpus-per-task", Some('c'), "spec.resources.cpus"),
    valued("error", Some('e'), "spec.run.stderr"),
    switch("exclusive", "spec.placement.exclusive"),
    valued("export", None, "spec.run.env"),
    valued("gpus", Some('G'), "spec.resources.gpus"),
    valued("gpus-per-node", None, "spec.resources.gpus"),
    valued("gpus-per-task", None, "spec.resources.gpus"),
    valued("gres", None, "spec.resources.gpus"),
    valued("job-name", Some('J'), "spec.slurm.script.jobName"),
    valued("mail-type", None, ""),
    valued("mail-user", None, ""),
    valued("mem", None, "spec.resources.memory"),
    valued("mem-per-cpu", None, "spec.resources.memory"),
    valued("mem-per-gpu", None, "spec.resources.memory"),
    switch("no-requeue", ""),
    valued("nodes", Some('N'), "spec.replicas.nodes"),
    valued("ntasks", Some('n'), "spec.slurm.script.ntasks"),
    valued("ntasks-per-node", None, "spec.slurm.script.ntasks"),
    valued("open-mode", None, ""),
    valued("output", Some('o'), "spec.run.stdout"),
    valued("partition", Some('p'), "spec.slurm.partition"),
    valued("qos", Some('q'), "spec.slurm.qos"),
    switch("requeue", ""),
    valued("signal", None, "spec.time.signal"),
    valued("tasks-per-node", None, "spec.slurm.script.ntasks"),
    valued("time", Some('t'), "spec.time.limit"),
    valued("wait-all-nodes", None, ""),
];

/// What to use in place of options that are not supported.
const REPLACEMENTS: &[(&[&str], &str)] = &[
    (&["--dependency", "-d"], "remove it, and submit with `federation job run --after JOB`"),
    (&["--wait", "-W"], "remove it, and submit with `federation job run --wait`"),
    (&["--reservation"], "remove it, and submit with `federation job run --reservation NAME`"),
    (&["--nice", "--priority"], "remove it, and submit with `federation job run --priority N`"),
    (&["--comment"], "remove it, and submit with `federation job run --label NAME=VALUE`"),
    (&["hetjob", "packjob", ":"], "submit each component as a job of its own"),
];
const GENERAL_HINT: &str = "remove the directive, or disable it as `##SBATCH`";

/// The options of a script.
#[derive(Debug, Default)]
pub(crate) struct Directives {
    pub name: Option<String>,
    pub nodes: Option<u64>,
    pub tasks: Option<u64>,
    pub tasks_per_node: Option<u64>,
    pub cpus_per_task: Option<u64>,
    pub cpus_per_gpu: Option<u64>,
    pub(super) memory: Option<MemoryRequest>,
    pub(super) gpus: Option<GpuRequest>,
    pub time_limit: Option<Millis>,
    pub array: Option<ArrayIndexes>,
    pub output: Option<String>,
    pub error: Option<String>,
    pub appends: bool,
    pub workdir: Option<String>,
    pub export: Export,
    pub(super) signal: Option<SignalRequest>,
    pub is_exclusive: bool,
    pub never_requeues: bool,
    pub partition: Option<String>,
    pub account: Option<String>,
    pub qos: Option<String>,
    pub constraint: Option<String>,
    /// What has no effect at any site.
    pub ignored: Vec<String>,
    /// The line that has set each field.
    lines: BTreeMap<&'static str, usize>,
}

/// True if the text is meant for `sbatch`.
pub(crate) fn has_directives(text: &str) -> bool {
    text.lines().any(|line| line.trim_start().starts_with(MARK))
}

impl Directives {
    /// # Errors
    /// A directive is not supported, or has an invalid value. The message names its line.
    pub(super) fn read(name: &str, text: &str) -> Outcome<Self> {
        let mut directives = Self::default();
        let mut is_header = true;
        for (number, line) in (1..).zip(text.lines()) {
            let trimmed = line.trim_start();
            is_header &= trimmed.is_empty() || trimmed.starts_with('#');
            match line.strip_prefix(MARK) {
                Some(options) if is_header => directives.read_line(name, number, options)?,
                None if is_header && trimmed.starts_with(MARK) => {
                    directives.ignore(format!("line {number}, which is indented"));
                }
                Some(_) => directives.ignore("directives after the first command".into()),
                None => {}
            }
        }
        Ok(directives)
    }

    /// The line of the directive that has set a field.
    pub(super) fn line_of(&self, path: &Path) -> Option<usize> {
        let path = path.to_string();
        let mut lines = self.lines.iter().filter(|(field, _)| !field.is_empty());
        lines.find(|(field, _)| path.starts_with(**field)).map(|(_, line)| *line)
    }

    fn read_line(&mut self, name: &str, line: usize, options: &str) -> Outcome<()> {
        let mut words = split_words(options).map_err(|why| at_line(name, line, &why))?.into_iter();
        while let Some(word) = words.next() {
            let (option, attached) = split_option(&word);
            let Some(directive) = find(option) else {
                let replacement = REPLACEMENTS.iter().find(|(names, _)| names.contains(&option));
                let hint = replacement.map_or(GENERAL_HINT, |(_, hint)| hint);
                return Err(
                    at_line(name, line, &format!("`{option}` is not supported")).with_hint(hint)
                );
            };
            let value = match attached {
                Some(_) if !directive.has_value => Err("a value is not supported".into()),
                Some(value) => Ok(value.to_owned()),
                None if directive.has_value => words.next().ok_or("needs a value".into()),
                None => Ok(String::new()),
            };
            let set = value.and_then(|value| self.set(directive.name, value));
            set.map_err(|why| at_line(name, line, &format!("--{}: {why}", directive.name)))?;
            self.lines.insert(directive.field, line);
        }
        Ok(())
    }

    fn set(&mut self, name: &str, value: String) -> Result<(), String> {
        match name {
            "account" => self.account = Some(value),
            "array" => self.array = Some(value.parse()?),
            "chdir" if value.is_empty() => return Err("needs a directory".into()),
            "chdir" => self.workdir = Some(value),
            "constraint" => self.constraint = Some(value),
            "cpus-per-gpu" => self.cpus_per_gpu = Some(values::count(&value)?),
            "cpus-per-task" => self.cpus_per_task = Some(values::count(&value)?),
            "error" => self.error = Some(value),
            "exclusive" => self.is_exclusive = true,
            "export" => self.export = value.parse()?,
            "gpus" => self.gpus = Some(values::gpus(&value, GpuUnit::Job)?),
            "gpus-per-node" => self.gpus = Some(values::gpus(&value, GpuUnit::Node)?),
            "gpus-per-task" => self.gpus = Some(values::gpus(&value, GpuUnit::Task)?),
            "gres" => self.gpus = values::gres(&value)?,
            "job-name" => self.name = Some(value),
            "mem" => self.memory = Some(values::memory(&value, MemoryUnit::Node)?),
            "mem-per-cpu" => self.memory = Some(values::memory(&value, MemoryUnit::Cpu)?),
            "mem-per-gpu" => self.memory = Some(values::memory(&value, MemoryUnit::Gpu)?),
            "no-requeue" => self.never_requeues = true,
            "nodes" => self.nodes = Some(values::least_nodes(&value)?),
            "ntasks" => self.tasks = Some(values::count(&value)?),
            "ntasks-per-node" | "tasks-per-node" => {
                self.tasks_per_node = Some(values::count(&value)?);
            }
            "open-mode" => self.appends = values::appends(&value)?,
            "output" => self.output = Some(value),
            "partition" => self.partition = Some(value),
            "qos" => self.qos = Some(value),
            "requeue" => self.never_requeues = false,
            "signal" => self.signal = Some(value.parse()?),
            "time" => self.time_limit = values::time_limit(&value)?,
            _ => self.ignore(format!("--{name}")),
        }
        Ok(())
    }

    fn ignore(&mut self, what: String) {
        if !self.ignored.contains(&what) {
            self.ignored.push(what);
        }
    }
}

/// Separates an option from a value in the same word: `--nodes=2`, `-N2`.
fn split_option(word: &str) -> (&str, Option<&str>) {
    if word.starts_with("--") {
        return word.split_once('=').map_or((word, None), |(option, value)| (option, Some(value)));
    }
    match word.split_at_checked(2) {
        Some((option, value)) if option.starts_with('-') && !value.is_empty() => {
            (option, Some(value))
        }
        Some(_) | None => (word, None),
    }
}

/// Like `sbatch`, accepts the beginning of a name if it is unambiguous.
fn find(option: &str) -> Option<&'static Directive> {
    if REPLACEMENTS.iter().any(|(names, _)| names.contains(&option)) {
        return None;
    }
    let Some(name) = option.strip_prefix("--") else {
        let letter = option.strip_prefix('-')?.chars().next()?;
        return DIRECTIVES.iter().find(|directive| directive.letter == Some(letter));
    };
    let mut matching = DIRECTIVES.iter().filter(|directive| directive.name.starts_with(name));
    let first = matching.next()?;
    (first.name == name || matching.next().is_none()).then_some(first)
}

/// Splits at blanks outside quotes, up to a comment.
fn split_words(text: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => word.get_or_insert_default().extend(chars.next()),
            _ if quote == Some(c) => quote = None,
            _ if quote.is_some() => word.get_or_insert_default().push(c),
            '"' | '\'' => {
                word.get_or_insert_default();
                quote = Some(c);
            }
            '#' => break,
            _ if c.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    if let Some(quote) = quote {
        return Err(format!("a {quote} is not closed"));
    }
    words.extend(word);
    Ok(words)
}

fn at_line(name: &str, line: usize, why: &str) -> Failure {
    Failure::usage(format!("{name}:{line}: {why}"))
}
