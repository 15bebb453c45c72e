use std::fs;
use std::path::Path;

use specs::jobfile::{Format, read};

use super::*;

const ONE_NODE: &str = "replicas: {nodes: 1}, run: {";
const GANG: &str = "replicas: {nodes: 2}, run: {";
const ELASTIC: &str = "replicas: {nodes: 4, min: 2}, resume: {scope: site}, run: {";
const TASKS: &str = "replicas: {nodes: 2, tasksPerNode: 4}, run: {";
const DRIVER: &str = "replicas: {nodes: 2}, run: {startsOn: first,";

/// The warnings about a job with four GPUs per node.
fn warnings(shape: &str, script: &str) -> Vec<Warning> {
    let text = format!(
        "apiVersion: spillway/v1\nkind: Job\nmetadata: {{name: a}}\n\
         spec: {{resources: {{gpus: {{count: 4}}}}, {shape} command: {script:?}}}}}"
    );
    find(&read(&text, Format::of("a.yaml"), "a.yaml").unwrap())
}

#[test]
fn correct_jobs_get_no_warning() {
    let jobs = [
        (ONE_NODE, "python train.py"),
        (ONE_NODE, "torchrun --standalone train.py"),
        (ONE_NODE, "accelerate launch train.py"),
        (ONE_NODE, "mpirun -n 4 ./solver"),
        (ONE_NODE, "deepspeed train.py"),
        (ONE_NODE, "jupyter lab --allow-root"),
        (ONE_NODE, "jupyter-lab --ServerApp.allow_root=True"),
        (ONE_NODE, "jupyter nbconvert --execute a.ipynb"),
        (ONE_NODE, "pip install jupyter notebook; jupyter lab --version"),
        (GANG, "torchrun train.py"),
        (ELASTIC, "torchrun --nnodes $SPILLWAY_NNODES train.py"),
        (GANG, "python prepare.py && /opt/venv/bin/torchrun train.py 2>&1 | tee log"),
        (GANG, "OMP_NUM_THREADS=8 exec python -u -m torch.distributed.run train.py"),
        (GANG, "torchrun --standalone --nnodes 1 train.py"),
        (GANG, "torchrun --standalone \\\n --nproc-per-node $(nproc) --nnodes=1 train.py"),
        (GANG, "conda run -n ml torchrun train.py"),
        (GANG, "accelerate launch --main-process-port=$MASTER_PORT train.py"),
        (GANG, "ARGS=\"--main_process_port $MASTER_PORT\"\naccelerate launch $ARGS train.py"),
        (GANG, "deepspeed --no_ssh --node_rank $NODE_RANK train.py"),
        (GANG, "if [ \"$NODE_RANK\" = 0 ]; then mpirun ./solver; else sleep 1d; fi"),
        (GANG, "if (( NODE_RANK == 0 )); then mpirun ./solver; else sleep 1d; fi"),
        (GANG, "case $NODE_RANK in 0) mpirun ./solver;; esac"),
        (GANG, "mpirun --version; torchrun train.py"),
        (GANG, "bash scripts/pretrain.sh"),
        (GANG, "./run.sh"),
        (
            GANG,
            "if [ $SPILLWAY_NNODES = 1 ]; then torchrun --standalone a.py; else torchrun a.py; fi",
        ),
        (GANG, "torchrun --nnodes 2 --rdzv_backend c10d --rdzv_endpoint $MASTER_ADDR train.py"),
        (GANG, "$LAUNCHER train.py"),
        (GANG, "python train_jax.py"),
        (GANG, "python main.py --multiprocessing-distributed --rank $NODE_RANK"),
        (GANG, "ray start --address $MASTER_ADDR:$MASTER_PORT; python driver.py"),
        (GANG, "nvidia-smi; /bin/hostname"),
        (TASKS, "python train.py --launcher torchrun"),
        (TASKS, "# torchrun train.py\npython train.py # not; mpirun"),
        (TASKS, "echo 'no; torchrun here'; pip install deepspeed mpi4py; python train.py"),
        (TASKS, "cat << 'END' >notes\nmpirun isn't used\nEND\npython train.py"),
        (TASKS, "accelerate env; command -v mpirun; python train.py"),
        (DRIVER, "mpirun python train.py"),
        (DRIVER, "python driver.py"),
        (DRIVER, "torchrun --standalone train.py"),
    ];
    for (shape, script) in jobs {
        assert_eq!(warnings(shape, script), [], "{script}");
    }
}

#[test]
fn wrong_jobs_get_a_suggested_fix() {
    let jobs = [
        (TASKS, "torchrun train.py", "`replicas: {nodes: 2}`"),
        (TASKS, "uv run python3 -m torch.distributed.run train.py", "`replicas: {nodes: 2}`"),
        (
            TASKS,
            "#!/bin/bash -e\ncd /a\ntimeout 1h deepspeed --no_ssh a.py",
            "`replicas: {nodes: 2}`",
        ),
        (GANG, "python train.py", "tasksPerNode: 4"),
        (GANG, ". venv/bin/activate; echo $NODE_RANK; ./train", "tasksPerNode: 4"),
        (GANG, "accelerate launch --multi_gpu train.py", "--main_process_port $MASTER_PORT"),
        (GANG, "bash -lc 'accelerate launch train.py'", "--main_process_port $MASTER_PORT"),
        (GANG, "mpirun -n 8 ./solver", "startsOn: first"),
        (GANG, "cat <<END >in\n1\nEND\nenv A=1 mpiexec.hydra ./solver", "startsOn: first"),
        (GANG, "torchrun --standalone train.py", "--nnodes=1"),
        (GANG, "torchrun --nnodes=2 --standalone train.py", "--nnodes=1"),
        (ELASTIC, "torchrun --nnodes=4 train.py", "without `--nnodes`"),
        (ELASTIC, "torchrun --nnodes 2:4 train.py", "without `--nnodes`"),
        (GANG, "torchrun --nnodes=1 train.py", "without `--nnodes`"),
        (GANG, "torchrun --rdzv_backend c10d train.py", "--rdzv-endpoint"),
        (ONE_NODE, "deepspeed --num_gpus 2 train.py", "without `--num_gpus`"),
        (GANG, "deepspeed train.py", "`torchrun`"),
        (TASKS, "python -m mpi4py solver.py", "`mpirun`"),
        (ONE_NODE, "jupyter lab --no-browser", "jupyter lab --allow-root"),
        (ONE_NODE, "python -m jupyterlab", "jupyter lab --allow-root"),
        (ONE_NODE, "/opt/bin/jupyter-notebook", "jupyter notebook --allow-root"),
    ];
    for (shape, script, fix) in jobs {
        let found = warnings(shape, script);
        assert!(found.len() == 1 && found[0].fix.contains(fix), "{script}: {found:?}");
    }
}

#[test]
fn incomplete_scripts_get_no_warning() {
    for script in
        ["'", "a \\", "$((", "cat <<", "cat <<A\n", "python -m", "uv run", "env -u", "sh -c"]
    {
        assert_eq!(warnings(TASKS, script), [], "{script}");
    }
}

#[test]
fn examples_get_no_warning() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../specs/examples");
    let trainers = fs::read_dir(examples.join("trainers")).unwrap();
    for entry in fs::read_dir(examples).unwrap().chain(trainers) {
        let name = entry.unwrap().path().display().to_string();
        if !name.ends_with(".yaml") || name.ends_with("what-if.yaml") {
            continue;
        }
        let spec = read(&fs::read_to_string(&name).unwrap(), Format::of(&name), &name).unwrap();
        assert_eq!(find(&spec), [], "{name}");
    }
}
