//! Recognises the job files of other schedulers and explains how to convert them.

use alloc::format;

use super::convert::{API_VERSION, KIND};
use super::document::{Kind, Tree};
use super::error::{JobFileError, Path};
use super::syntax_errors::Complaint;
use super::value::shown;

/// Points to an example job file.
const EXAMPLE: &str =
    "see specs/examples/training-gang.yaml, and `federation job schema` for each field";

/// Directives of batch systems, at the beginning of a line.
const BATCH: &[(&str, &str, &str)] = &[
    (
        "#SBATCH",
        "a Slurm batch script",
        "begin it with a line such as `#!/bin/bash`, and pass it alone to `federation job run`",
    ),
    ("#PBS", "a PBS batch script", BATCH_HINT),
    ("#BSUB", "an LSF batch script", BATCH_HINT),
    ("#$ -", "a Grid Engine batch script", BATCH_HINT),
    ("#COBALT ", "a Cobalt batch script", BATCH_HINT),
    ("#FLUX:", "a Flux batch script", BATCH_HINT),
    ("#flux:", "a Flux batch script", BATCH_HINT),
    ("# flux:", "a Flux batch script", BATCH_HINT),
    ("#MSUB ", "a Moab batch script", BATCH_HINT),
    ("#OAR ", "an OAR batch script", BATCH_HINT),
    ("#PJM ", "a Fujitsu batch script", BATCH_HINT),
];
const SCRIPT_HINT: &str = "write the script below `spec.run.command: |`";
const BATCH_HINT: &str = "write the script below `spec.run.command: |`, with `spec.run.startsOn: first` if it is to run \
                          on the first of several nodes only";
const KUBERNETES_HINT: &str = "submit a Kubernetes workload with `federation job run`";
const SKYPILOT_HINT: &str = "write `num_nodes` as `spec.replicas.nodes`, `accelerators: H100:8` as \
                             `spec.resources.gpus: {model: h100, count: 8}`, `setup` below `spec.run.setup: |`, \
                             and `run` below `spec.run.command: |`, each after a line `#!/bin/bash -e`";
/// Endings of file names, and the interpreters of such files.
const INTERPRETERS: &[(&str, &str)] = &[
    (".py", "python3"),
    (".sh", "bash"),
    (".bash", "bash"),
    (".R", "Rscript"),
    (".jl", "julia"),
    (".pl", "perl"),
    (".rb", "ruby"),
    (".js", "node"),
];

/// The program that runs a file, according to the ending of its name.
#[must_use]
pub fn interpreter_of(file_name: &str) -> Option<&'static str> {
    INTERPRETERS.iter().find(|(ending, _)| file_name.ends_with(ending)).map(|(_, name)| *name)
}

/// The kind of batch script that `line` is a directive of, such as "a Slurm batch script".
#[must_use]
pub fn batch_directive(line: &str) -> Option<&'static str> {
    let line = line.trim_start();
    BATCH.iter().find(|(mark, ..)| line.starts_with(mark)).map(|(_, kind, _)| *kind)
}

/// Recognises a script that was given in place of a file of values. Only for a text that is no
/// mapping, or one without `apiVersion`: any job may have a script in it.
pub(super) fn script(text: &str) -> Option<JobFileError> {
    if begins_with_any(text, &["job \"", "variable \""]) {
        let hint = "write `count` as `spec.array.count`, and `command` and `args` below `spec.run`";
        return Some(foreign_file(Path::default(), "a Nomad job", hint));
    }
    if begins_with_any(text, &["universe", "executable", "request_"])
        && text.lines().any(|line| line.trim().to_ascii_lowercase().starts_with("queue"))
    {
        let hint = "write `executable` and `arguments` below `spec.run`, `request_gpus` as \
                    `spec.resources.gpus.count`, and `queue 100` as `spec.array.count`";
        return Some(foreign_file(Path::default(), "an HTCondor submit file", hint));
    }
    let directive =
        text.lines().find_map(|line| BATCH.iter().find(|(mark, ..)| line.starts_with(mark)));
    let (what, hint) = match directive {
        Some((_, what, hint)) => (*what, *hint),
        None if text.starts_with("#!") => ("a script", SCRIPT_HINT),
        None => return None,
    };
    Some(foreign_file(Path::default(), what, hint))
}

/// True if the first line that is neither blank nor a comment has one of the lower-case prefixes.
fn begins_with_any(text: &str, prefixes: &[&str]) -> bool {
    let mut lines = text.lines().map(str::trim_start);
    let Some(first) = lines.find(|line| !line.is_empty() && !line.starts_with(['#', '/'])) else {
        return false;
    };
    let first = first.to_ascii_lowercase();
    prefixes.iter().any(|prefix| first.starts_with(prefix))
}

/// Recognises source code that was given in place of a job file.
pub(super) fn program(text: &str, file_name: &str) -> Option<JobFileError> {
    let is_job = text.contains("apiVersion") && text.contains(API_VERSION);
    if is_job || script(text).is_some() {
        return None;
    }
    if text.contains("\"nbformat\"") {
        let hint = "run it with `spec.run.command: jupyter nbconvert --execute --to notebook PATH`";
        return Some(foreign_file(Path::default(), "a Jupyter notebook", hint));
    }
    let is_python = text.lines().any(|line| {
        line.starts_with("import ") || (line.starts_with("from ") && line.contains(" import "))
    });
    let interpreter = interpreter_of(file_name).or(is_python.then_some("python3"))?;
    let hint = format!(
        "to submit it as a script, begin it with the line `#!/usr/bin/env {interpreter}`; or write a job file with \
         `spec.run.command: [{interpreter}, PATH]`"
    );
    Some(foreign_file(Path::default(), "a program", &hint))
}

/// Recognises a file of another program that has several YAML documents.
pub(super) fn several_documents(documents: &[Tree]) -> Option<Complaint> {
    if documents.len() < 2 || documents.iter().any(is_ours) {
        return None;
    }
    let error = if documents.iter().any(|it| it.has("apiVersion") && it.has("kind")) {
        foreign_file(Path::default(), "a Kubernetes file", KUBERNETES_HINT)
    } else if documents.iter().any(is_skypilot) || is_pipeline(documents) {
        foreign_file(Path::default(), "a SkyPilot pipeline", SKYPILOT_HINT)
    } else {
        documents.iter().find_map(|it| without_version(it).err())?
    };
    Some((error.reason().into(), error.hint().into()))
}

fn is_ours(tree: &Tree) -> bool {
    let has_version = text_of(tree, "apiVersion").is_some_and(|it| it.starts_with("spillway/"));
    has_version || tree.get("spec").is_some_and(|it| it.has("run"))
}

fn is_skypilot(tree: &Tree) -> bool {
    let is_task = tree.has("run") && ["resources", "setup", "envs"].iter().any(|it| tree.has(it));
    is_task || tree.has("num_nodes") || tree.has("file_mounts")
}

/// A document with a name, followed by tasks.
fn is_pipeline(documents: &[Tree]) -> bool {
    documents
        .split_first()
        .is_some_and(|(first, tasks)| first.has("name") && tasks.iter().all(|it| it.has("run")))
}

fn foreign_file(path: Path, what: &str, hint: &str) -> JobFileError {
    let reason = format!("this is {what}, not a file of Spillway");
    JobFileError::new(path, reason).with_hint(format!("{hint}; {EXAMPLE}"))
}

/// Checks the header of a file first, so that a file of another program, kind or version is
/// reported as such and not by its first unknown field.
pub(super) fn check(tree: &Tree, kind: &str) -> Result<(), JobFileError> {
    let version = text_of(tree, "apiVersion");
    let found = text_of(tree, "kind");
    let Some(version) = version else { return without_version(tree) };
    if version.starts_with("spillway/") && version != API_VERSION {
        let reason = format!("`{}` is not known to this version", shown(version));
        return Err(JobFileError::new(Path::of("apiVersion"), reason)
            .with_hint(format!("write `{API_VERSION}`, or use a later release of Spillway")));
    }
    if let Some(found) = found.filter(|_| !is_ours(tree)) {
        let what = format!("a Kubernetes {} (`{}`)", shown(found), shown(version));
        return Err(foreign_file(Path::of("apiVersion"), &what, KUBERNETES_HINT));
    }
    match found {
        Some("Job" | "JobList") if tree.has("items") || (tree.has("id") && tree.has("state")) => {
            let reason = "this is the status of a job; `job show -o yaml` prints its job file";
            Err(JobFileError::new(Path::default(), reason)
                .with_hint("`federation job rerun JOB` submits a job again without a file"))
        }
        Some("Simulation") if kind == KIND => {
            Err(JobFileError::new(Path::of("kind"), "this is a scenario, not a job")
                .with_hint("run it with `federation simulate --scenario FILE`"))
        }
        _ => Ok(()),
    }
}

/// Checks that the file states this version and this kind.
pub(super) fn check_header(tree: &Tree, kind: &str) -> Result<(), JobFileError> {
    for (key, expected) in [("apiVersion", API_VERSION), ("kind", kind)] {
        let reason = match text_of(tree, key) {
            Some(found) if found == expected => continue,
            Some(found) => format!("expected `{expected}`, found `{}`", shown(found)),
            None => "is missing".into(),
        };
        let hint = format!(
            "this command reads a file with `apiVersion: {API_VERSION}` and `kind: {kind}`"
        );
        return Err(JobFileError::new(Path::of(key), reason).with_hint(hint));
    }
    Ok(())
}

fn without_version(tree: &Tree) -> Result<(), JobFileError> {
    let root = Path::default;
    if is_skypilot(tree) {
        return Err(foreign_file(root(), "a SkyPilot task", SKYPILOT_HINT));
    }
    if tree.has("queue") && tree.has("jobs") {
        let hint = "write `queue` as `spec.account`, and a file for each of the `jobs`";
        return Err(foreign_file(root(), "an Armada job file", hint));
    }
    if tree.has("services") {
        return Err(foreign_file(root(), "a Compose file", "write the command below `spec.run`"));
    }
    if tree.has("commands") && tree.has("type") {
        let hint =
            "write the `commands` as lines below `spec.run.command: |`, after a line `set -e`";
        return Err(foreign_file(root(), "a dstack configuration", hint));
    }
    Ok(())
}

pub(super) fn text_of<'a>(tree: &'a Tree, name: &str) -> Option<&'a str> {
    match &tree.get(name)?.kind {
        Kind::Text(text) => Some(text.as_str()),
        Kind::Null
        | Kind::Bool(_)
        | Kind::Unsigned(_)
        | Kind::Signed(_)
        | Kind::Float(_)
        | Kind::List(_)
        | Kind::Map(_) => None,
    }
}
