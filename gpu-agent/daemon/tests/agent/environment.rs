//! The variables and files that launchers read, from a job file to a task.

use specs::id::GpuIndex;
use specs::jobfile::{Format, read};

use crate::agent::supervisor::{assignment, begin_with};

/// The output of the last task on the last node with tasks, for a job with the GPUs 1, 3, 4 and 6.
fn output(replicas: &str, gpus: &str, run: &str, script: &str) -> String {
    let text = format!(
        "apiVersion: spillway/v1\nkind: Job\nmetadata: {{name: a}}\n\
         spec: {{replicas: {{{replicas}}}, resources: {{gpus: {{count: 4, {gpus}}}}}, \
         run: {{command: {script:?}, {run}}}}}"
    );
    let spec = read(&text, Format::of("a.yaml"), "a.yaml").unwrap();
    let mut assignment = assignment(spec.clone(), None);
    assignment.launch.gpus = [6, 1, 4, 3].map(GpuIndex).into();
    assignment.launch.hosts = vec![format!("n[1-{}]", spec.nodes)];
    assignment.launch.node_rank = if spec.launch.starts_on_first { 0 } else { spec.nodes - 1 };
    let mut supervisor = begin_with(&assignment);
    assert!(supervisor.ended().is_success(), "{}", supervisor.stderr(0));
    supervisor.stdout(spec.tasks_per_node - 1).trim().to_owned()
}

#[test]
pub(crate) fn torchrun_gets_defaults_with_one_task_per_node() {
    let script = "echo $WORLD_SIZE $PET_NNODES $PET_NODE_RANK $PET_NPROC_PER_NODE $PET_MASTER_PORT";
    assert_eq!(output("nodes: 3", "", "", script), "3 3 2 4 29500");
    assert_eq!(output("nodes: 3", "", "env: {PET_NNODES: '2:3'}", script), "3 2:3 2 4 29500");
    assert_eq!(output("nodes: 3", "", "startsOn: first", script), "1 1 0 4 29500");
    assert_eq!(output("nodes: 3, tasksPerNode: 2", "", "", script), "6");
}

#[test]
fn rendezvous_id_names_the_attempt_unless_the_job_sets_it() {
    let script = "echo $PET_RDZV_ID $SPILLWAY_HOME-$SPILLWAY_JOB_ID-$SPILLWAY_EPOCH";
    for replicas in ["", "nodes: 3", "nodes: 3, tasksPerNode: 2"] {
        let printed = output(replicas, "", "", script);
        let (id, attempt) = printed.split_once(' ').unwrap();
        assert_eq!(id, attempt);
    }
    assert_eq!(output("", "", "env: {PET_RDZV_ID: own}", "echo $PET_RDZV_ID"), "own");
}

#[test]
fn local_rank_is_unset_for_a_single_task_with_several_gpus() {
    let script = "echo ${LOCAL_RANK-unset} ${LOCAL_WORLD_SIZE-unset}";
    assert_eq!(output("", "", "", script), "unset unset");
    assert_eq!(output("tasksPerNode: 1", "", "", script), "0 1");
    assert_eq!(output("nodes: 2", "", "", script), "0 1");
}

#[test]
fn tasks_see_all_gpus_unless_they_are_bound() {
    let script = "echo $CUDA_VISIBLE_DEVICES $JAX_LOCAL_DEVICE_IDS";
    assert_eq!(output("tasksPerNode: 2", "", "", script), "1,3,4,6 2,3");
    assert_eq!(output("tasksPerNode: 2", "bind: task", "", script), "4,6 0,1");
    let own = "env: {JAX_LOCAL_DEVICE_IDS: '1'}";
    assert_eq!(output("tasksPerNode: 2", "", own, script), "1,3,4,6 1");
}

#[test]
fn jax_gets_its_coordinator_and_the_arguments_of_initialize() {
    let script = "echo $JAX_COORDINATOR_ADDRESS $WORLD_SIZE $RANK";
    assert_eq!(output("nodes: 2", "", "", script), "127.0.0.1:29500 2 1");
}

#[test]
fn user_variables_are_set_when_the_agent_has_none() {
    let script = "test -n \"$USER\" -a \"$USER\" = \"$LOGNAME\" -a -n \"$HOME\" -a -n \"$SHELL\" && echo $PYTHONUNBUFFERED";
    assert_eq!(output("", "", "", script), "1");
}

#[test]
fn the_hostfile_lists_nodes_by_rank() {
    let script = "cat $SPILLWAY_HOSTFILE";
    assert_eq!(output("nodes: 2", "", "", script), "n1 slots=4\nn2 slots=4");
    assert_eq!(output("", "", "", script), "127.0.0.1 slots=4");
}

#[test]
pub(crate) fn exported_shell_functions_reach_the_task() {
    let env = "env: {'BASH_FUNC_module%%': '() { echo module $1; }'}";
    assert_eq!(output("", "", env, "#!/bin/bash\nmodule load"), "module load");
}
