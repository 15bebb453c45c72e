use std::collections::BTreeMap;

use specs::job::batch_script::BatchScript;
use specs::job::script_resources::ScriptResources;

use super::*;

fn variables(text: &str) -> BTreeMap<String, String> {
    let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (format!("SLURM_{name}"), value.to_owned())).collect()
}

/// The nodes `a` and `b` have two GPUs and four CPUs each.
fn job(more: &str) -> StepJob {
    let resources = Some(ScriptResources::default());
    StepJob {
        script: BatchScript { cpus_per_task: 1, resources, ..BatchScript::default() },
        hosts: vec!["a".into(), "b".into()],
        variables: variables(&format!("GPUS_ON_NODE=2 JOB_CPUS_PER_NODE=4(x2) {more}")),
    }
}

fn request(job: &StepJob, line: &str) -> Result<StepRequest, String> {
    let words: Vec<String> = line.split_whitespace().map(String::from).collect();
    match job.script.resources {
        Some(_) => StepRequest::read(&words, &job.variables),
        None => StepRequest::read_without_resources(&words, &job.variables),
    }
}

fn ranks(list: Option<&str>) -> Vec<u32> {
    list.unwrap_or_default().split_terminator(',').map(|host| u32::from(host == "b")).collect()
}

fn demand(job: &StepJob, line: &str) -> Result<StepDemand, String> {
    let request = request(job, line)?;
    let hosts = StepHosts {
        listed: ranks(request.value("nodelist")),
        excluded: ranks(request.value("exclude")),
    };
    job.demand(&request, &hosts)
}

/// The host and the GPUs of each task.
fn layout(job: &StepJob, line: &str) -> String {
    let demand = demand(job, line).unwrap();
    let mut queue = StepQueue::new(job);
    let id = queue.add(demand.clone()).unwrap();
    let step =
        JobStep::new(job, &request(job, line).unwrap(), &demand, queue.poll_grant(id).unwrap());
    let tasks = step.tasks.iter().map(|task| {
        task.gpus.iter().flatten().fold(task.host.clone(), |text, gpu| format!("{text}{gpu}"))
    });
    tasks.collect::<Vec<_>>().join(" ")
}

fn add(queue: &mut StepQueue, line: &str, parent: Option<u32>) -> Result<u32, String> {
    queue.add(StepDemand { parent, ..demand(&job(""), line)? })
}

#[test]
fn options_and_variables_decide_the_node_and_the_gpus_of_each_task() {
    let cases = [
        ["", "", "a01 b01"],
        ["NTASKS=4 GPUS_PER_TASK=1", "", "a0 a1 b0 b1"],
        ["NTASKS=4 GPUS_PER_TASK=1", "-m cyclic", "a0 b0 a1 b1"],
        ["NTASKS=4 GPUS_PER_TASK=1", "--gpu-bind=none", "a01 a01 b01 b01"],
        ["NTASKS=4 GPUS_PER_TASK=1", "-n1 --overlap --gpu-bind=none", "a01"],
        ["NTASKS=4", "--gpu-bind=map_gpu:1,0", "a1 a0 b1 b0"],
        ["NTASKS=4", "--tres-bind=gres/gpu:mask_gpu:0x2*2", "a1 a1 b1 b1"],
        ["GPUS_PER_NODE=2", "--gres=gpu:1", "a0 b0"],
        ["GPUS=4", "-n1", "a01"],
        ["", "--gpus=3", "a01 b0"],
        ["", "-N1 --ntasks-per-gpu=2", "a0 a0 a1 a1"],
        ["GRES=none", "-n7 -m plane=2", "a a b b a a b"],
        ["GRES=none", "-n5 -m block,Pack", "a a a a b"],
        ["GRES=none", "-m arbitrary -w b,a,b", "b a b"],
        ["GRES=none", "-c2", "a a b b"],
        ["GRES=none", "-x a", "b"],
        ["GRES=none", "-r1 -n5 -O", "b b b b b"],
    ];
    for [variables, line, expected] in cases {
        assert_eq!(layout(&job(variables), line), expected, "{variables} srun {line}");
    }
}

#[test]
fn a_job_without_resources_ignores_resource_options() {
    let job =
        StepJob { script: BatchScript::default(), ..job("NTASKS=4 NTASKS_PER_NODE=2 GPUS=x") };
    let cases = [
        ["-m cyclic --gres=gpu:9 -c 99", "a a b b"],
        ["-n3", "a a b"],
        ["-N1-2", "a a"],
        ["-N2 -n1", "a"],
        ["--ntasks-per-node=1", "a b"],
        ["-n5 --ntasks-per-node=5", "a a a a a"],
        ["-w b -n3", "b b b"],
    ];
    for [line, expected] in cases {
        assert_eq!(layout(&job, line), expected, "{line}");
        assert!(demand(&job, line).unwrap().overlaps);
    }
}

#[test]
fn a_step_that_can_never_start_is_refused() {
    let lines = "-N3;-n9;-O -n5000;-c5;--gres=gpu:3;-G5;-G1;-n5 --gpus-per-task=1;-x a,b;-w a -x a;\
        -r2;-n0;-m plane;-m arbitrary -w a -n2;--gpu-bind=map_gpu:;--bcast;a : b";
    for line in lines.split(';') {
        assert!(demand(&job(""), line).is_err(), "{line}");
    }
}

#[test]
fn a_waiting_step_holds_nothing_and_starts_when_all_of_it_fits() {
    let mut queue = StepQueue::new(&job(""));
    let small = "--exact -n1 --gres=gpu:1";
    for line in [small, "", small, small, small, small, "--overlap"] {
        add(&mut queue, line, None).unwrap();
    }
    assert_eq!(queue.waiting(), 2);
    let freed = queue.poll_grant(3).unwrap().shares;
    queue.remove(3);
    assert_eq!(queue.poll_grant(5).unwrap().shares, freed);
    for id in [0, 2, 4, 5] {
        assert_eq!(queue.poll_grant(1), None);
        queue.remove(id);
    }
    assert_eq!(queue.waiting(), 0);
}

#[test]
fn nested_steps_use_their_parent_s_resources_and_never_wait_for_each_other() {
    let mut queue = StepQueue::new(&job(""));
    let left = add(&mut queue, "-w a", None).ok();
    let right = add(&mut queue, "-w b", None).ok();
    let inner = add(&mut queue, "-n1", right).unwrap();
    assert_eq!(queue.poll_grant(inner).unwrap().shares[0].node, 1);
    add(&mut queue, "-N2", left).unwrap();
    assert!(add(&mut queue, "-N2", right).is_err());
}

#[test]
fn file_names_have_slurm_s_placeholders() {
    let variables = variables("JOB_ID=48 STEP_ID=1 PROCID=7");
    assert_eq!(file_name("%2t.%a.%A.%3J.%q.%%t%", &variables), "07.4294967294.48.048.1.%q.%t%");
    assert_eq!(file_name("\\%j", &variables), "%j");
    assert_eq!(StreamTarget::of(Some("%%t"), 2), StreamTarget::SharedFile("%%t"));
    assert_eq!(StreamTarget::of(Some("%2n"), 2), StreamTarget::NodeFile("%2n"));
}

#[test]
fn each_task_needs_exactly_one_program() {
    let programs = task_programs("# ranks\n0,2 a %t:%o\n* b '%t x'\n", 3).unwrap();
    assert_eq!(programs, [["a", "0:0"], ["b", "%t x"], ["a", "2:1"]]);
    for text in ["0 a", "0-2 a", "0-1 a\n1 b", "*", "x a"] {
        assert!(task_programs(text, 2).is_err(), "{text}");
    }
}
