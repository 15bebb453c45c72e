"""Compares what a script and its tasks got on Slurm and on Spillway, and matches the differences with notes."""

import re
from dataclasses import dataclass, field

Variables = dict[str, str]
Probes = dict[str, list[Variables]]


def names(words: str) -> set[str]:
    return {f"SLURM_{word}" for word in words.split()}


# Ids, addresses and paths must be set on both sides, and their values differ.
ANY_VALUE = names("JOB_ID JOBID CONF SUBMIT_DIR JOB_PARTITION NODELIST JOB_NODELIST STEP_NODELIST TOPOLOGY_ADDR")
ANY_VALUE |= names("CLUSTER_NAME LAUNCH_NODE_IPADDR SRUN_COMM_HOST")
# Slurm uses these between its own programs, and does not document them.
INTERNAL = names("WORKING_CLUSTER JOB_CPUS_PER_NODE_PACK_GROUP_0 NTASKS_PER_TRES") | {"SLURMD_TRES_BIND"}
# Spillway warns at submission if a script uses one of these.
UNSET = names("TASK_PID SRUN_COMM_PORT STEP_LAUNCHER_PORT")
# Slurm sets these only in later releases, with accounting, or in a prolog.
ADDED = names("JOB_START_TIME JOB_END_TIME TRES_PER_TASK JOB_ACCOUNT JOB_QOS TMPDIR")
DEFAULT_MEMORY = names("MEM_PER_CPU MEM_PER_NODE")

GPUS = names("GPUS_ON_NODE JOB_GPUS STEP_GPUS") | {"CUDA_VISIBLE_DEVICES"}
CPUS = names("CPUS_ON_NODE JOB_CPUS_PER_NODE")
LAYOUT = names("TASKS_PER_NODE STEP_TASKS_PER_NODE NODEID LOCALID GTIDS") | {"SLURMD_NODENAME"}
TASKS = names("NTASKS NPROCS NTASKS_PER_NODE STEP_NUM_TASKS DISTRIBUTION") | {"tasks"}
NODES = names("NNODES JOB_NUM_NODES STEP_NUM_NODES")
START = {"start"}


@dataclass(frozen=True)
class Note:
    """A note explains nothing unless its subject differs. Then it also explains what follows from that."""

    pattern: str
    subject: set[str]
    consequences: set[str] = field(default_factory=set)


SUBMISSION_NOTES = [
    Note("the number of nodes is", NODES, TASKS | LAYOUT | CPUS | GPUS | START),
    Note("the number of tasks is", TASKS, NODES | LAYOUT | CPUS | GPUS | START),
    Note("the tasks per node are", LAYOUT | CPUS, GPUS | START),
    Note("the GPUs per node are", GPUS, LAYOUT | CPUS | START),
    Note("GPUs where Slurm allocates", CPUS, LAYOUT),
    Note("derive it from --ntasks-per-gpu", LAYOUT, CPUS | GPUS | START),
    Note("the CPUs per node are", CPUS, LAYOUT | GPUS | START),
]
STEP_NOTES = [
    Note("Slurm 22.05 refuses the step", START),
    Note("Slurm 22.05 (starts more tasks|asks for the job's)", TASKS | START, NODES | LAYOUT | CPUS | GPUS),
    Note("Slurm 22.05 (keeps the latter|unsets it|assigns none|unsets it)", GPUS | START),
    Note("Slurm 22.05 gives it one CPU", CPUS, LAYOUT),
]


@dataclass
class Run:
    probes: Probes
    submission: str = ""
    output: str = ""


def differences(directives: str, slurm: Run, spillway: Run) -> dict[str, dict[str, str]]:
    """For the script and each step, the values of what differs."""
    ignored = INTERNAL | UNSET | ADDED | (set() if "--mem" in directives else DEFAULT_MEMORY)
    found = {}
    for label in slurm.probes:
        expected = columns(slurm.probes, label)
        actual = columns(spillway.probes, label)
        compared = (expected.keys() | actual.keys()) - ignored
        if expected["start"] != actual["start"]:
            compared = START
        different = [name for name in sorted(compared) if expected.get(name) != actual.get(name)]
        found[label] = {name: f"Slurm {expected.get(name)}, Spillway {actual.get(name)}" for name in different}
    return found


def is_refused_contradiction(directives: str, spillway: Run) -> bool:
    """Slurm accepts some task counts that contradict the GPUs, and then disregards a directive."""
    errors = ["the number of tasks allows at most"]
    if "--ntasks=" in directives and "--ntasks-per-gpu" in directives:
        errors += [r"the tasks need \d+ GPUs", "--ntasks with the tasks per node needs", r"the job asks \d+ nodes"]
    return not spillway.probes["script"] and any(re.search(error, spillway.submission) for error in errors)


def unexplained(found: dict[str, dict[str, str]], spillway: Run) -> list[str]:
    # Only a step shows what the job has on its other nodes.
    of_job = explained(SUBMISSION_NOTES, spillway.submission, found["script"].keys() | found["plain"].keys())
    lines = failures(spillway)
    for label, values in found.items():
        of_step = set() if label == "script" else explained(STEP_NOTES, spillway.output, set(values))
        lines += [f"{label}: {name}: {values[name]}" for name in sorted(values.keys() - of_job - of_step)]
    return lines


def failures(spillway: Run) -> list[str]:
    """No note excuses these."""
    if not spillway.probes["script"]:
        return ["the script has not run"]
    [script] = spillway.probes["script"]
    if len(spillway.probes["plain"]) < int(script.get("SLURM_NTASKS", script["SLURM_NNODES"])):
        return ["the step without options has not started all tasks"]
    if not spillway.probes["step"] and not re.search("error: (the step (needs|can never)|--gpus)", spillway.output):
        return ["the step with options has neither run nor been refused for its resources"]
    return []


def explained(notes: list[Note], text: str, different: set[str]) -> set[str]:
    printed = [note for note in notes if re.search(note.pattern, text) and note.subject & different]
    return {name for note in printed for name in note.subject | note.consequences}


def columns(probes: Probes, label: str) -> dict[str, str]:
    """Each variable's values by rank, or its one value if all tasks agree."""
    tasks = [comparable(task, probes) for task in probes[label]]
    found = {"start": "starts" if tasks else "refuses", "tasks": str(len(tasks))}
    for name in {name for task in tasks for name in task}:
        values = [task.get(name, "-") for task in tasks]
        found[name] = values[0] if len(set(values)) == 1 else " ".join(values)
    if tasks:
        found["SLURM_PROCID"] = str([int(task["SLURM_PROCID"]) for task in tasks] == list(range(len(tasks))))
    return found


def comparable(task: Variables, probes: Probes) -> Variables:
    """An empty variable counts as unset. A node is named by its rank in the job."""
    variables = {name: "set" if name in ANY_VALUE else value for name, value in task.items() if value}
    ranks = {it["SLURMD_NODENAME"]: it["SLURM_NODEID"] for it in [*probes["plain"], *probes["script"]]}
    variables["SLURMD_NODENAME"] = ranks.get(task["SLURMD_NODENAME"], task["SLURM_NODEID"])
    # Whether a refused step uses up an id depends on where Slurm refuses it.
    for name in names("STEP_ID STEPID") & variables.keys():
        variables[name] = str(int(variables[name]) <= 1)
    return variables
