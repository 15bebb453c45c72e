//! The options in the manual pages of Slurm since 22.05, their undocumented aliases, and the
//! options of common plug-ins. `reference/slurm-options.md` is generated from this table.

use super::OptionRow;
use super::Treatment::{self, Honoured, Ignored, Passed, Refused};
use crate::getopt::Flag;

const AS_SLURM: Treatment = Honoured("");
const COMMAND_LINE: Treatment = Honoured("only on the command line");
const OF_SBATCH: Treatment = Honoured("`job run` has its own output");
const PASSED: Treatment = Passed("");
const CONTAINERS: Treatment = Honoured("on nodes that run images, and on engines with Pyxis");
const PYXIS: Treatment = Passed("refused without Pyxis");
const BINDING: Treatment = Ignored("tasks are not bound to cores or memory");
const JOB_MEMORY: Treatment = Ignored("steps share the memory of their job");
const LIMITS: Treatment = Ignored("resource limits come from the node; `ulimit` changes them");
const MESSAGES: Treatment = Ignored("it only affects Slurm's messages");
const NODE_LOSS: Treatment = Ignored("a job that loses a node is restarted");
const OF_BCAST: Treatment = Ignored("it only applies to `--bcast`");
const OF_JOB: Treatment = Ignored("it only applies to a new allocation");
const RECORDS: Treatment = Ignored("it only affects Slurm's records");
const SITE: Treatment = Ignored("the context selects the site");
const TERMINAL: Treatment = Ignored("a batch job has no terminal");
const TUNING: Treatment = Ignored("it only affects performance");
const IDENTITY: Treatment = Refused("remove it, and submit as that user");
const OWN_LINE: Treatment = Refused("run the program on its own line of the script");
const SHIFTER: Treatment = Refused("give it to `shifter` itself, or use `srun --container-image`");
const STAGING: Treatment =
    Refused("copy the data in the script, or submit with `job run --upload`");
const USE_IMAGE: Treatment = Refused("name an image of a registry with `--container-image`");
const WRAPPER: Treatment = Refused("start the tasks through a script that also runs the program");

pub const OPTIONS: &[OptionRow] = &[
    srun(Flag::valued("accel-bind"), BINDING),
    each(
        Flag::valued("account A"),
        Passed("the flag `--account` of `job run` is the Spillway account"),
        OF_JOB,
    ),
    both(Flag::valued("acctg-freq"), RECORDS),
    sbatch(Flag::valued("array a"), AS_SLURM),
    srun(Flag::switch("async"), Refused("end the line with `&`, and `wait` for it")),
    sbatch(Flag::valued("batch"), Refused("use `--constraint`, which applies to all nodes")),
    each(Flag::valued("bb"), STAGING, OF_JOB),
    each(Flag::valued("bbf"), STAGING, OF_JOB),
    srun(
        Flag::optional("bcast"),
        Refused("put the program on shared storage, or submit with `job run --upload .`"),
    ),
    srun(Flag::valued("bcast-exclude"), OF_BCAST),
    each(Flag::valued("begin b"), AS_SLURM, OF_JOB),
    both(Flag::valued("chdir D workdir"), AS_SLURM),
    each(Flag::valued("cluster-constraint"), SITE, OF_JOB),
    each(Flag::valued("clusters M cluster"), SITE, OF_JOB),
    each(Flag::valued("comment"), AS_SLURM, RECORDS),
    srun(Flag::optional("compress"), OF_BCAST),
    each(Flag::switch("consolidate-segments"), TUNING, OF_JOB),
    each(Flag::valued("constraint C"), PASSED, Ignored("a step may use every node of its job")),
    both(Flag::valued("container"), USE_IMAGE),
    both(Flag::valued("container-id"), USE_IMAGE),
    each(Flag::switch("contiguous"), PASSED, OF_JOB),
    each(Flag::valued("core-spec S"), TUNING, OF_JOB),
    each(Flag::valued("cores-per-socket"), PASSED, BINDING),
    srun(Flag::valued("cpu-bind cpu_bind"), BINDING),
    each(Flag::valued("cpu-freq"), PASSED, TUNING),
    both(Flag::valued("cpus-per-gpu"), AS_SLURM),
    both(Flag::valued("cpus-per-task c"), AS_SLURM),
    each(
        Flag::valued("deadline"),
        Refused("set `--time`, and cancel the job if it starts too late"),
        OF_JOB,
    ),
    each(Flag::valued("delay-boot"), TUNING, OF_JOB),
    each(
        Flag::valued("dependency d"),
        Honoured("`afterok`, `afternotok`, `afterany` and `singleton`, joined by commas"),
        OF_JOB,
    ),
    srun(Flag::switch("disable-status X"), TERMINAL),
    each(
        Flag::valued("distribution m"),
        Honoured("the default of the job's steps"),
        Honoured("over nodes, and not over sockets or cores"),
    ),
    srun(Flag::valued("epilog"), OWN_LINE),
    both(Flag::valued("error e"), AS_SLURM),
    srun(Flag::switch("exact"), AS_SLURM),
    each(Flag::valued("exclude x"), PASSED, AS_SLURM),
    each(
        Flag::optional("exclusive"),
        Honoured("with `user` or `mcs`, the job shares its nodes with no other job"),
        AS_SLURM,
    ),
    each(
        Flag::valued("export"),
        Honoured("`ALL` leaves out the variables of the login session"),
        Honoured("the tasks keep the variables that the node sets, such as `PATH`"),
    ),
    sbatch(
        Flag::valued("export-file"),
        Refused("set the variables in the shell, or name them in `--export`"),
    ),
    srun(Flag::switch("external-launcher"), Refused("use `--overlap`")),
    each(Flag::valued("extra"), RECORDS, OF_JOB),
    both(Flag::valued("extra-node-info B"), BINDING),
    sbatch(
        Flag::optional("get-user-env"),
        Ignored("the job has the submitter's variables; `#!/bin/bash -l` reads the profile"),
    ),
    both(Flag::valued("gid"), IDENTITY),
    each(
        Flag::valued("gpu-bind"),
        Honoured("the default of the job's steps"),
        Honoured("`closest` gives each task all GPUs of the step"),
    ),
    each(Flag::valued("gpu-freq"), PASSED, TUNING),
    each(Flag::valued("gpus G"), Honoured("each node has the same number"), AS_SLURM),
    both(Flag::valued("gpus-per-node"), AS_SLURM),
    each(
        Flag::valued("gpus-per-socket"),
        Honoured("needs `--sockets-per-node`"),
        Refused("use `--gpus-per-node`"),
    ),
    both(Flag::valued("gpus-per-task"), AS_SLURM),
    each(
        Flag::valued("gres"),
        Honoured("resources other than GPUs are passed"),
        Honoured("only GPUs count"),
    ),
    each(Flag::valued("gres-flags"), PASSED, BINDING),
    each(Flag::switch("help h"), COMMAND_LINE, AS_SLURM),
    srun(
        Flag::valued("het-group pack-group"),
        Refused("start each component as a step of its own"),
    ),
    each(Flag::valued("hint"), PASSED, BINDING),
    each(Flag::switch("hold H"), AS_SLURM, OF_JOB),
    sbatch(Flag::switch("ignore-pbs"), Honoured("`#PBS` and `#BSUB` lines are never read")),
    srun(Flag::valued("ignore-signals"), Refused("ignore the signals in the tasks")),
    srun(Flag::optional("immediate I"), AS_SLURM),
    both(Flag::valued("input i"), AS_SLURM),
    both(Flag::valued("job-name J"), AS_SLURM),
    srun(Flag::valued("jobid"), Honoured("only the calling job")),
    srun(Flag::optional("kill-on-bad-exit K"), AS_SLURM),
    sbatch(
        Flag::valued("kill-on-invalid-dep"),
        Ignored("a job always ends when its dependency cannot be met"),
    ),
    srun(Flag::switch("label l"), AS_SLURM),
    each(Flag::valued("licenses L"), PASSED, OF_JOB),
    each(
        Flag::valued("mail-type"),
        Honoured("without `ARRAY_TASKS`, `STAGE_OUT` and `TIME_LIMIT_50` to `_90`"),
        OF_JOB,
    ),
    each(Flag::valued("mail-user"), Ignored("messages go to the submitter's own address"), OF_JOB),
    each(
        Flag::valued("mcs-label"),
        Refused("use `--exclusive` to keep other jobs off the nodes"),
        OF_JOB,
    ),
    each(Flag::valued("mem"), AS_SLURM, JOB_MEMORY),
    both(Flag::valued("mem-bind mem_bind"), BINDING),
    each(Flag::valued("mem-per-cpu"), AS_SLURM, JOB_MEMORY),
    each(Flag::valued("mem-per-gpu"), AS_SLURM, JOB_MEMORY),
    each(Flag::valued("mem-update"), Ignored("the job keeps its memory"), OF_JOB),
    each(Flag::valued("mincpus"), AS_SLURM, OF_JOB),
    srun(Flag::valued("mpi"), Honoured("starts the tasks; only a Slurm engine connects MPI ranks")),
    srun(Flag::valued("msg-timeout"), TUNING),
    srun(Flag::switch("multi-prog"), AS_SLURM),
    each(Flag::valued("network"), PASSED, TUNING),
    each(
        Flag::optional("nice"),
        Honoured("any positive value gives priority 0, so the job may be preempted"),
        OF_JOB,
    ),
    srun(Flag::switch("no-allocate Z"), Refused("remove it; a step runs on the nodes of its job")),
    both(Flag::optional("no-kill k"), NODE_LOSS),
    sbatch(Flag::switch("no-requeue"), Honoured("the job has no retries")),
    each(Flag::valued("nodefile F"), Refused("name the nodes with `--nodelist`"), AS_SLURM),
    each(
        Flag::valued("nodelist w"),
        Passed("without `--nodes`, the job has as many nodes as the list"),
        AS_SLURM,
    ),
    both(Flag::valued("nodes N"), AS_SLURM),
    both(Flag::valued("ntasks n"), AS_SLURM),
    both(Flag::valued("ntasks-per-core"), BINDING),
    both(Flag::valued("ntasks-per-gpu ntasks-per-tres"), AS_SLURM),
    both(Flag::valued("ntasks-per-node tasks-per-node"), AS_SLURM),
    both(Flag::valued("ntasks-per-socket"), BINDING),
    both(Flag::optional("oom-kill-step"), Ignored("the memory limit applies to the whole job")),
    each(Flag::valued("open-mode"), Honoured("a restarted job always appends"), AS_SLURM),
    both(Flag::valued("output o"), AS_SLURM),
    both(Flag::switch("overcommit O"), AS_SLURM),
    srun(Flag::switch("overlap"), AS_SLURM),
    each(
        Flag::switch("oversubscribe s share"),
        Ignored("the job has its resources to itself"),
        OF_JOB,
    ),
    each(Flag::switch("parsable"), OF_SBATCH, Ignored("it only applies to `--async`")),
    each(Flag::valued("partition p"), Passed("it selects among the site's Slurm engines"), OF_JOB),
    each(Flag::valued("power"), TUNING, OF_JOB),
    each(Flag::valued("prefer"), PASSED, OF_JOB),
    srun(Flag::switch("preserve-env E"), AS_SLURM),
    each(
        Flag::valued("priority"),
        Ignored("it only orders the queue; use `job run --priority`"),
        OF_JOB,
    ),
    both(Flag::valued("profile"), RECORDS),
    srun(Flag::valued("prolog"), OWN_LINE),
    each(
        Flag::optional("propagate"),
        LIMITS,
        Honoured("`NOFILE` and `STACK` by default; never `CORE`, `FSIZE` or `NPROC`"),
    ),
    srun(Flag::optional("pty"), Ignored("a batch job has no terminal; with one, use `job exec`")),
    each(Flag::valued("qos q"), PASSED, OF_JOB),
    each(Flag::switch("quiet Q"), OF_SBATCH, AS_SLURM),
    srun(Flag::switch("quit-on-interrupt"), TERMINAL),
    each(
        Flag::switch("reboot"),
        Refused("remove it; Spillway does not restart nodes for a job"),
        OF_JOB,
    ),
    srun(Flag::valued("relative r"), AS_SLURM),
    sbatch(Flag::optional("requeue"), Honoured("the job has the default number of retries")),
    each(
        Flag::valued("reservation"),
        Passed("the site's own reservation of that name has precedence"),
        OF_JOB,
    ),
    each(Flag::valued("resources"), Refused("use `--licenses`"), OF_JOB),
    both(Flag::optional("resv-ports"), Refused("remove it, and use `$MASTER_PORT`")),
    both(Flag::valued("runtime"), USE_IMAGE),
    each(Flag::valued("segment"), PASSED, OF_JOB),
    srun(Flag::optional("send-libs"), OF_BCAST),
    each(
        Flag::valued("signal"),
        Honoured("`HUP`, `INT`, `QUIT`, `TERM`, `USR1` or `USR2`; needs `--time`"),
        OF_JOB,
    ),
    srun(Flag::valued("slurmd-debug"), MESSAGES),
    each(Flag::valued("sockets-per-node"), PASSED, BINDING),
    each(Flag::switch("spread-job"), TUNING, OF_JOB),
    each(Flag::switch("spread-segments"), TUNING, OF_JOB),
    each(Flag::switch("stepmgr"), TUNING, OF_JOB),
    each(Flag::valued("switches"), PASSED, OF_JOB),
    srun(Flag::valued("task-epilog"), WRAPPER),
    srun(Flag::valued("task-prolog"), AS_SLURM),
    each(
        Flag::switch("test-only"),
        Honoured("`job run` refuses it; use `job check`"),
        Refused("use `federation job check`"),
    ),
    each(Flag::valued("thread-spec"), TUNING, OF_JOB),
    srun(Flag::valued("threads T"), TUNING),
    each(Flag::valued("threads-per-core"), PASSED, BINDING),
    both(Flag::valued("time t"), AS_SLURM),
    each(Flag::valued("time-min"), Ignored("the job gets all of `--time`"), OF_JOB),
    each(Flag::valued("tmp"), PASSED, OF_JOB),
    srun(Flag::valued("treewidth"), TUNING),
    both(Flag::valued("tres-bind"), Honoured("`gres/gpu:` stands for `--gpu-bind`")),
    both(Flag::valued("tres-per-task"), Honoured("`cpu` and `gres/gpu`")),
    both(Flag::valued("uid"), IDENTITY),
    srun(
        Flag::switch("unbuffered u"),
        Honoured("the tasks write to pipes, so their own buffering stays"),
    ),
    each(Flag::switch("usage"), COMMAND_LINE, AS_SLURM),
    each(
        Flag::switch("use-min-nodes"),
        Honoured("a job always gets the fewest nodes of its range"),
        OF_JOB,
    ),
    both(Flag::switch("verbose v"), MESSAGES),
    each(Flag::switch("version V"), COMMAND_LINE, AS_SLURM),
    sbatch(Flag::switch("wait W"), Honoured("`job run` waits only with its own `--wait`")),
    srun(Flag::valued("wait W"), AS_SLURM),
    sbatch(Flag::valued("wait-all-nodes"), Ignored("`srun` waits for the nodes of its step")),
    srun(Flag::switch("wait-for-children"), Refused("end the task with `wait`")),
    each(Flag::valued("wckey"), PASSED, OF_JOB),
    srun(Flag::switch("whole"), AS_SLURM),
    sbatch(Flag::valued("wrap"), COMMAND_LINE),
    srun(Flag::optional("x11"), Refused("use `federation job port-forward`")),
    // Pyxis adds these.
    both(Flag::switch("container-entrypoint"), CONTAINERS),
    both(Flag::switch("container-entrypoint-log"), MESSAGES),
    both(Flag::valued("container-env"), CONTAINERS),
    both(Flag::valued("container-image"), CONTAINERS),
    both(Flag::switch("container-mount-home"), CONTAINERS),
    both(Flag::valued("container-mounts"), CONTAINERS),
    both(Flag::valued("container-name"), CONTAINERS),
    both(Flag::switch("container-readonly"), PYXIS),
    both(Flag::switch("container-remap-root"), CONTAINERS),
    both(Flag::valued("container-save"), PYXIS),
    both(Flag::valued("container-unshare"), PYXIS),
    both(Flag::valued("container-workdir"), CONTAINERS),
    both(Flag::switch("container-writable"), CONTAINERS),
    both(Flag::switch("no-container-entrypoint"), CONTAINERS),
    both(Flag::switch("no-container-mount-home"), CONTAINERS),
    both(Flag::switch("no-container-remap-root"), CONTAINERS),
    // Shifter, and the container engine and uenv of CSCS, add these.
    both(
        Flag::valued("environment"),
        Refused(
            "give the file's image and mounts to `srun --container-image` and `--container-mounts`",
        ),
    ),
    each(
        Flag::valued("image"),
        Passed("needs a cluster with Shifter; not tested with Shifter"),
        SHIFTER,
    ),
    each(
        Flag::valued("module"),
        Passed("needs a cluster with Shifter; not tested with Shifter"),
        SHIFTER,
    ),
    both(Flag::valued("uenv"), USE_IMAGE),
    both(Flag::valued("view"), USE_IMAGE),
    each(
        Flag::valued("volume"),
        Passed("needs a cluster with Shifter; not tested with Shifter"),
        SHIFTER,
    ),
    // Other clusters add these.
    both(Flag::valued("auto-resume"), NODE_LOSS),
    both(Flag::valued("gpu_cmode"), Ignored("the GPUs keep the compute mode of their node")),
    both(Flag::valued("nv-meta"), RECORDS),
];

const fn each(flag: Flag, sbatch: Treatment, srun: Treatment) -> OptionRow {
    OptionRow { flag, sbatch: Some(sbatch), srun: Some(srun) }
}

const fn both(flag: Flag, treatment: Treatment) -> OptionRow {
    each(flag, treatment, treatment)
}

const fn sbatch(flag: Flag, treatment: Treatment) -> OptionRow {
    OptionRow { flag, sbatch: Some(treatment), srun: None }
}

const fn srun(flag: Flag, treatment: Treatment) -> OptionRow {
    OptionRow { flag, sbatch: None, srun: Some(treatment) }
}
