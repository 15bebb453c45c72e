//! `srun` inside a batch script: starts the tasks of a step through the remote shell.

mod command;
mod console;
mod output;
mod resources;
mod streams;
mod tasks;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::{self, IsTerminal, Write};

use fabric_quic::env::Env;
use federation_slurm::hostlist::expand_hosts;
use federation_slurm::options::{OPTIONS, Treatment};
use federation_slurm::step::{JobStep, StepDemand, StepHosts, StepJob, StepRequest, task_programs};
use federation_slurm::values;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::step_processes::STEP_MARK;
use super::step_runtime::{self, StepRuntime};
use crate::remote_shell::channel::GangAccess;
use crate::remote_shell::client;
use command::TaskTemplate;
use console::report;
use resources::StepResources;
use streams::StepStreamOpener;
use tasks::RunningTasks;

/// The most repetitions of a host name that are read. A step has fewer tasks.
const REPETITIONS_MAX: u32 = 10_000;

/// Runs a step, and returns the highest exit code of its tasks.
pub(crate) fn run(env: &Env, arguments: impl Iterator<Item = OsString>) -> u8 {
    run_command_line(env, &arguments.collect::<Vec<_>>())
        .unwrap_or_else(|why| fail(&why, "SLURM_EXIT_ERROR"))
}

/// Prints an error, and returns the exit code that the variable asks for.
fn fail(why: &str, variable: &str) -> u8 {
    report(&format!("error: {why}"));
    let code = std::env::var(variable).ok().and_then(|code| code.parse().ok());
    code.unwrap_or(1).max(1)
}

fn run_command_line(env: &Env, arguments: &[OsString]) -> Result<u8, String> {
    if arguments.first().is_some_and(step_runtime::is_internal) {
        return step_runtime::run_internal(env, arguments.iter().cloned());
    }
    let access =
        client::request_access().ok_or("only the processes of a running job can use this")?;
    let job = access.step_job();
    let request = read_request(&job, arguments)?;
    if let Some(text) = information(&request) {
        return writeln!(io::stdout(), "{text}").map(|()| 0).map_err(|error| error.to_string());
    }
    check_request(&job, &request)?;
    let demand = demand(&access, &job, &request)?;
    let words = &arguments[arguments.len() - request.command_words..];
    let programs = programs(&request, words, demand.tasks)?;
    let template = TaskTemplate::new(&request, &access, &job)?;
    raise_file_limit();

    let Some(resources) = StepResources::acquire(env, &access, &job, &request, &demand)? else {
        return Ok(fail(
            "other steps hold the CPUs or GPUs that this step needs",
            "SLURM_EXIT_IMMEDIATE",
        ));
    };
    let step = JobStep::new(&job, &request, &demand, resources.grant.clone());
    for note in step.notes.iter().filter(|_| !request.has("quiet")) {
        report(&format!("note: {note}"));
    }
    let opener = StepStreamOpener {
        env,
        access: &access,
        job: &job,
        request: &request,
        step: &step,
        directory: &template.directory,
    };
    let streams = opener.open()?;
    let hosts: Vec<&str> = step.tasks.iter().map(|task| task.host.as_str()).collect();
    let runtime = StepRuntime::prepare(env, &access, &request.given, &hosts)?;
    let commands = step.tasks.iter().zip(programs.iter().cycle());
    let commands = commands.map(|(task, words)| template.command(&step, task, words, &runtime));
    let tasks = RunningTasks::start(env, &access, &request, &step, commands, streams)?;
    let highest = tasks.wait(env, &request)?;
    tasks.kill()?;
    Ok(highest)
}

fn read_request(job: &StepJob, arguments: &[OsString]) -> Result<StepRequest, String> {
    let words: Vec<String> = arguments.iter().map(|word| word.to_string_lossy().into()).collect();
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let variables: BTreeMap<String, String> = variables.collect();
    match job.script.resources {
        Some(_) => StepRequest::read(&words, &variables),
        None => StepRequest::read_without_resources(&words, &variables),
    }
}

fn information(request: &StepRequest) -> Option<String> {
    if request.has("version") {
        return Some(federation_slurm::commands::version());
    }
    if request.value("mpi") == Some("list") {
        return Some("none\npmi2\npmix".into());
    }
    if !request.has("help") && !request.has("usage") {
        return None;
    }
    let mut text = String::from(
        "usage: srun [OPTION...] COMMAND [ARGUMENT...]\n\nThese options have an effect:",
    );
    for row in OPTIONS.iter().filter(|row| matches!(row.srun, Some(Treatment::Honoured(_)))) {
        text += &format!("\n  {}", row.flag.spellings().collect::<Vec<_>>().join(", "));
    }
    Some(text)
}

fn check_request(job: &StepJob, request: &StepRequest) -> Result<(), String> {
    let element =
        job.variables.get("SLURM_ARRAY_JOB_ID").zip(job.variables.get("SLURM_ARRAY_TASK_ID"));
    let own = [
        job.variables.get("SLURM_JOB_ID").cloned(),
        element.map(|(array, index)| format!("{array}_{index}")),
    ];
    if let Some(other) =
        request.value("jobid").filter(|id| !own.iter().flatten().any(|own| own == id))
    {
        return Err(format!("--jobid: {other} is another job; use `federation job exec {other}`"));
    }
    if request.has("pty") && io::stdin().is_terminal() {
        return Err("--pty: a step cannot have a terminal; use `federation job exec`".into());
    }
    if request.has("pty") {
        report("note: --pty is ignored, because the input is not a terminal");
    }
    Ok(())
}

fn demand(access: &GangAccess, job: &StepJob, request: &StepRequest) -> Result<StepDemand, String> {
    let mut hosts = StepHosts::default();
    for host in named_hosts(request, if request.has("nodelist") { "nodelist" } else { "nodefile" })?
    {
        let rank = client::rank_in(access, &job.hosts, &host);
        hosts.listed.push(rank.ok_or_else(|| {
            format!("`{host}` is not a node of this job; use a name from $SLURM_JOB_NODELIST")
        })?);
    }
    for host in named_hosts(request, "exclude")? {
        hosts.excluded.extend(client::rank_in(access, &job.hosts, &host));
    }
    let parent = std::env::var(STEP_MARK).ok().and_then(|id| id.parse().ok());
    Ok(StepDemand { parent, ..job.demand(request, &hosts)? })
}

/// A value with a slash names a file. `HOST*3` stands for three entries.
fn named_hosts(request: &StepRequest, option: &str) -> Result<Vec<String>, String> {
    let Some(value) = request.value(option) else { return Ok(Vec::new()) };
    let mut text = value.to_owned();
    if option == "nodefile" || value.contains('/') {
        text = fs::read_to_string(value)
            .map_err(|error| format!("--{option}: cannot read {value}: {error}"))?;
    }
    let mut hosts = Vec::new();
    for line in text
        .lines()
        .filter_map(|line| line.split('#').next())
        .filter(|line| !line.trim().is_empty())
    {
        for entry in expand_hosts(line)? {
            let (host, times) = entry.split_once('*').unwrap_or((&entry, "1"));
            hosts.extend((0..values::count(times)?.min(REPETITIONS_MAX)).map(|_| host.to_owned()));
        }
    }
    Ok(hosts)
}

/// One command for all tasks, or one for each rank.
fn programs(
    request: &StepRequest,
    words: &[OsString],
    tasks: u32,
) -> Result<Vec<Vec<OsString>>, String> {
    let (first, arguments) = words.split_first().ok_or("no command is given")?;
    if !request.has("multi-prog") {
        return Ok(vec![words.to_vec()]);
    }
    let text = fs::read_to_string(first).map_err(|error| error.to_string());
    let programs = text.and_then(|text| task_programs(&text, tasks));
    let programs = programs.map_err(|why| format!("--multi-prog: {}: {why}", first.display()))?;
    let commands = programs
        .iter()
        .map(|words| words.iter().map(OsString::from).chain(arguments.to_vec()).collect());
    Ok(commands.collect())
}

/// Each task needs a connection. Without a higher limit, a large step reports the error.
fn raise_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}
