"""Stops torchrun gangs that save a checkpoint, and measures when their GPUs are free again."""

import argparse
import sys
import time
from dataclasses import dataclass

from spillway_e2e.trainers.lab import Job, Lab, federation, wait_until

CAUSES = ["cancel", "drain", "preemption", "time-limit"]
TRAINER = """
import pathlib, signal, sys, time, torch, torch.distributed as dist
stop = torch.zeros(1)
signal.signal(signal.SIGTERM, lambda *_: stop.fill_(1))
dist.init_process_group("gloo")
pathlib.Path(f"running-{dist.get_rank()}").touch()
votes = torch.zeros(1)
while not votes.item():
    time.sleep(0.1)
    votes = stop.clone()
    dist.all_reduce(votes)
time.sleep(float(sys.argv[1]))
pathlib.Path(f"saved-{dist.get_rank()}").touch()
"""
# The launchers notice the end of their trainers at different times.
SCRIPT = """
test $SPILLWAY_EPOCH = 1 || exit 0
trap 'touch trap-$NODE_RANK; exit' TERM
torchrun --monitor-interval 0.$((1 + 2 * NODE_RANK)) train.py $SAVE_SECONDS
touch next-step
"""


@dataclass
class Shutdown:
    seconds: float
    is_saved: bool
    ran_traps: bool
    ran_next_step: bool


def stop_gang(lab: Lab, nodes: int, cause: str, save_seconds: float) -> Shutdown:
    directory = lab.new_workdir()
    (directory / "train.py").write_text(TRAINER)
    run = {"command": SCRIPT, "workdir": str(directory), "env": {"SAVE_SECONDS": str(save_seconds)}}
    job = Job.of(run, nodes, 1, time={"grace": "2m"}, priority=10, preemptible=True)
    wait_until("training", lambda: len(list(directory.glob("running-*"))) == nodes)
    last_node = job.show()["nodes"][-1]
    began = time.monotonic()
    if cause == "cancel":
        job.cancel()
    elif cause == "drain":
        federation("node", "drain", last_node, "--deadline", "1s")
    elif cause == "preemption":
        Job.of({"command": "true"}, len(lab.site.nodes), 1, priority=90)
    else:
        federation("job", "set", job.id, "--time-limit", "1s")
    wait_until("the attempt's end", lambda: job.show()["attempts"][0]["ended_ms"], pause=0.2)
    seconds = time.monotonic() - began
    if cause == "drain":
        federation("node", "resume", last_node)
    job.wait()
    return Shutdown(
        seconds,
        is_saved=len(list(directory.glob("saved-*"))) == nodes,
        ran_traps=len(list(directory.glob("trap-*"))) == nodes,
        ran_next_step=(directory / "next-step").exists(),
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=20, help="per cause, on 2 and 4 nodes in turn")
    parser.add_argument("--save-seconds", type=float, default=1)
    parser.add_argument("--causes", nargs="+", choices=CAUSES, default=CAUSES)
    options = parser.parse_args()
    lab = Lab(nodes=4, gpus=1)
    is_correct = True
    for cause in options.causes:
        sizes = [2 + run % 2 * 2 for run in range(options.runs)]
        results = [stop_gang(lab, nodes, cause, options.save_seconds) for nodes in sizes]
        saved = sum(result.is_saved for result in results)
        traps = sum(result.ran_traps for result in results)
        next_steps = sum(result.ran_next_step for result in results)
        slowest = max(result.seconds for result in results)
        counts = f"{len(results)} runs, {saved} saved, {traps} ran their traps, {next_steps} ran a later step"
        print(f"{cause}: {counts}; GPUs free after at most {slowest:.1f} s", flush=True)
        is_correct &= saved == traps == len(results) and next_steps == 0
    return 0 if is_correct else 1


if __name__ == "__main__":
    sys.exit(main())
