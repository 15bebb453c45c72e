use std::fs;

use clap::Parser;
use federation_slurm::script::Script;
use specs::unit::{GpuCount, Millis};

use super::*;
use crate::args::Command;
use crate::job::JobCommand;

const SCRIPT: &str = "#!/bin/sh\ntrue\n";
const JOB_FILE: &str = "apiVersion: spillway/v1\nkind: Job\nmetadata: {name: a, labels: {x: y}}\n\
                        spec: {replicas: {nodes: 2}, time: {limit: 1h}, run: {command: [x]}}";

/// The job of a `job run` whose arguments name a file with this text as `FILE`.
fn job(text: &str, arguments: &str) -> Outcome<JobSpec> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("train");
    fs::write(&file, text).unwrap();
    let line = format!("federation job run {arguments}").replace("FILE", file.to_str().unwrap());
    let line = mark_operands(line.split(' ').map(OsString::from).collect());
    let cli = Cli::try_parse_from(line).map_err(|error| Failure::usage(error.to_string()))?;
    let Command::Job(JobCommand::Run(args)) = cli.command else { panic!("not `job run`") };
    read(&args.files, &args.job, Timestamp(0)).remove(0).map(|input| input.spec)
}

#[test]
fn words_after_a_script_are_its_arguments() {
    for prefix in ["--gpus 2 FILE", "--gpus 2 -- FILE"] {
        let spec = job(SCRIPT, &format!("{prefix} --gpus 4  -h -- --lr=0.1")).unwrap();
        let script = Script::from_command(&spec.command).unwrap();
        assert_eq!(script.arguments, ["--gpus", "4", "", "-h", "--", "--lr=0.1"]);
        assert_eq!(spec.gpus_per_node, GpuCount(2));
        assert_eq!(spec.name(), "train");
    }
}

#[test]
fn words_after_two_dashes_are_a_command_unless_they_name_a_script_or_job_file() {
    let spec = job(SCRIPT, "--gpus 2 -- python train.py --gpus 4 -- -h").unwrap();
    assert_eq!(spec.command, ["python", "train.py", "--gpus", "4", "--", "-h"]);
    assert_eq!(spec.gpus_per_node, GpuCount(2));
    assert_eq!(spec.name(), "python");
    // A local executable and a directory of the program's name are not read.
    assert_eq!(job(SCRIPT, "-- /bin/sh -c true").unwrap().command, ["/bin/sh", "-c", "true"]);
    assert_eq!(job(SCRIPT, "-- src").unwrap().command, ["src"]);
    assert_eq!(job(JOB_FILE, "-- FILE").unwrap().command, ["x"]);
    assert!(job(SCRIPT, "-- missing.YAML").unwrap_err().message().contains("cannot read"));
}

#[test]
fn a_malformed_command_is_refused_with_a_hint() {
    let hints = [
        ("python train.py", "put `--` before it"),
        ("/bin/sh", "put `--` before it"),
        ("-- python\ttrain.py", "remove the quotes"),
        ("-- RATE=0.1 python", "--env NAME=VALUE"),
    ];
    for (arguments, hint) in hints {
        let failure = format!("{:?}", job(SCRIPT, arguments).unwrap_err());
        assert!(failure.contains(hint), "{arguments}: {failure}");
    }
}

#[test]
fn flags_override_a_job_file_in_any_position() {
    let spec = job(JOB_FILE, "--time 2h FILE --gpus 8 --label team=vision --array 0-9%2").unwrap();
    assert_eq!(spec.time_limit, Millis(7_200_000));
    assert_eq!(spec.nodes, 2);
    assert_eq!(spec.gpus_per_node, GpuCount(4));
    assert_eq!(spec.labels.keys().collect::<Vec<_>>(), ["team", "x"]);
    assert_eq!(spec.array, 10);
    assert_eq!(spec.array_running_max, 2);
    assert!(spec.is_priority_default);
}

#[test]
fn flags_produce_the_same_job_as_a_job_file() {
    let flags = "-J b -N 2 --gpus-per-node 4 --model h100,b200 --tasks-per-node 2 --cpus 8 --mem 64Gi \
                 --exclusive -t 1h --grace 1m --retries 0 -A acme/ada --priority 70 --class simulation \
                 -a 3 --site berlin --no-spill -D /data -e A=b=c --starts-on first FILE";
    let file = "apiVersion: spillway/v1\nkind: Job\nmetadata: {name: b, labels: {x: y}}\nspec: {\
                replicas: {nodes: 2, tasksPerNode: 2}, time: {limit: 1h, grace: 1m}, retry: {max: 0}, \
                resources: {gpus: {count: 4, model: [h100, b200]}, cpus: 8, memory: 64Gi}, \
                account: acme/ada, priority: 70, class: simulation, array: {count: 3}, \
                placement: {exclusive: true, sites: [berlin], spill: false}, \
                run: {command: [x], workdir: /data, env: {A: b=c}, startsOn: first}}";
    assert_eq!(job(JOB_FILE, flags).unwrap(), job(file, "FILE").unwrap());
}

#[test]
fn invalid_value_is_reported_under_its_flag() {
    let cases = [
        ("--time 30", "--time: ", "`30m`"),
        ("--mem 64GiB", "--memory: ", "`64Gi`"),
        ("--gpus 3 -N 2", "--gpus: ", "--gpus-per-node 3"),
        ("--nodes 0 --gpus 1", "--nodes: ", "not between 1 and"),
        ("--env RANK=1", "--env RANK: ", "set by Spillway"),
        ("--env SURELY_NOT_SET", "--env", "it is not set"),
        ("--array 1-10", "--array", "numbered from 0"),
    ];
    for text in [SCRIPT, JOB_FILE] {
        for (flags, flag, advice) in cases {
            let error = job(text, &format!("{flags} FILE")).unwrap_err().text();
            assert!(error.contains(flag) && error.contains(advice), "{error}");
        }
    }
}

#[test]
fn paths_of_this_machine_reach_a_container_only_through_mounts() {
    let here = std::env::current_dir().unwrap().display().to_string();
    for flags in ["--workdir .", "--stdout out.log"] {
        let failure = job(SCRIPT, &format!("--image a {flags} FILE")).unwrap_err();
        assert!(failure.message().contains("in the container"), "{failure:?}");
        let spec = job(SCRIPT, &format!("--image a --mount . {flags} FILE")).unwrap();
        assert_eq!(spec.container.unwrap().mounts, [here.as_str()]);
    }
    // Cargo sets these variables for every test.
    let bare = job(SCRIPT, "--image a --export ALL FILE").unwrap().env;
    assert!(bare.contains_key("CARGO_PKG_NAME") && !bare.contains_key("CARGO_MANIFEST_DIR"));
    let mounted = job(SCRIPT, "--image a --mount . --export ALL FILE").unwrap().env;
    assert!(mounted.contains_key("CARGO_MANIFEST_DIR") && !mounted.contains_key("PATH"));
}
