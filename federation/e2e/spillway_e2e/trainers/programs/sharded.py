"""Fits a linear model whose rows are sharded over all ranks, until the file STOP exists or for STEPS steps.

Like many trainers, it continues from the folder that was modified last, and only rank 0 deletes old folders.
"""

import os
import shutil
import signal
import threading
import time
from pathlib import Path

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch.distributed.tensor import Shard, init_device_mesh, zeros

SIZE = 16
SAVE_EVERY = 10
KEPT = 2

stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())
mesh = init_device_mesh("cpu", (int(os.environ["WORLD_SIZE"]),))
rank = dist.get_rank()
state = {name: zeros(SIZE, SIZE, device_mesh=mesh, placements=[Shard(0)]) for name in ["weights", "momentum"]}


def saved_folders() -> list[Path]:
    return sorted(Path("out/ckpt").glob("*"), key=os.path.getmtime)


def maximum(value: int) -> int:
    tensor = torch.tensor(value)
    dist.all_reduce(tensor, dist.ReduceOp.MAX)
    return int(tensor)


def train(step: int) -> None:
    inputs, targets = torch.randn(2, 8, SIZE, generator=torch.Generator().manual_seed(step * mesh.size() + rank))
    gradient = inputs.T @ (inputs @ state["weights"].full_tensor() - targets)
    dist.all_reduce(gradient)
    momentum = state["momentum"].to_local().mul_(0.9).add_(gradient.chunk(mesh.size())[rank])
    # The rate is so low that the last weights still depend on the first step.
    state["weights"].to_local().sub_(momentum, alpha=1e-6)


def save(step: int) -> None:
    dcp.save(state, checkpoint_id=f"out/ckpt/{step}")
    if rank == 0:
        for old in saved_folders()[:-KEPT]:
            shutil.rmtree(old)
    Path(os.environ["SPILLWAY_CHECKPOINT_FILE"]).write_text(str(step))


def main() -> None:
    step = 0
    if folders := saved_folders():
        step = int(folders[-1].name)
        dcp.load(state, checkpoint_id=folders[-1])
    assert step == maximum(step), "the ranks resume from different steps"
    print(f"rank {rank} starts at step {step}", flush=True)
    Path("out").mkdir(exist_ok=True)
    Path(f"out/start-{os.environ['SPILLWAY_EPOCH']}").write_text(str(step))
    steps = int(os.environ.get("STEPS", "0"))
    while step < steps if steps else not maximum(int(os.path.exists(os.environ["STOP"]))):
        step += 1
        train(step)
        if steps:
            continue
        Path(os.environ["SPILLWAY_PROGRESS_FILE"]).touch()
        time.sleep(0.2)
        is_stopping = maximum(int(stopping.is_set()))
        if is_stopping or step % SAVE_EVERY == 0:
            save(step)
        if is_stopping:
            return
    Path("out/weights").write_text(f"{step} {state['weights'].full_tensor().tolist()}")


main()
dist.destroy_process_group()
