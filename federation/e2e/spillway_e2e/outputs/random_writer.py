"""A job that applies seeded operations to its outputs, and the same ones to a folder that all nodes share.

Usage: random_writer.py SEED SHARED_FOLDER

The outputs are divided into slots, so that one node of each attempt writes a path. The job runs until the file `stop`
appears in the shared folder.
"""

import fcntl
import os
import random
import shutil
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

SLOTS = 4
FILES = ["a", "b", "c", "one/d", "one/e", "two/f", "two/three/g"]
FOLDERS = ["one", "two", "two/three"]
STEP_SECONDS = 0.2
STEPS_PER_CHECKPOINT = 5
# Above the size up to which files share a block.
LARGE_FILE_BYTES = 600_000


@contextmanager
def locked(folder: Path, mode: int) -> Iterator[None]:
    """A step has a shared lock on the shared folder. With an exclusive one, the test kills a node between two steps."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, mode)
        yield
    finally:
        os.close(descriptor)


def operate(out: Path, slot: int, seed: str) -> None:
    rng = random.Random(seed)
    base = out / f"slot{slot}"
    file = base / rng.choice(FILES)
    folder = base / rng.choice(FOLDERS)
    operation = rng.choices(["append", "overwrite", "rename", "delete", "move", "clear"], [6, 4, 3, 3, 1, 1])[0]
    base.mkdir(parents=True, exist_ok=True)
    with (out / f"slot{slot}.csv").open("a") as metrics:
        metrics.write(f"{seed},{operation}\n")
    # An operation on a path that does not exist fails in both folders.
    with suppress(OSError):
        if operation in {"append", "overwrite"}:
            file.parent.mkdir(parents=True, exist_ok=True)
            with file.open("ab" if operation == "append" else "wb") as opened:
                opened.write(rng.randbytes(rng.choices([0, 20, LARGE_FILE_BYTES], [1, 20, 1])[0]))
        elif operation == "rename":
            file.rename(base / rng.choice(FILES))
        elif operation == "delete":
            file.unlink()
        elif operation == "move":
            folder.rename(base / rng.choice(FOLDERS))
        else:
            shutil.rmtree(folder)


def save(rank: int, step: int) -> None:
    for earlier in Path("ckpt").glob(f"rank{rank}-*"):
        earlier.unlink()
    Path(f"ckpt/rank{rank}-{step}").write_text(f"{step}\n")
    Path(os.environ["SPILLWAY_CHECKPOINT_FILE"]).touch()


def main(seed: int, shared: Path) -> int:
    # A stop takes effect between two steps, when both folders have the same files.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    os.umask(0)
    rank = int(os.environ["NODE_RANK"])
    epoch = os.environ["SPILLWAY_EPOCH"]
    slots = range(rank, SLOTS, int(os.environ["SPILLWAY_NNODES"]))
    saves_at_stop = seed % 2 == 0
    Path("ckpt").mkdir(exist_ok=True)
    step = max([int(it.read_text()) for it in Path("ckpt").iterdir()], default=0)
    while not (shared / "stop").exists():
        step += 1
        with locked(shared, fcntl.LOCK_SH):
            for slot in slots:
                operate(Path("out"), slot, f"{seed},{slot},{step},{epoch}")
                operate(shared / "out", slot, f"{seed},{slot},{step},{epoch}")
        (shared / f"running-{epoch}-{rank}").touch()
        is_stopped = signal.sigtimedwait([signal.SIGTERM], STEP_SECONDS) is not None
        if rank == 0 and (saves_at_stop if is_stopped else step % STEPS_PER_CHECKPOINT == 0):
            save(rank, step)
        if is_stopped:
            return 128 + signal.SIGTERM
    return 0


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), Path(sys.argv[2])))
